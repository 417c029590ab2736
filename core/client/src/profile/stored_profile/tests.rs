use std::os::unix::fs::{PermissionsExt, symlink};

use rstest::rstest;

use super::*;

const HOSTS: &str = "[profiles.p.hosts]\ndriver = 'systemd'\nunit = 'etcd'\ndata_dir = '/d'\n";

fn load(text: &str) -> StoredProfile {
    let table = vec!["profiles".to_owned(), "p".to_owned()];
    StoredProfile { path: "/config.toml".into(), table, uses_tls: false, original: text.into(), text: text.to_owned() }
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
#[case("[\n  'a:1', # first\n  'b:1' # second\n]", "[\n  # first\n  'b:1', # second\n  \"http://c:1\"\n]")]
fn endpoints_keep_their_layout(#[case] old: &str, #[case] expected: &str) {
    let mut profile = load(&format!("[profiles.p]\nendpoints = {old}\n"));
    profile.add_endpoint(&parse("c:1")).unwrap();
    profile.remove_endpoint(&parse("a:1")).unwrap();
    assert_eq!(profile.text, format!("[profiles.p]\nendpoints = {expected}\n"));
}

#[rstest]
#[case::headings("# one\n[profiles.p.hosts.members.a] # two\nhost = 'a' # three\n[profiles.p.hosts.members.b]\n")]
#[case::inline_hosts("members.a = { host = 'a' } # one\nmembers.b = {}\n")]
#[case::dotted("members.a.host = 'a'\nmembers.b.host = 'b' # one\nmembers.a.sudo = true\n")]
#[case::inline_members("members = { a = { host = 'a' }, b = {} } # one\n")]
#[case::inherited("sudo = true\nwal_dir = '/w'\n[profiles.p.hosts.members]\na = {}\nb = {}\n")]
fn hosts_are_edited_in_every_layout(#[case] members: &str) {
    let other = "\n# other\n[profiles.q]\nhosts.members.a.host = 'a'\n";
    let old = format!("[profiles.p]\nmetrics = {{ a = 'a:2', b = 'b:2' }}\n{HOSTS}{members}{other}");
    let mut profile = load(&old);

    profile.add_host("c.1", &build_host()).unwrap();
    assert_eq!(profile.find_host("c.1"), Some(build_host()));
    profile.remove_host("c.1").unwrap();
    assert_eq!(profile.text, old);

    profile.remove_host("a").unwrap();
    assert_eq!(profile.find_host("a"), None);
    assert_eq!(profile.find_host("b").unwrap(), load(&old).find_host("b").unwrap());
    assert!(profile.text.contains("metrics = { b = 'b:2' }") && profile.text.ends_with(other), "{}", profile.text);
    assert_eq!(profile.text.matches('#').count(), old.matches('#').count());
}

#[rstest]
#[case("[profiles.p.hosts.members.a]\npeer_urls = URLS # one\n", "[\n  'http://a:1',\n  'http://a:2',\n]")]
#[case("members.a = { peer_urls = URLS, host = 'a' }\n", "['http://a:1']")]
#[case("members.a.peer_urls = URLS\nmembers.b.peer_urls = ['http://b:1']\n", "'http://a:1'")]
fn peer_urls_are_replaced_in_place(#[case] members: &str, #[case] old: &str) {
    let mut profile = load(&format!("{HOSTS}{}", members.replace("URLS", old)));
    profile.set_peer_urls("a", &["https://a:3".to_owned()]).unwrap();
    assert_eq!(profile.text, format!("{HOSTS}{}", members.replace("URLS", "[\"https://a:3\"]")));
}

#[rstest]
#[case("[profiles]\np = { endpoints = 'a:1' }\n")]
#[case("profiles.p.endpoints = 'a:1'\nprofiles.q.endpoints = 'b:1'\n")]
fn profile_without_a_heading_gets_a_host(#[case] old: &str) {
    let mut profile = load(old);
    profile.add_host("c", &build_host()).unwrap();
    assert_eq!(profile.find_host("c"), Some(build_host()));
    profile.remove_host("c").unwrap();
    assert_eq!(profile.text, old);
}

#[rstest]
#[case::utf8(|text: &str| text.as_bytes().to_vec())]
#[case::utf16_le(|text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect())]
#[case::utf16_be(|text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect())]
fn file_keeps_its_encoding_mode_and_link(
    #[case] encode: fn(&str) -> Vec<u8>,
    #[values("", "\u{feff}")] mark: &str,
    #[values("\n", "\r\n")] line_end: &str,
) {
    let build_file = |endpoints: &str| encode(&format!("{mark}# Zoë{line_end}endpoints = [{endpoints}]{line_end}"));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let link = directory.path().join("link");
    fs::write(&file, build_file("'a:1', 'b:1'")).unwrap();
    symlink("file", &link).unwrap();

    let mut profile = StoredProfile::read(link, &[], false).unwrap();
    profile.remove_endpoint(&parse("b:1")).unwrap();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o440)).unwrap();
    assert_eq!(profile.check_writable().unwrap_err().code(), "invalid_config");

    fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
    profile.check_writable().unwrap();
    profile.save().unwrap();
    assert_eq!(fs::read(&file).unwrap(), build_file("'a:1'"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
}
