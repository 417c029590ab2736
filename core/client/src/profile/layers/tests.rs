//! Precedence of the setting layers, and the layers named in errors.

use rstest::rstest;

use super::*;
use crate::profile::{Profile, SettingLayers, resolve_profile};

struct Home(tempfile::TempDir);

impl Home {
    fn new(config: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join(".config/etcdsh")).unwrap();
        std::fs::write(home.path().join(".config/etcdsh/config.toml"), config).unwrap();
        Home(home)
    }

    fn resolve(&self, flags: &[(&'static str, &str)], env: &[(&str, &str)], shell: Option<Record>) -> Result<Profile> {
        let home = self.0.path().to_string_lossy().into_owned();
        let dirs = CallerDirs::from_env(PathBuf::from("/here"), |name| (name == "HOME").then(|| home.clone()));
        let flags = flags.iter().map(|(name, value)| (*name, Value::from(*value))).collect();
        let env = |name: &str| env.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        resolve_profile(SettingLayers { flags, env: &env, shell }, &dirs)
    }
}

fn endpoints(profile: &Profile) -> Vec<String> {
    profile.endpoints.iter().map(ToString::to_string).collect()
}

fn shell(endpoint: &str) -> Record {
    [("endpoints", Value::from(endpoint))].into_iter().collect()
}

#[test]
fn most_local_layer_wins_for_each_setting() {
    let home = Home::new("endpoints = [\"file:1\"]\ntimeout = \"9s\"\n");
    assert_eq!(endpoints(&home.resolve(&[], &[], None).unwrap()), ["http://file:1"]);
    assert_eq!(endpoints(&home.resolve(&[], &[], Some(shell("shell:1"))).unwrap()), ["http://shell:1"]);
    let env = [("ETCDCTL_ENDPOINTS", "env:1,env:2")];
    assert_eq!(endpoints(&home.resolve(&[], &env, Some(shell("shell:1"))).unwrap()), ["http://env:1", "http://env:2"]);
    let profile = home.resolve(&[("endpoints", "flag:1")], &env, Some(shell("shell:1"))).unwrap();
    assert_eq!((endpoints(&profile), profile.limits.for_request().as_secs()), (vec!["http://flag:1".to_owned()], 9));
}

#[test]
fn selected_profile_replaces_less_local_layers() {
    let home = Home::new("user = \"root:file\"\n[profiles.dev]\nendpoints = \"dev:1\"\n");
    let env = [("ETCDCTL_ENDPOINTS", "prod:1"), ("ETCDCTL_USER", "root:prod")];
    let profile = home.resolve(&[("profile", "dev")], &env, Some(shell("shell:1"))).unwrap();
    assert_eq!((endpoints(&profile), profile.user), (vec!["http://dev:1".to_owned()], None));
    let unread = [("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true"), ("ETCDCTL_ENDPOINTS", "what?")];
    assert!(home.resolve(&[("profile", "dev")], &unread, None).is_ok());
    let env = [("ETCDCTL_ENDPOINTS", "prod:1"), ("ETCDSH_PROFILE", "dev")];
    let profile = home.resolve(&[], &env, Some(shell("shell:1"))).unwrap();
    assert_eq!((endpoints(&profile), profile.user), (vec!["http://dev:1".to_owned()], None));
}

#[test]
fn invalid_setting_names_its_layer() {
    let home = Home::new("endpoint = \"typo:1\"\n");
    let error = home.resolve(&[], &[], None).unwrap_err();
    assert_eq!(error.code(), "invalid_config");
    let message = error.to_single_line();
    assert!(message.contains("config.toml") && message.contains("endpoint"), "{message}");
    assert!(error.help().is_some_and(|help| help.contains("endpoints")));
    let home = Home::new("[profiles.prod]\nendpoints = \"a:1\"\n");
    let error = home.resolve(&[("profile", "prd")], &[], None).unwrap_err();
    assert!(error.to_string().contains("prd") && error.help().is_some_and(|help| help.contains("prod")), "{error:?}");
    let error = home.resolve(&[], &[("ETCDCTL_COMMAND_TIMEOUT", "soon")], None).unwrap_err();
    assert!(error.to_string().contains("ETCDCTL_COMMAND_TIMEOUT"), "{error:?}");
    let error = home.resolve(&[], &[("ETCDCTL_ENDPOINTS", "a:x")], None).unwrap_err().to_single_line();
    assert!(error.contains("ETCDCTL_ENDPOINTS"), "{error}");
    let home = Home::new("[profiles.prod]\ntimeout = \"0s\"\n");
    let error = home.resolve(&[("profile", "prod")], &[], None).unwrap_err().to_single_line();
    assert!(error.contains("\"prod\"") && error.contains("timeout"), "{error}");
    let error = home.resolve(&[], &[("ETCDCTL_INSECURE_TRANSPORT", "no")], None).unwrap_err();
    assert!(error.to_string().contains("ETCDCTL_INSECURE_TRANSPORT"), "{error:?}");
    assert_eq!(home.resolve(&[("timeout", "0s")], &[], None).unwrap_err().argument_name(), Some("timeout"));
}

#[test]
fn insecure_transport_switch_sets_the_default_scheme() {
    let home = Home::new("");
    let speaks = |value| {
        let env = [("ETCDCTL_INSECURE_TRANSPORT", value), ("ETCDCTL_ENDPOINTS", "a:1,http://b:1")];
        endpoints(&home.resolve(&[], &env, None).unwrap())
    };
    assert_eq!(speaks("False"), ["https://a:1", "http://b:1"]);
    assert_eq!(speaks("1"), ["http://a:1", "http://b:1"]);
}

#[test]
fn endpoints_and_discovery_srv_override_each_other() {
    let home = Home::new("discovery_srv = \"file.test\"\n[profiles.dns]\ndiscovery_srv = \"dns.test\"\n");
    let domain = |flags: &[(&'static str, &str)], env: &[(&str, &str)]| {
        home.resolve(flags, env, None).unwrap().discovery.map(|discovery| discovery.domain)
    };
    let env = [("ETCDCTL_DISCOVERY_SRV", "env.test"), ("ETCDCTL_ENDPOINTS", "a:1")];
    assert_eq!(domain(&[], &[]).as_deref(), Some("file.test"));
    assert_eq!(domain(&[], &env).as_deref(), Some("env.test"));
    assert_eq!(domain(&[], &env[1..]), None);
    assert_eq!(domain(&[("endpoints", "b:1")], &env), None);
    assert_eq!(domain(&[("profile", "dns")], &env).as_deref(), Some("dns.test"));
    assert_eq!(domain(&[("profile", "dns"), ("endpoints", "b:1")], &env), None);
    assert_eq!(domain(&[("discovery_srv", "flag.test")], &env).as_deref(), Some("flag.test"));
}

#[test]
fn allow_plaintext_credentials_applies_to_endpoints_of_the_same_layer() {
    let config =
        "[profiles.lab]\nendpoints = \"http://lab:1\"\nuser = \"root:pw\"\nallow_plaintext_credentials = true\n";
    let home = Home::new(config);
    let may = |env: &[(&str, &str)], shell: Option<&str>| {
        let shell = shell.map(|name| [("profile", Value::from(name))].into_iter().collect());
        home.resolve(&[], env, shell).unwrap().allow_plaintext_credentials
    };
    assert!(may(&[], Some("lab")));
    assert!(!may(&[("ETCDCTL_ENDPOINTS", "http://other:1")], Some("lab")));
    assert!(!may(&[], None));
}

#[test]
fn token_and_user_override_each_other() {
    let home = Home::new("user = \"root:pw\"\n");
    let env = [("ETCDCTL_AUTH_JWT_TOKEN", "a.b.c"), ("ETCDCTL_USER", "ann"), ("ETCDCTL_PASSWORD", "hers")];
    let of_env = home.resolve(&[], &env, None).unwrap();
    assert_eq!(
        (of_env.token.map(|token| token.expose_secret().to_owned()), of_env.user),
        (Some("a.b.c".to_owned()), None)
    );
    let of_flag = home.resolve(&[("user", "bob:his")], &env, None).unwrap();
    assert_eq!((of_flag.token, of_flag.user.map(|user| user.name)), (None, Some("bob".to_owned())));
    let error = home.resolve(&[], &[("ETCDCTL_AUTH_JWT_TOKEN", "sec ret")], None).unwrap_err();
    assert!(!format!("{error:?}").contains("ret"), "{error:?}");
}

#[test]
fn profile_names_match_in_any_unicode_form() {
    let home = Home::new("[profiles.\"ku\u{308}che\"]\nendpoints = \"a:1\"\n");
    for name in ["k\u{fc}che", "ku\u{308}che"] {
        assert_eq!(endpoints(&home.resolve(&[("profile", name)], &[], None).unwrap()), ["http://a:1"]);
        assert_eq!(endpoints(&home.resolve(&[], &[("ETCDSH_PROFILE", name)], None).unwrap()), ["http://a:1"]);
        let shell = [("profile", Value::from(name))].into_iter().collect();
        assert_eq!(endpoints(&home.resolve(&[], &[], Some(shell)).unwrap()), ["http://a:1"]);
    }
}

#[test]
fn toml_error_names_the_line_without_quoting_it() {
    let home = Home::new("endpoints = \"a:1\"\npassword = \"hunter2\n");
    let error = home.resolve(&[], &[], None).unwrap_err().to_single_line();
    assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
}

#[test]
fn paths_are_relative_to_the_config_file_or_the_callers_directory() {
    let home = Home::new("cacert = \"ca.pem\"\n");
    let profile = home.resolve(&[("cert", "client.pem"), ("key", "~/client.key")], &[], None).unwrap();
    assert_eq!(profile.tls.cacert, Some(home.0.path().join(".config/etcdsh/ca.pem")));
    assert_eq!(profile.tls.cert, Some(PathBuf::from("/here/client.pem")));
    assert_eq!(profile.tls.key, Some(home.0.path().join("client.key")));
    assert_eq!(endpoints(&profile), ["https://127.0.0.1:2379"]);
    let socket = home.resolve(&[("endpoints", "unix://kine.sock")], &[], None).unwrap();
    assert_eq!(endpoints(&socket), ["unix:///here/kine.sock"]);
}

#[test]
fn endpoints_without_tls_drop_the_settings_of_a_tls_cluster() {
    let profile = [
        ("endpoints", "https://prod:1"),
        ("cacert", "/ca.pem"),
        ("cluster_id", "abc"),
        ("user", "root:secret"),
        ("timeout", "7s"),
    ];
    let of_prod = |endpoints: Value| -> Profile {
        let fields = profile.map(|(name, value)| (name, Value::from(value)));
        let profiles: Record = [("prod", Value::Record(fields.into_iter().collect()))].into_iter().collect();
        let shell = [("profile", Value::from("prod")), ("profiles", Value::Record(profiles))].into_iter().collect();
        let flags = [("endpoints", endpoints)].into_iter().collect();
        let dirs = CallerDirs::from_env("/none".into(), |_| None);
        resolve_profile(SettingLayers { flags, env: &|_| None, shell: Some(shell) }, &dirs).unwrap()
    };
    for plain in [
        Value::from("http://dev:1,http://dev:2"),
        Value::from("HTTP://dev:1;http://dev:2"),
        Value::List(vec!["http://dev:1".into()]),
    ] {
        let dev = of_prod(plain);
        assert_eq!(
            (dev.tls.is_set(), dev.user, dev.cluster_id, dev.limits.for_request().as_secs()),
            (false, None, None, 7)
        );
    }
    // These select a single member of the same cluster.
    for member in ["https://prod2:1", "prod2:1", "http://prod2:1,https://prod2:2"] {
        let prod = of_prod(member.into());
        assert!(prod.tls.is_set() && prod.user.is_some() && prod.cluster_id.is_some(), "{member}");
    }
}

#[rstest]
#[case("1", Some(true))]
#[case("True", Some(true))]
#[case("f", Some(false))]
#[case("FALSE", Some(false))]
#[case("yes", None)]
fn switches_are_parsed_as_in_go(#[case] text: &str, #[case] expected: Option<bool>) {
    let env = |name: &str| (name == "ETCDCTL_INSECURE_SKIP_TLS_VERIFY").then(|| text.to_owned());
    assert_eq!(read_environment(&env).ok().map(|(_, switches)| switches.skips_verify), expected);
}

type Texts<'a> = &'a [(&'static str, &'a str)];

/// Resolves user settings from flags, variables and the default profile.
fn resolved(flags: Texts<'_>, env: Texts<'_>, profile: Texts<'_>) -> Result<Profile> {
    let record = |texts: Texts<'_>| texts.iter().map(|(name, text)| (*name, Value::from(*text))).collect::<Record>();
    let profiles: Record = [("prod", Value::Record(record(profile)))].into_iter().collect();
    let shell = [("profile", Value::from("prod")), ("profiles", Value::Record(profiles))].into_iter().collect();
    let env = |name: &str| env.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    let layers = SettingLayers { flags: record(flags), env: &env, shell: Some(shell) };
    resolve_profile(layers, &CallerDirs::from_env("/none".into(), |_| None))
}

fn user(flags: Texts<'_>, env: Texts<'_>, profile: Texts<'_>) -> Option<(String, String)> {
    resolved(flags, env, profile).unwrap().user.map(|user| (user.name, user.password.expose_secret().to_owned()))
}

fn is(name: &str, password: &str) -> Option<(String, String)> {
    Some((name.to_owned(), password.to_owned()))
}

#[test]
fn password_comes_from_user_file_or_environment_and_is_masked() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    std::fs::write(&file, "s3cret:with:colons\n").unwrap();
    let path = file.to_str().unwrap();
    assert_eq!(user(&[("user", "root"), ("password_file", path)], &[], &[]), is("root", "s3cret:with:colons"));
    assert_eq!(user(&[("user", "root:with:colons")], &[], &[]), is("root", "with:colons"));
    let env = [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "hunter2")];
    assert_eq!(user(&[], &env, &[]), is("root", "hunter2"));
    assert!(!format!("{:?}", resolved(&[], &env, &[]).unwrap()).contains("hunter2"));
    // If a profile lacks a password, only the password comes from the environment.
    assert_eq!(user(&[("profile", "prod")], &env, &[("user", "ops")]), is("ops", "hunter2"));
    assert_eq!(user(&[("profile", "prod")], &env, &[("user", "ops:own")]), is("ops", "own"));
}

