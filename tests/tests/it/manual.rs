//! Runs the README, the tutorial and the tour as they are written.

mod ansible;
mod etcdctl;
mod picture;
mod recipes;

use std::os::unix::fs::symlink;
use std::process::Command;

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::pages::{list_blocks, read_page};
use etcdsh_tests::{LONG_TIMEOUT, ProgramOutput, TestHome, find_etcd, find_nu, find_program};

/// These lines cannot run inside a test. `cargo xtask package --test` builds and installs the packages.
const BUILD_LINES: [&str; 4] = ["cargo xtask try ", "cargo xtask test ", "cargo xtask package ", "sudo dpkg -i "];

fn is_build_line(line: &str) -> bool {
    BUILD_LINES.iter().any(|start| line.starts_with(start))
}

fn add_etcdsh_to_path(home: &TestHome) {
    std::fs::create_dir_all(home.bin()).unwrap();
    symlink(find_program("etcdsh"), home.bin().join("etcdsh")).unwrap();
}

fn read_stdout(command: &mut Command) -> String {
    let output = ProgramOutput::run(command);
    assert!(output.status.success(), "{command:?}\n{}\n{}", output.stdout, output.stderr);
    output.stdout
}

/// Lines with sudo run on a node that has no configuration, and all others on a workstation with a profile.
#[test]
fn machine_runs_the_readme() {
    let machines = RealMachines::boot("3.6");
    add_etcdsh_to_path(&machines.home);
    read_stdout(machines.command("bash").args(["-ec", &read_page("tests/manual/node.sh")]));
    let run_line = |line: &str| {
        let output = if line.starts_with("sudo ") {
            machines.try_shell(1, &format!("{} --timeout {LONG_TIMEOUT:?}", line.split('#').next().unwrap()))
        } else {
            ProgramOutput::run(machines.command("bash").args(["-c", line]))
        };
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    };
    let mut languages = Vec::new();
    for (language, text) in list_blocks(&read_page("README.md")) {
        let output: String = match language {
            "sh" if text.lines().all(is_build_line) => continue,
            "sh" => text.lines().filter(|line| !is_build_line(line)).map(run_line).collect(),
            "nushell" => {
                let plugins = format!("[{}]", find_program("nu_plugin_etcd").display());
                read_stdout(machines.command(find_nu()).args(["-n", "--plugins", &plugins, "-c", text]))
            }
            "rhai" => {
                machines.home.write_file("copy.rhai", text);
                run_line("etcdsh run --allow maintain,exec copy.rhai")
            }
            _ => panic!("no test runs this block: {text}"),
        };
        assert!(output.contains("infra3"), "{text}\n{output}");
        languages.push(language.to_owned());
    }
    assert_eq!(languages, ["sh", "sh", "nushell", "rhai"]);
    machines.run_shell(3, "test -s /var/backups/etcd/member/snap/db");
}

/// Each command must succeed, unless its comment names an exit code, and the output must have each line of the text
/// blocks.
#[test]
fn tutorial_runs_with_one_etcd_binary() {
    let home = TestHome::new();
    let page = read_page("docs/getting-started/tutorial.md");
    add_etcdsh_to_path(&home);
    symlink(find_etcd("3.6").program("etcd"), home.bin().join("etcd")).unwrap();
    let mut script = read_page("tests/manual/tutorial.sh");
    let mut expected = Vec::new();
    for (language, text) in list_blocks(&page) {
        match language {
            "sh" => script.extend(text.lines().map(|line| match line.split_once("# exit code ") {
                Some((command, code)) => format!("expect_code {code} {command}\n"),
                None => format!("{line}\n"),
            })),
            "rhai" => script += &format!("cat > first.rhai <<'END'\n{text}END\n"),
            "text" => expected.extend(text.lines()),
            _ => panic!("no test runs this block: {text}"),
        }
    }
    let output = read_stdout(home.command("bash".into()).args(["-c", &script]));
    assert!(!expected.is_empty());
    let mut printed = output.lines();
    for line in expected {
        assert!(printed.any(|found| found.trim_end() == line), "{line:?} is missing:\n{output}");
    }
}

/// The tour of `cargo xtask try`, with the etcd that it gets on Debian 12. The script checks the exit codes.
#[test]
fn tour_recovers_from_lost_quorum() {
    let etcd = find_etcd("3.4");
    let home = TestHome::new();
    add_etcdsh_to_path(&home);
    symlink(etcd.program("etcd"), home.bin().join("etcd")).unwrap();
    symlink(find_program("nu_plugin_etcd"), home.bin().join("nu_plugin_etcd")).unwrap();

    let script = format!("trap 'etcdsh sandbox stop' EXIT\n{}", read_page("xtask/tour.sh"));
    let output = read_stdout(home.command("sh".into()).args(["-c", &script]).env("TOUR_NU", find_nu()));
    assert!(output.contains("$ etcdsh cluster recover\n") && output.contains("\nhello\n"), "{output}");

    let (pipeline, runbook) = output.split_once("\n> etcd status").unwrap().1.split_once("\nEND\n").unwrap();
    assert_eq!((pipeline.matches("infra").count(), runbook.matches("Restarted infra").count()), (2, 3), "{output}");
}
