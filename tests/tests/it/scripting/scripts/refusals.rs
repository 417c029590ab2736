//! Invalid options of the runbook scripts, and plans that would be refused.

use etcdsh_tests::{TestCluster, with_tls, without_tls};
use rstest::rstest;
use serde_json::json;

use super::{output_text, run_script};

/// A misspelled `--dry-run` must not start the real change. Surplus arguments are refused too.
#[rstest]
#[case("backup", &["."])]
#[case("drill", &["."])]
#[case("health", &[])]
#[case("nospace", &[])]
#[case("recover-member", &["infra2"])]
#[case("rolling-restart", &[])]
#[case("upgrade", &["new-etcd", "3.7.3", "."])]
fn scripts_refuse_unknown_options_and_arguments(#[case] name: &str, #[case] words: &[&str]) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let before = cluster.call("sandbox list", json!({})).unwrap();
    for language in ["nu", "rhai"] {
        let name = format!("{name}.{language}");
        let run = |more: &[&str]| {
            let output = run_script(&cluster, &name, false, &[words, more].concat());
            assert!(!output.status.success(), "{name} {more:?}: {}", output_text(&output));
            output_text(&output)
        };
        for mistyped in ["--dryrun", "--dry_runn", "--dry"] {
            let text = run(&[mistyped]);
            assert!(text.contains(mistyped.trim_start_matches('-')) || text.contains("dry-runn"), "{name}: {text}");
            if language == "rhai" {
                assert!(text.contains("--dry-run"), "{name}: {text}");
            }
        }
        if !name.starts_with("health") {
            run(&["--dry-run=yes"]);
        }
        if name != "rolling-restart.rhai" {
            assert!(run(&["extra"]).contains("extra"));
        }
        if name.starts_with("nospace") {
            let text = run(&["--keep=abc"]);
            assert!((text.contains("--keep") && text.contains("abc")) || text.contains("expected int"), "{text}");
        }
        if !words.is_empty() {
            let output = run_script(&cluster, &name, true, &[]);
            assert!(!output.status.success(), "{name}: {}", output_text(&output));
        }
    }
    assert_eq!(cluster.call("change list", json!({})).unwrap(), json!([]), "nothing was begun");
    assert_eq!(cluster.call("sandbox list", json!({})).unwrap(), before, "no member was restarted");
    let files = std::fs::read_dir(cluster.home()).unwrap().flatten();
    assert_eq!(files.filter(|file| file.path().extension().is_some_and(|e| e == "db")).count(), 0);
}

/// Nushell would use `--dry-run` as the value of the option before it.
#[test]
fn dry_run_is_not_the_value_of_another_option() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let calls = [
        ("rolling-restart.nu", "--reboot"),
        ("rolling-restart.nu", "--members"),
        ("rolling-restart.rhai", "--members"),
    ];
    for (name, option) in calls {
        let output = run_script(&cluster, name, false, &[option, "--dry-run"]);
        assert!(!output.status.success(), "{name} {option}: {}", output_text(&output));
    }
    assert_eq!(cluster.call("change list", json!({})).unwrap(), json!([]), "nothing was begun");
}

/// The plan and all its refusals are shown at once, because the operator has to resolve each of them.
#[rstest]
#[case("nospace")]
#[case("recover-member")]
#[case("rolling-restart")]
fn dry_run_of_a_script_shows_all_refusals(#[case] name: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    // A follower is stopped, because the refusals change during an election.
    let followers = cluster.list_followers();
    // A rolling restart would start a member that has exited.
    if name == "rolling-restart" {
        cluster.pause(&followers[0]);
    } else {
        cluster.kill(&[&followers[0]]);
    }
    let words = if name == "recover-member" { vec![followers[1].as_str()] } else { vec![] };
    let operation = name.replace("nospace", "space recover").replace("recover-member", "member replace");
    let mut args = json!({ "dry_run": true, "wait": "10s" });
    if let [member] = words.as_slice() {
        args["member"] = json!(member);
    }
    let report = cluster.call(&operation, args).unwrap();
    let refusals: Vec<_> =
        report["refusals"].as_array().unwrap().iter().map(|it| it["message"].as_str().unwrap().to_owned()).collect();
    assert!(refusals.len() > 1, "{report}");
    for language in ["nu", "rhai"] {
        let output = run_script(&cluster, &format!("{name}.{language}"), true, &words);
        let last_step = format!("  {}. ", report["plan"].as_array().unwrap().len());
        assert!(output_text(&output).lines().any(|line| line.starts_with(&last_step)), "{}", output_text(&output));

        // Nushell breaks a long message into lines, each with a mark.
        let text: Vec<_> =
            output_text(&output).split_whitespace().filter(|word| *word != "|").map(str::to_owned).collect();
        let text = text.join(" ");
        assert!(!output.status.success(), "{text}");
        for refusal in &refusals {
            // A command in backticks differs between the languages.
            let mut parts = refusal.split('`').step_by(2).map(str::trim);
            assert!(parts.all(|part| text.contains(part)), "{language} does not show {refusal:?}: {text}");
        }
    }
}
