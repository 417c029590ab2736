//! How `profile init` edits a configuration file.

use std::os::unix::fs::{PermissionsExt, symlink};

use etcdsh_core::profile::{HostDraft, ProfileDraft};
use rstest::rstest;

const NEW: &str = "[profiles.a]\nendpoints = \"new:1\"\n";
const HOSTS: &str = "\n[profiles.a.hosts.members.\"m.1\"]\nunit = \"etcd\"\n";

fn build_draft() -> ProfileDraft {
    let hosts = vec![HostDraft { member: "m.1".to_owned(), comment: None, settings: vec![("unit", "etcd".into())] }];
    ProfileDraft {
        name: "a".to_owned(),
        is_default: false,
        common: Vec::new(),
        settings: vec![("endpoints", "new:1".into())],
        hosts,
    }
}

#[rstest]
#[case::no_line_end("timeout = '1s' # ours", format!("timeout = '1s' # ours\n\n{NEW}{HOSTS}"))]
#[case::windows("\u{feff}# ours\r\n", format!("# ours\n\n{NEW}{HOSTS}").replace('\n', "\r\n"))]
#[case::replaced(
    "[profiles.a]\nendpoints = [\n'old:1',\n]\nbackups = 'b' # kept\n[profiles.a.hosts]\nunit = 'x'\n# next\n[profiles.b]\nendpoints = 'b:1'\n",
    format!("{NEW}backups = 'b' # kept\n{HOSTS}# next\n[profiles.b]\nendpoints = 'b:1'\n")
)]
#[case::inline(
    "[profiles]\na = { endpoints = 'old:1', hosts = {} } # kept\nb.user = 'u'\n",
    "[profiles]\na = { endpoints = \"new:1\", hosts.members.\"m.1\" = { unit = \"etcd\" } } # kept\nb.user = 'u'\n"
)]
#[case::comments_of_replaced_lines(
    "[profiles.a]\n# above\nendpoints = 'old:1' # beside\n# key = 'k'\nhosts.unit = 'x'\nuser = 'u'\nhosts.sudo = true\n",
    format!("[profiles.a]\n# above\nendpoints = \"new:1\" # beside\n# key = 'k'\nuser = 'u'\n{HOSTS}")
)]
#[case::dotted(
    "profiles.a.user = 'u'\nprofiles.b.user = 'v'\nprofiles.a.endpoints = 'old:1'\n",
    format!("profiles.a.user = 'u'\nprofiles.a.endpoints = \"new:1\"\nprofiles.b.user = 'v'\n{HOSTS}")
)]
#[case::last_comment(
    "[profiles.b]\n[store]\n# region = 'r'\n",
    format!("[profiles.b]\n[store]\n# region = 'r'\n\n{NEW}{HOSTS}")
)]
#[case::heading_in_string("password = '''\n[profiles.a]\n'''\n", format!("password = '''\n[profiles.a]\n'''\n\n{NEW}{HOSTS}"))]
fn rest_of_the_file_stays(#[case] old: &str, #[case] expected: String) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let link = directory.path().join("link");
    std::fs::write(&file, old).unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
    symlink(&file, &link).unwrap();
    for _ in 0..2 {
        build_draft().edit_file(&link).unwrap().save().unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), expected);
    }
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

#[rstest]
fn file_that_cannot_be_extended_is_refused(#[values("profiles = 1", "timeout =")] old: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, old).unwrap();
    assert_eq!(build_draft().edit_file(file.path()).map(drop).unwrap_err().code(), "invalid_config");
}
