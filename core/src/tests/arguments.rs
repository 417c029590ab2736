//! Errors of arguments and settings.

use std::collections::HashMap;
use std::path::PathBuf;

use etcdsh_base::args::BadArgument;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{CallInterrupted, Error};
use etcdsh_base::member::NoSuchMember;
use etcdsh_base::test_errors::{format_errors, summarize_errors};
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::{SettingLayers, resolve_profile};

#[test]
fn invalid_arguments() {
    let name = Some("wait".to_owned());
    let near = Some("member".to_owned());
    let unknown = |suggestion, known| BadArgument::Unknown { name: "membr".to_owned(), suggestion, known };
    let choice = |found: &str| BadArgument::Choice {
        name: Some("action".to_owned()),
        found: found.to_owned(),
        expected: ["remove", "restart"].map(str::to_owned).to_vec(),
    };
    let errors = [
        BadArgument::Missing { name: "member", doc: " The member to remove." },
        unknown(near, vec!["member", "wait"]),
        unknown(None, vec!["wait"]),
        unknown(None, vec![]),
        BadArgument::TooMany { operation: "member remove", takes: 1, given: 2, option: None },
        BadArgument::TooMany { operation: "keys", takes: 0, given: 1, option: Some("prefix") },
        BadArgument::Type { name, expected: "a duration".to_owned(), found: "the text \"x\"".to_owned() },
        BadArgument::Type { name: None, expected: "a boolean".to_owned(), found: "the integer 3".to_owned() },
        choice("remov"),
        choice("xyz"),
        BadArgument::invalid("wait", "is negative", "give 0 or more"),
    ];
    insta::assert_snapshot!(format_errors(errors.map(Into::into)), @r#"
    invalid_argument (member): the argument member is missing
      help: specify member: The member to remove.
    invalid_argument (membr): there is no argument named membr
      help: did you mean member?
    invalid_argument (membr): there is no argument named membr
      help: valid names: wait
    invalid_argument (membr): there is no argument named membr
      help: no named arguments are accepted
    invalid_argument: too many positional arguments: `member remove` takes 1, not 2
    invalid_argument: too many positional arguments: `keys` takes 0, not 1
      help: pass the value as an option: `keys --prefix`
    invalid_argument (wait): the argument wait should be a duration, not the text "x"
    invalid_argument: the value should be a boolean, not the integer 3
    invalid_argument (action): the argument action should be one of remove, restart, not "remov"
      help: did you mean remove?
    invalid_argument (action): the argument action should be one of remove, restart, not "xyz"
    invalid_argument (wait): the argument wait is negative
      help: give 0 or more
    "#);
}

#[test]
fn argument_given_twice() {
    let get = crate::catalogue::find_entry("get").unwrap();
    let twice =
        get.param_list.merge_args("get", vec![Value::from("a")], [("key", Value::from("a"))].into_iter().collect());
    insta::assert_snapshot!(format_errors([twice.unwrap_err().into()]), @"
    invalid_argument (key): the argument key is given twice
      help: pass the argument once, either by position or by name
    ");
}

#[test]
fn invalid_endpoints() {
    let bad = ["", "unix://", "ftp://a:1", "https://root:hunter2@a:1", "http://a:1/path", "a b:1", "a:0", "a:x", ":1"];
    let errors = bad.map(|text| Endpoint::parse(text, false).unwrap_err().into());
    insta::assert_snapshot!(format_errors(errors), @r#"
    invalid_argument (endpoints): the argument endpoints contains an empty entry
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "unix://", which has no socket path
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "ftp://a:1", which has an unknown scheme
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "(hidden, because it may contain a password)", which includes credentials; pass them as `--user NAME:PASSWORD` instead
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "http://a:1/path", which includes a path
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "a b:1", which is not a valid host and port
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "a:0", which has port 0
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains "a:x", which has an invalid port (expected a number from 1 to 65535)
      help: use host:port, http://host:port or https://host:port, separated by commas
    invalid_argument (endpoints): the argument endpoints contains ":1", which has no host
      help: use host:port, http://host:port or https://host:port, separated by commas
    "#);
}

#[test]
fn unknown_and_ambiguous_members() {
    let unknown = |suggestion: Option<&str>| NoSuchMember::Unknown {
        wanted: "infra22".to_owned(),
        suggestion: suggestion.map(str::to_owned),
        candidates: "infra1 (1), 2 (unstarted)".to_owned(),
    };
    let candidates = "infra1 (1), infra1 (2)".to_owned();
    let errors: [Error; 5] = [
        unknown(None).into(),
        unknown(Some("infra2")).into(),
        NoSuchMember::Ambiguous { wanted: "infra1".to_owned(), candidates }.into(),
        CallInterrupted.into(),
        Error::internal("two and two are five"),
    ];
    insta::assert_snapshot!(summarize_errors(errors), @r#"
    member_not_found (member): "infra22" 1 2 infra1
      help:
    member_not_found (member): "infra22" 1 2 infra1
      help: infra2
    member_ambiguous (member): "infra1" 1 2 infra1
      help:
    interrupted:
    internal:
      help:
    "#);
}

#[test]
fn invalid_settings() {
    let home = tempfile::tempdir().unwrap();
    let text = home.path().to_string_lossy().into_owned();
    let config = home.path().join(".config/etcdsh/config.toml");
    std::fs::create_dir_all(config.parent().unwrap()).unwrap();
    let none = HashMap::new();
    let bad = |config_toml: &str, flags: &[(&'static str, Value)], env: &HashMap<&str, &str>| {
        std::fs::write(&config, config_toml).unwrap();
        let dirs = CallerDirs::from_env(PathBuf::from("/here"), |name| (name == "HOME").then(|| text.clone()));
        let env = |name: &str| env.get(name).map(|value| (*value).to_owned());
        let flags: Record = flags.iter().cloned().collect();
        resolve_profile(SettingLayers { flags, env: &env, shell: None }, &dirs)
            .and_then(|profile| Ok(profile.check_password()?))
            .unwrap_err()
    };
    let flag = |name, value: &str| [(name, Value::from(value))];
    let errors = [
        bad("", &flag("profile", "dev"), &none),
        bad("[profiles.dev]\n", &flag("profile", "dve"), &none),
        bad("[profiles.dev]\n", &flag("profile", "xyz"), &none),
        bad("profiles = { dev = 3 }\n", &flag("profile", "dev"), &none),
        bad("endpoint = 'a:1'\n", &[], &none),
        bad("endpoints = [\n", &[], &none),
        bad("timeout = 0\n", &[], &none),
        bad("cacert = 5\n", &[], &none),
        bad("", &[], &HashMap::from([("ETCDCTL_DIAL_TIMEOUT", "soon")])),
        bad("", &[], &HashMap::from([("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "yes")])),
        bad("", &flag("cluster_id", "xyz"), &none),
        bad("", &flag("user", ":secret"), &none),
        bad("", &flag("user", "root"), &none),
        bad("", &flag("password", "secret"), &none),
        bad("", &[("password", Value::Int(5))], &none),
        bad("", &[("user", Value::from("root")), ("password_file", Value::from("/none"))], &none),
    ];
    let shown = format_errors(errors).replace(&text, "[home]");
    assert!(!shown.contains("secret"), "{shown}");
    insta::assert_snapshot!(shown, @r#"
    invalid_config (profile): there is no profile named "dev"
      help: there are no profiles yet; `profile init` or `sandbox start` creates one; add others to [home]/.config/etcdsh/config.toml as [profiles.NAME]
    invalid_config (profile): there is no profile named "dve"
      help: the profiles are dev; add others to [home]/.config/etcdsh/config.toml as [profiles.NAME]
    invalid_config (profile): there is no profile named "xyz"
      help: the profiles are dev; add others to [home]/.config/etcdsh/config.toml as [profiles.NAME]
    invalid_config (profile): the profile "dev" should be a record of settings, not an integer
      help: define the profile as a record of settings such as endpoints
    invalid_config: invalid configuration in [home]/.config/etcdsh/config.toml
      because: there is no argument named endpoint
      help: did you mean endpoints?
    invalid_config: [home]/.config/etcdsh/config.toml is not valid TOML: line 1: unclosed array, expected `]`
    invalid_config: invalid configuration in [home]/.config/etcdsh/config.toml
      because: the argument timeout must be greater than 0
      help: use a duration such as "5s"
    invalid_config: invalid configuration in [home]/.config/etcdsh/config.toml
      because: the argument cacert should be a string, not the integer 5
    invalid_config: invalid configuration in the variable ETCDCTL_DIAL_TIMEOUT
      because: the argument connect_timeout should be a duration such as "250ms", "30s" or "5min", not the string "soon"
    invalid_config: invalid configuration in the variable ETCDCTL_INSECURE_SKIP_TLS_VERIFY
      because: the value is "yes", not true or false
      help: set the variable to true or false, or unset it
    invalid_argument (cluster_id): the argument cluster_id should be an ID in hex such as 8e9e05c52164694d, not "xyz"
    invalid_argument (user): the argument user has no name
      help: pass `--user` as NAME or NAME:PASSWORD
    invalid_argument (user): the argument user has no password
      help: pass `--user` as NAME:PASSWORD, pass `--password-file`, or set ETCDCTL_PASSWORD
    invalid_argument (user): the argument user is missing, but a password is given
      help: pass `--user` too
    invalid_argument (password): the argument password should be a string
      help: put the value in quotes
    invalid_config (password_file): cannot read /none
      because: No such file or directory (os error 2)
      help: pass the path of a readable file
    "#);
}

#[test]
fn dry_run_is_refused_as_value_of_another_option() {
    let restart = crate::catalogue::find_entry("rolling-restart").unwrap();
    let read = |name: &'static str, value: Value| {
        etcdsh_base::args::complete_args(&restart.param_list.params, [(name, value)].into_iter().collect(), &|path| {
            path.into()
        })
    };
    for value in [Value::from("--dry-run"), Value::List(vec!["infra1".into(), "--dry_run".into()])] {
        assert!(
            matches!(read("members", value), Err(BadArgument::Invalid { name, .. }) if name.as_deref() == Some("members"))
        );
    }
    assert!(read("members", Value::List(vec!["infra1".into()])).is_ok());
}
