use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use rstest::rstest;

use super::*;

const HOSTS: &str = "[profiles.p.hosts]\ndriver = 'systemd'\nunit = 'etcd'\ndata_dir = '/d'\n";

fn load(text: &str) -> StoredProfile {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    StoredProfile::read(file.path(), &["profiles", "p"], false).unwrap()
}

fn parse(endpoint: &str) -> Endpoint {
    Endpoint::parse(endpoint, false).unwrap()
}

fn build_host() -> MemberHost {
    MemberHost::from_settings(&[("driver", "systemd"), ("unit", "etcd"), ("data_dir", "/c"), ("host", "c")]).unwrap()
}

#[rstest]
#[case("['a:1'] # all", "[\"http://c:1\"] # all")]
#[case("['b:1', 'a:1']", "['b:1', \"http://c:1\"]")]
#[case("'a:1,b:1' # all", "\"http://b:1,http://c:1\" # all")]
#[case("[\n  'a:1',\n  'b:1', # second\n]", "[\n  'b:1', # second\n  \"http://c:1\",\n]")]
#[case("[\n  'a:1', # first\n  'b:1' # second\n]", "[\n  'b:1', # second\n  \"http://c:1\"\n]")]
#[case("[\n  'b:1', # b\n  # 'd:1',\n  'a:1', # a\n]", "[\n  'b:1', # b\n  # 'd:1',\n  \"http://c:1\",\n]")]
#[case("['b:1', 'a:1', # both\n  'd:1']", "['b:1', # both\n  'd:1', \"http://c:1\"]")]
fn endpoints_keep_their_layout(#[case] old: &str, #[case] expected: &str) {
    let mut profile = load(&format!("[profiles.p]\nendpoints = {old}\n"));
    profile.add_endpoint(&parse("c:1")).unwrap();
    profile.remove_endpoint(&parse("a:1")).unwrap();
    assert_eq!(profile.document.to_text(), format!("[profiles.p]\nendpoints = {expected}\n"));
}

#[rstest]
#[case::headings(
    "# one\n[profiles.p.hosts.members.a] # of a\n# two\nhost = 'a' # of a\n[profiles.p.hosts.members.b]\n"
)]
#[case::inline_hosts("# one\nmembers.a = { host = 'a' } # of a\nmembers.b = {} # two\n")]
#[case::dotted("members.a.host = 'a'\nmembers.a.sudo = true\nmembers.b.host = 'b' # one\n")]
#[case::last("[profiles.p.hosts.members.b]\n# sudo = true\n\n[profiles.p.hosts.members.a]\n")]
#[case::inline_lines("members = {\n  b = {}, # one\n  a = {},\n}\n")]
#[case::inline_members("members = { a = { host = 'a' }, b = {} } # one\n")]
#[case::inherited("sudo = true\nwal_dir = '/w'\n[profiles.p.hosts.members]\na = {}\nb = {}\n")]
fn hosts_are_edited_in_every_layout(#[case] members: &str) {
    let other = "\n# other\n[profiles.q]\nhosts.members.a.host = 'a'\n";
    let old = format!("[profiles.p]\nmetrics = {{ a = 'a:2', b = 'b:2' }}\n{HOSTS}{members}{other}");
    let mut profile = load(&old);

    profile.add_host("c.1", &build_host()).unwrap();
    assert_eq!(profile.find_host("c.1"), Some(build_host()));
    profile.remove_host("c.1").unwrap();
    assert_eq!(profile.document.to_text(), old);

    profile.remove_host("a").unwrap();
    assert_eq!(profile.find_host("a"), None);
    assert_eq!(profile.find_host("b").unwrap(), load(&old).find_host("b").unwrap());

    let text = profile.document.to_text();
    assert!(text.contains("metrics = { b = 'b:2' }") && text.ends_with(other), "{text}");
    assert_eq!(text.matches('#').count(), old.replace("# of a", "").matches('#').count(), "{text}");
}

#[rstest]
#[case("[profiles.p.hosts.members.a]\npeer_urls = URLS # one\n", "[\n  'http://a:1',\n  'http://a:2',\n]")]
#[case("members.a = { peer_urls = URLS, host = 'a' }\n", "['http://a:1']")]
#[case("members.a.peer_urls = URLS\nmembers.b.peer_urls = ['http://b:1']\n", "'http://a:1'")]
fn peer_urls_are_replaced_in_place(#[case] members: &str, #[case] old: &str) {
    let mut profile = load(&format!("{HOSTS}{}", members.replace("URLS", old)));
    profile.set_peer_urls("a", &["https://a:3".to_owned()]).unwrap();
    assert_eq!(profile.document.to_text(), format!("{HOSTS}{}", members.replace("URLS", "[\"https://a:3\"]")));
}

#[rstest]
#[case("[profiles]\np = { endpoints = 'a:1' }\n")]
#[case("profiles.p.endpoints = 'a:1'\nprofiles.q.endpoints = 'b:1'\n")]
fn profile_without_a_heading_gets_a_host(#[case] old: &str) {
    let mut profile = load(old);
    profile.add_host("c", &build_host()).unwrap();
    assert_eq!(profile.find_host("c"), Some(build_host()));
    profile.remove_host("c").unwrap();
    assert_eq!(profile.document.to_text(), old);
}

#[rstest]
#[case::utf8(|text: &str| text.as_bytes().to_vec())]
#[case::marked(|text: &str| format!("\u{feff}{text}").into_bytes())]
#[case::utf16(|text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect())]
fn file_becomes_utf8_and_keeps_its_line_ends_mode_and_link(
    #[case] encode: fn(&str) -> Vec<u8>,
    #[values("\n", "\r\n")] line_end: &str,
) {
    let build_text = |endpoints: &str| format!("# Zoë{line_end}endpoints = [{endpoints}]{line_end}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let link = directory.path().join("link");
    fs::write(&file, encode(&build_text("'a:1', 'b:1'"))).unwrap();
    symlink("file", &link).unwrap();

    let mut profile = StoredProfile::read(&link, &[], false).unwrap();
    profile.remove_endpoint(&parse("b:1")).unwrap();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o440)).unwrap();
    assert_eq!(profile.check_writable().unwrap_err().code(), "invalid_config");

    fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
    profile.check_writable().unwrap();
    profile.save().unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), build_text("'a:1'"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
}