#[test]
fn password_of_another_user_is_ignored() {
    let of_root = [("user", "root"), ("password_file", "/none/such")];
    let ann = [("ETCDCTL_USER", "ann"), ("ETCDCTL_PASSWORD", "hers")];
    assert_eq!(user(&[], &ann, &of_root), is("ann", "hers"));
    assert_eq!(user(&[("user", "ann")], &ann[1..], &of_root), is("ann", "hers"));
    assert_eq!(user(&[("profile", "prod"), ("user", "ann")], &ann[1..], &of_root), is("ann", "hers"));
    for flags in [&[("user", "ann")][..], &[("profile", "prod"), ("user", "ann")]] {
        let lacking = crate::Error::from(resolved(flags, &[], &of_root).unwrap().check_password().unwrap_err());
        assert_eq!(lacking.argument_name(), Some("user"));
    }
    // The password of the same user applies; a more local one wins.
    assert_eq!(user(&[("user", "root")], &[], &[("user", "root:own")]), is("root", "own"));
    assert_eq!(user(&[], &ann[1..], &of_root), is("root", "hers"));
}

#[test]
fn exported_password_needs_no_user() {
    let exported = [("ETCDCTL_PASSWORD", "hunter2")];
    assert_eq!(user(&[], &exported, &[("endpoints", "a:1")]), None);
    let of_prod = [("cacert", "/ca.pem"), ("user", "root")];
    assert_eq!(user(&[("endpoints", "http://dev:1")], &exported, &of_prod), None);
    assert!(resolved(&[], &[], &[("password", "hunter2")]).is_err());
}

#[test]
fn addresses_of_metrics_are_endpoints_by_member() {
    let members = |url: &str| Value::Record([("infra1", Value::from(url))].into_iter().collect::<Record>());
    for url in ["http://10.0.0.1:2381", "10.0.0.1:2381", "http://10.0.0.1:2381/metrics"] {
        let read = read_metrics(&members(url)).unwrap();
        assert_eq!(read.get("infra1").unwrap().to_string(), "http://10.0.0.1:2381", "{url}");
    }
    assert!(read_metrics(&members("http://10.0.0.1:no")).is_err() && read_metrics(&"http://a:1".into()).is_err());
}

#[test]
fn unreadable_config_file_suggests_xdg_config_home() {
    let error = ProfileError::Unreadable {
        path: "/home/ann/.config/etcdsh/config.toml".into(),
        source: std::io::ErrorKind::PermissionDenied.into(),
    };
    assert!(error.help().is_some_and(|help| help.contains("XDG_CONFIG_HOME")));
}
