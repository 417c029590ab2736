//! Errors of sandboxes and files.

use std::io;
use std::path::PathBuf;

use etcdsh_base::file::FileWriteError;
use etcdsh_base::test_errors::summarize_errors;
use etcdsh_host::sandbox::SandboxError;

fn permission_denied() -> io::Error {
    io::ErrorKind::PermissionDenied.into()
}

#[test]
fn errors_of_sandboxes_have_codes() {
    let name = "dev".to_owned();
    let member = "infra2".to_owned();
    let path = PathBuf::from("/s/dev");
    let unknown = |known: &str| SandboxError::NotFound { name: "dve".to_owned(), known: known.to_owned() };
    let no_member = |suggestion: Option<&str>| SandboxError::MemberNotFound {
        sandbox: "dev".to_owned(),
        member: "infra22".to_owned(),
        suggestion: suggestion.map(str::to_owned),
        known: "infra1, infra2".to_owned(),
    };
    let not_found = |wanted: Option<&str>, found: &[&str]| etcdsh_host::LocalEtcdError::NotFound {
        wanted: wanted.map(str::to_owned),
        found: found.iter().map(|version| (*version).to_owned()).collect(),
    };
    let ended = |exit_code: Option<i64>| SandboxError::MemberExited {
        member: "infra2".to_owned(),
        exit_code,
        lines: vec!["panic: tocommit(9)".to_owned(), "goroutine 1".to_owned()],
        log: PathBuf::from("/s/dev/infra2.log"),
    };
    let not_json = serde_json::from_str::<bool>("{").unwrap_err();
    let errors = [
        SandboxError::Exists { name: name.clone() },
        unknown(""),
        unknown("dev1, dev2"),
        no_member(None),
        no_member(Some("infra2")),
        ended(None),
        ended(Some(2)),
        SandboxError::MemberSurvived { member: member.clone(), how: "its data is gone", seconds: 20 },
        SandboxError::WrongMemberState { member: member.clone(), state: "running", help: "stop it first" },
        SandboxError::DataDirExists { member: member.clone(), path: path.clone() },
        SandboxError::NoQuorum { member, healthy: 1, voters: 3, quorum: 2 },
        SandboxError::Busy { name },
        SandboxError::Io { what: "create the directory /s".to_owned(), source: permission_denied() },
        SandboxError::Certificate { source: rcgen::Error::CouldNotParseKeyPair },
        SandboxError::Unreadable { path, source: not_json },
    ];
    let of_binaries = [
        not_found(None, &[]),
        not_found(Some("3.9"), &["3.5.35", "3.6.16"]),
        etcdsh_host::LocalEtcdError::Unusable { path: "/s/dev".into(), problem: "it exited with code 126".to_owned() },
    ];
    let errors = of_binaries.map(Into::into).into_iter().chain(errors.map(Into::into));
    insta::assert_snapshot!(summarize_errors(errors), @r#"
    etcd_not_found (etcd):
      help: `cargo xtask setup`
    etcd_not_found (etcd): 3.5.35 3.6.16 3.9
      help: `cargo xtask setup`
    etcd_unusable (etcd): /s/dev 126
      help: 3.6
    sandbox_exists (name): "dev"
      help: `sandbox list --name dev` `sandbox restart --name dev` `sandbox stop --name dev`
    sandbox_not_found (name): "dve"
      help: `sandbox start`
    sandbox_not_found (name): "dve"
      help: `--name` dev1 dev2
    member_not_found (member): "dev" "infra22" infra1 infra2
    member_not_found (member): "dev" "infra22" infra1 infra2
      help: infra2
    sandbox_member_ended: /s/dev/infra2.log 1 9 infra2
      help: `cluster recover`
    sandbox_member_ended: /s/dev/infra2.log 1 2 9 infra2
      help: `cluster recover`
    sandbox_member_survived: 20 infra2
    sandbox_state (member): infra2
      help:
    sandbox_state (member): /s/dev infra2
      help: `member archive infra2`
    no_quorum (member): 1 2 3 infra2
      help: `--leave-stopped`
    sandbox_busy (name): "dev"
      help:
    sandbox_failed: /s
      because:
    sandbox_failed:
      because:
    sandbox_failed: /s/dev
      because: 0 1
      help:
    "#);
}

#[test]
fn errors_of_files_have_codes() {
    let path = PathBuf::from("/b/backup.db");
    let io =
        |kind: io::ErrorKind| FileWriteError::Io { doing: "write", path: "/b/backup.db".into(), source: kind.into() };
    let announced = "aa11".to_owned();
    let found = "bb22".to_owned();
    let errors = [
        FileWriteError::NotAFile { path: path.clone() },
        FileWriteError::Exists { path: path.clone() },
        FileWriteError::Full { path: path.clone(), needed: 500, free: 20 },
        io(io::ErrorKind::PermissionDenied),
        io(io::ErrorKind::StorageFull),
        FileWriteError::DirNotSynced { path, source: permission_denied() },
        FileWriteError::Short { got: 10, announced: 20 },
        FileWriteError::NoTrailer { size: 511 },
        FileWriteError::Checksum { announced, found },
    ];
    insta::assert_snapshot!(summarize_errors(errors.map(Into::into)), @"
    invalid_argument (path): /b/backup.db
      help:
    file_exists (path): /b/backup.db
      help: `--force`
    disk_full (path): /b/backup.db 20 500
      help:
    file_failed (path): /b/backup.db
      because:
      help:
    disk_full (path): /b/backup.db
      because:
      help:
    file_failed (path): /b/backup.db
      because:
      help:
    snapshot_cut: 10 20
      help:
    snapshot_corrupt: 511 SHA-256
      help:
    snapshot_corrupt: SHA-256 aa11 bb22
      help:
    ");
}
