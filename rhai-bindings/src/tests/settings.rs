//! Tests which cluster a script uses.

use std::sync::Arc;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::value::{Record, Value};

use super::setup;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::session::ScriptSession;
use crate::terminal::interrupt::InterruptState;

#[test]
fn connect_reads_only_the_password_from_the_environment() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(home.path().join(".config/etcdsh")).unwrap();
    let config = "[profiles.prod]\nendpoints = \"prod:1\"\nuser = \"ops\"\n";
    std::fs::write(home.path().join(".config/etcdsh/config.toml"), config).unwrap();
    let mut setup = setup(GrantedCapabilities::all(), Arc::default());
    let directory = home.path().to_str().map(str::to_owned);
    setup.dirs = CallerDirs::from_env("/here".into(), |name| directory.clone().filter(|_| name == "HOME"));
    setup.env = Box::new(|name| {
        let set = [("ETCDCTL_PASSWORD", "hunter2"), ("ETCDCTL_ENDPOINTS", "other:1"), ("ETCDCTL_USER", "root")];
        set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    });
    let session = ScriptSession::new(setup, Arc::new(InterruptState::default()));
    let named = |name: &'static str, text: &str| {
        let settings: Record = [(name, Value::from(text))].into_iter().collect();
        let DataSource::Cluster(profile) = session.resolve_source(settings).unwrap() else { panic!("it is a cluster") };
        let user = profile.user.map(|user| (user.name, user.password.expose_secret().to_owned()));
        (profile.endpoints[0].to_string(), user)
    };
    let of_prod = Some(("ops".to_owned(), "hunter2".to_owned()));
    assert_eq!(named("profile", "prod"), ("http://prod:1".to_owned(), of_prod));
    assert_eq!(named("endpoints", "a:1"), ("http://a:1".to_owned(), None));
}
