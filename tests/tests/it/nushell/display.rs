//! The hook that shows results as the command line does, in an interactive Nushell of each tested release.

use etcdsh_tests::pages::read_page;
use etcdsh_tests::{TestCluster, find_nu, find_program, list_nu_releases, with_tls};
use rstest::rstest;

use crate::fixtures::terminal::TestTerminal;

#[rstest]
#[case::closure(r#"{|| first 1 | to nuon | $"own hook: ($in)" }"#)]
#[case::string(r#"'first 1 | to nuon | $"own hook: ($in)"'"#)]
fn hook_shows_screens_and_passes_on_everything_else(#[case] previous: &str) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let guide = read_page("docs/guides/nushell.md");
    let line = guide.lines().find(|line| line.contains("= etcd display-hook")).unwrap();
    let settings = "$env.config.show_banner = false; $env.ETCDSH_PROFILE = 'sandbox'; $env.PROMPT_COMMAND = 'ready'";
    cluster.write_file(
        "config.nu",
        &format!("{settings}\n$env.config.hooks.display_output = {previous}\n{line}\n{line}\n"),
    );
    cluster.write_file("env.nu", "");
    for (_, nu) in list_nu_releases() {
        let mut command = cluster.command(nu);
        let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
        command.args(["--config", "config.nu", "--env-config", "env.nu", "--no-history", "--plugins", &plugin]);
        let shell = TestTerminal::start(&command, 80, 80);
        shell.wait_for_text("ready");
        for (typed, expected) in [
            ("etcd put /a 1", "\nWrote /a on sandbox at revision"),
            ("etcd health", "\nsandbox is healthy"),
            ("etcd health | select verdict", "own hook: [[verdict]; [healthy]]"),
            ("etcd health | update name ('re' + 'named')", "renamed"),
            ("[(etcd put /a 2).changed]", "own hook: [true]"),
            ("7.. | each { $in }", "own hook: [7]"),
        ] {
            shell.type_in(&format!("{typed}\r"));
            shell.wait_until_screen(expected, |screen| {
                screen.split_once(expected).is_some_and(|(_, rest)| rest.contains("ready"))
            });
        }
    }
}

#[test]
fn prompt_shows_the_answers_of_a_loop_and_a_refusal_once() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let settings = "$env.config.show_banner = false; $env.ETCDSH_PROFILE = 'sandbox'; $env.PROMPT_COMMAND = 'ready'";
    cluster.write_file("config.nu", &format!("{settings}\n$env.config.hooks.display_output = etcd display-hook null"));
    cluster.write_file("env.nu", "");

    let mut command = cluster.command(find_nu());
    let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
    command.args(["--config", "config.nu", "--env-config", "env.nu", "--no-history", "--plugins", &plugin]);
    let shell = TestTerminal::start(&command, 80, 120);
    shell.wait_for_text("ready");

    for (typed, expected) in [
        ("etcd member list | each {|member| etcd can remove $member.name }", "No, remove infra1"),
        ("etcd member remove infra1", "Error: etcd::last_voter"),
        (
            "try { etcd member remove infra1 } catch {|error| $'inner ($error.details.inner.0.code)' }",
            "inner etcd::last_voter",
        ),
    ] {
        shell.type_in(&format!("{typed}\r"));
        shell.wait_until_screen(expected, |screen| {
            screen.split_once(expected).is_some_and(|(_, rest)| rest.contains("ready"))
        });
    }

    let screen = shell.wait_for_text("ready");
    assert_eq!(screen.matches("Error:").count(), 1, "{screen}");
}
