//! Commands on this host, and over a fake ssh.

use etcdsh_storage::fixtures::write_program;

use super::*;

fn machine(host: Option<&str>, state: &str) -> HostMachine {
    let mut dirs = CallerDirs::from_env(PathBuf::from("/"), |_| None);
    dirs.state = state.into();
    HostMachine::for_test(&dirs, host)
}

fn machine_with_ssh_in(directory: &Path) -> HostMachine {
    let mut there = machine(Some("member.test"), directory.to_str().unwrap());
    there.caller.programs = vec![directory.to_owned()];
    there
}

#[test]
fn words_are_quoted_for_a_remote_shell() {
    assert_eq!(shell_line(&["ls", "-A1", "it's", "$HOME *"]), r"env LC_ALL=C 'ls' '-A1' 'it'\''s' '$HOME *'");
}

#[test]
fn connection_is_kept_if_the_socket_path_is_short_enough() {
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("a%b");
    let kept = machine(None, state.to_str().unwrap()).control_socket("root@10.0.0.1").unwrap();
    assert!(kept.contains("/a%%b/ssh/"), "{kept}");
    assert!(machine(None, state.to_str().unwrap()).ssh_options("h").contains(&"ControlMaster=auto".to_owned()));
    let deep = format!("{}/{}", home.path().display(), "d".repeat(90));
    assert_eq!(machine(None, &deep).control_socket("root@10.0.0.1"), None);
    assert!(!machine(None, &deep).ssh_options("h").iter().any(|option| option.contains("Control")));
    assert!(!std::path::Path::new(&deep).exists());
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn commands_are_limited_in_time_and_output() {
    let here = machine(None, "/none");
    let run = async |words: &[&str]| here.run_action(words).await.map(|done| done.stdout_text());
    // Only the command that always times out gets a short limit: the others may be slow on a busy host.
    let short = HostMachine { timeout: Duration::from_millis(300), ..machine(None, "/none") };
    assert_eq!(run(&["echo", "a"]).await.unwrap(), "a\n");
    let read = here.run_action_with_input(&["cat"], b"given").await.unwrap();
    assert_eq!(read.stdout, b"given");
    let errors = [
        short.run_action(&["sleep", "600"]).await.map(|done| done.stdout_text()).unwrap_err(),
        run(&["head", "-c", "2000000", "/dev/zero"]).await.unwrap_err(),
        run(&["ls", "/none"]).await.unwrap_err(),
        run(&["false"]).await.unwrap_err(),
        run(&["no-such-program"]).await.unwrap_err(),
    ];
    let is_expected = matches!(
        &errors,
        [
            HostError::CommandTimedOut { .. },
            HostError::OutputTooLarge { limit: MAX_OUTPUT_BYTES, .. },
            HostError::CommandFailed { code: 2, output, .. },
            HostError::CommandFailed { code: 1, output: no_output, .. },
            HostError::ProgramNotFound { program },
        ] if output.contains("/none") && !no_output.is_empty() && program == "no-such-program"
    );
    assert!(is_expected, "{errors:?}");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn old_ssh_is_called_without_remote_command_option() {
    let home = tempfile::tempdir().unwrap();
    let ssh = home.path().join("ssh");
    let script = "#!/bin/sh\necho call >>\"$(dirname \"$0\")/calls\"\ncase \"$*\" in *RemoteCommand*)\n\
                  echo 'command-line: line 0: Bad configuration option: remotecommand' >&2; exit 255;; esac\n\
                  for last; do :; done\nexec sh -c \"$last\"\n";
    write_program(&ssh, script);
    let there = machine_with_ssh_in(home.path());
    for _ in 0..2 {
        assert_eq!(there.clone().run_action_with_input(&["cat"], b"given").await.unwrap().stdout, b"given");
    }
    let calls = std::fs::read_to_string(home.path().join("calls")).unwrap();
    assert_eq!(calls.lines().count(), 3);
}

/// The fake ssh runs the command in a local shell. It shortens the limits on the host, so that they do not race with
/// the local one.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn remote_command_has_ended_when_it_times_out() {
    let home = tempfile::tempdir().unwrap();
    let ssh = home.path().join("ssh");
    let pid = home.path().join("pid");
    let shorten = r#"printf %s "$last" | sed "s/'-k' '100' '400'/-k 1 5/""#;
    write_program(&ssh, &format!("#!/bin/sh\nfor last; do :; done\nexec sh -c \"$({shorten})\"\n"));
    let there = HostMachine { timeout: Duration::from_secs(600), ..machine_with_ssh_in(home.path()) };
    let deaf = format!("trap '' TERM; echo $$ > {}; while :; do sleep 0.1; done", pid.display());
    let error = there.run_action(&["sh", "-c", &deaf]).await.map(|done| done.stdout_text()).unwrap_err();
    assert!(matches!(error, HostError::CommandTimedOut { .. }) && error.to_string().contains(" 400s"), "{error}");
    let pid = std::fs::read_to_string(pid).unwrap();
    // A killed process stays in the process table as a zombie until its parent has waited for it.
    let runs = || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        !stat.is_empty() && !stat.contains(") Z ")
    };
    let given_up = std::time::Instant::now();
    while runs() {
        assert!(given_up.elapsed() < Duration::from_secs(600), "the process is still running");
        etcdsh_base::wait::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn only_the_output_between_the_marks_counts() {
    let home = tempfile::tempdir().unwrap();
    let script = "#!/bin/sh\nfor last; do :; done\ncase $last in *forced*) echo 'log in as ubuntu'; exit 0;; esac\n\
                  printf 'hello %s' \"$last\"; echo 'No such file or directory' >&2; sh -c \"$last\"; echo bye; exit 3\n";
    write_program(&home.path().join("ssh"), script);
    let there = machine_with_ssh_in(home.path());
    let done = there.run(&["sh", "-c", "cat; echo own >&2; exit 255"], b"\xff\0\n1").await.unwrap();
    assert_eq!((done.code, &*done.stdout, &*done.stderr), (255, &b"\xff\0\n1"[..], "own\n"));
    let error = there.run_action(&["forced"]).await.unwrap_err();
    assert!(matches!(&error, HostError::Unreachable { output, .. } if output == "log in as ubuntu"), "{error}");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn refusal_of_sudo_is_no_answer_to_a_question() {
    let home = tempfile::tempdir().unwrap();
    write_program(&home.path().join("ssh"), "#!/bin/sh\nfor last; do :; done\nPATH=${0%/*}:$PATH sh -c \"$last\"\n");
    let only_false = "#!/bin/sh\ncase $* in '-n -l -- false') ;; '-n -- false') false ;; *) exit 1 ;; esac\n";
    write_program(&home.path().join("sudo"), only_false);
    let there = HostMachine { sudo: true, ..machine_with_ssh_in(home.path()) };
    let ctx = CallerContext::new(&there.caller, &|_| {}, &tokio_util::sync::CancellationToken::new());

    assert!(!there.is_true(&ctx, &["false"]).await.unwrap());
    assert!(there.choose_user_for(&ctx, &["false"]).await.sudo);

    let exists = ["test", "-e", "/"];
    let error = there.is_true(&ctx, &exists).await.unwrap_err();
    assert!(error.to_string().contains("`sudo -n -- test -e /`"), "{error}");

    let user = there.choose_user_for(&ctx, &exists).await;
    assert!(user.is_true(&ctx, &exists).await.unwrap());
    assert!(!user.is_true(&ctx, &["test", "-e", "/none"]).await.unwrap());
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn output_is_piped_into_another_program() {
    let limited = |timeout| HostMachine { timeout, ..machine(None, "/none") };
    let home = tempfile::tempdir().unwrap();
    let to = home.path().join("to").display().to_string();
    let here = machine(None, "/none");
    let moved = Cell::new(0);
    let of = format!("of={to}");
    here.pipe(&["head", "-c", "3000000", "/dev/zero"], &["dd", &of, "status=none"], &|n| moved.set(n)).await.unwrap();
    assert_eq!((std::fs::metadata(&to).unwrap().len(), moved.get()), (3_000_000, 3_000_000));
    let nothing = |_: u64| {};
    // The reader fails, the writer fails, a program is missing, and a reader hangs.
    let errors = [
        here.pipe(&["head", "-c", "3000000", "/dev/zero"], &["ls", "/none"], &nothing).await.unwrap_err(),
        here.pipe(&["ls", "/none"], &["cat"], &nothing).await.unwrap_err(),
        here.pipe(&["no-such-program"], &["cat"], &nothing).await.unwrap_err(),
        limited(Duration::from_millis(300))
            .pipe(&["head", "-c", "3000000", "/dev/zero"], &["sleep", "600"], &nothing)
            .await
            .unwrap_err(),
    ];
    let [reader, writer, missing, hanging] = errors;
    for error in [reader, writer] {
        assert!(
            matches!(&error, HostError::CommandFailed { command, code: 2, .. } if command == "ls /none"),
            "{error}"
        );
    }
    assert!(matches!(missing, HostError::ProgramNotFound { .. }), "{missing}");
    assert!(matches!(&hanging, HostError::CommandTimedOut { command, .. } if command == "sleep 600"), "{hanging}");
}

#[test]
fn path_at_the_root_has_a_parent() {
    assert_eq!(["/wal", "/data/member", "wal"].map(split_path), [("/", "wal"), ("/data", "member"), (".", "wal")]);
}
