//! Runs operations that have to fail, and checks every error: it comes in time, nothing panicked, and it contains no
//! password.

use std::fmt::Write;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::LONG_TIMEOUT;
use crate::caller::{TestCaller, json_to_record};
use crate::cluster::value_to_json;
use crate::fake_etcd::AUTH_TOKEN;
use etcdsh_core::error::Error;
use etcdsh_core::profile::Profile;

/// The password in every profile of these tests.
pub const CANARY: &str = "canary-8f3a";

/// The timeouts of calls that should time out. The steps before the one that hangs have to fit into them.
const EXPECTED_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the profile that flags with these endpoints, long timeouts and the password make.
pub fn test_profile(caller: &TestCaller, endpoints: &str, more: &[(&str, &str)]) -> Profile {
    let user = format!("root:{CANARY}");
    let profile = caller.profile(&[&[("endpoints", endpoints), ("user", &user)], more].concat()).expect("a fixture");
    profile.with_timeout(LONG_TIMEOUT).with_connect_timeout(LONG_TIMEOUT)
}

/// Like [`test_profile`], with shorter timeouts if the server is going to hang.
pub fn choose_profile(caller: &TestCaller, endpoints: &str, hangs: bool) -> Profile {
    let connect_timeout = if hangs { EXPECTED_TIMEOUT } else { LONG_TIMEOUT };
    // The error of a connection says more than that of its request, so it has to come first.
    let timeout = connect_timeout + Duration::from_secs(1);
    test_profile(caller, endpoints, &[]).with_timeout(timeout).with_connect_timeout(connect_timeout)
}

/// Runs an operation that has to fail without waiting for a long timeout, and returns its error.
pub fn expect_error(caller: &TestCaller, profile: &Profile, name: &str, args: serde_json::Value) -> Error {
    let panics = count_panics();
    let start = Instant::now();
    let error = match caller.call_for_value(profile, name, json_to_record(args)) {
        Err(error) => error,
        Ok(answer) => panic!("{name} did not fail, and answered {}", value_to_json(&answer)),
    };
    assert!(start.elapsed() < LONG_TIMEOUT, "{name} took {:?}: {error:?}", start.elapsed());
    assert_eq!(count_panics(), panics, "{name} panicked");
    check_no_secrets(&error);
    error
}

/// Runs `snapshot save`, which has to fail and to leave no file, and returns its error.
pub fn expect_snapshot_error(caller: &TestCaller, profile: &Profile) -> Error {
    let directory = tempfile::tempdir_in(caller.home()).expect("a fixture");
    let path = directory.path().join("backup.db");
    let idle = format!("{}ms", profile.limits.for_request().as_millis());
    let args = serde_json::json!({"path": path.to_str().expect("a fixture"), "idle": idle});
    let error = expect_error(caller, profile, "snapshot save", args);
    assert_eq!(file_names(directory.path()), [""; 0], "{error:?}");
    error
}

/// Returns the names of the files in a directory.
pub fn file_names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("a fixture");
    entries.map(|entry| entry.expect("a fixture").file_name().into_string().expect("a fixture")).collect()
}

/// Returns the code and all texts of an error.
pub fn error_text(error: &Error) -> String {
    let mut text = format!("{}: {error}", error.code());
    for cause in error.cause_messages() {
        write!(text, "\n    because: {cause}").expect("a fixture");
    }
    if let Some(help) = error.help() {
        write!(text, "\n    help: {help}").expect("a fixture");
    }
    if let Some(argument) = error.argument_name() {
        write!(text, "\n    argument: {argument}").expect("a fixture");
    }
    if let Some(sent) = error.send_state() {
        write!(text, "\n    sent: {}", sent.as_str()).expect("a fixture");
    }
    text
}

/// Returns the parts of an error that scripts use: its code, the argument it is about, and whether a request was sent.
pub fn error_fields(error: &Error) -> String {
    let argument = error.argument_name().map(|name| format!(", argument {name}")).unwrap_or_default();
    let sent = error.send_state().map(|sent| format!(", sent {}", sent.as_str())).unwrap_or_default();
    format!("{}{argument}{sent}", error.code())
}

/// Returns the value that a text gives for a parameter, however the text writes the parameter's name.
pub fn find_value(text: &str, parameter: &str) -> Option<String> {
    let text = text.replace(&parameter.replace('_', "-"), parameter);
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let value: String =
        text.split_once(parameter)?.1.chars().skip_while(|c| !is_part(*c)).take_while(|c| is_part(*c)).collect();
    (!value.is_empty()).then_some(value)
}

/// Checks that no text of an error contains a secret.
fn check_no_secrets(error: &Error) {
    let report = error.partial_report().map(|report| value_to_json(&report).to_string()).unwrap_or_default();
    let all = [format!("{error} {error:?} {error:#?}"), error.to_single_line(), error_text(error), report].join("\n");
    for secret in [CANARY, AUTH_TOKEN] {
        assert!(!all.contains(secret), "{all}");
    }
}

/// A list of cases with the result of each, for one snapshot.
#[derive(Default)]
pub struct CaseTable {
    rows: String,
    /// The code and the message of each case that has its own message.
    messages: Vec<(String, &'static str, String)>,
}

impl CaseTable {
    pub fn add_text(&mut self, case: &str, seen: &str) {
        self.add_row(&format!("{case}\n  {seen}"));
    }

    /// Adds a case with the fields of its error. The error has to have a remedy, and to name some data, such as a
    /// number or the text of a server. If only the data distinguishes its message from that of an earlier case, the row
    /// ends with `like` and that case. So the snapshot shows which causes the messages tell apart, without their
    /// wording.
    pub fn add_error(&mut self, case: &str, error: &Error, data: &str) {
        let text = error_text(error);
        assert!(text.contains(data), "{case}: {data:?} is not in {text}");
        assert!(error.help().is_some_and(|help| !help.is_empty()), "{case}: there is no remedy: {text}");
        let code = error.code();
        let message = message_without_data(error, data);
        let same = self.messages.iter().find(|(_, known, other)| (*known, other) == (code, &message));
        let like = same.map(|(first, ..)| format!(", like {first}")).unwrap_or_default();
        if like.is_empty() {
            self.messages.push((case.to_owned(), code, message));
        }
        self.add_row(&format!("{case}: {}{like}", error_fields(error)));
    }

    fn add_row(&mut self, row: &str) {
        write!(self.rows, "{}{row}", if self.rows.is_empty() { "" } else { "\n" }).expect("a fixture");
    }
}

impl std::fmt::Display for CaseTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.rows)
    }
}

/// Returns the plain words of a message. Numbers, IDs, paths and URLs have other characters than letters.
fn message_without_data(error: &Error, data: &str) -> String {
    let message = error.to_string().replace(data, "");
    let words = message.split_whitespace().map(|word| word.trim_matches(|c: char| c.is_ascii_punctuation()));
    words.filter(|word| !word.is_empty() && word.chars().all(char::is_alphabetic)).collect::<Vec<_>>().join(" ")
}

/// Counts the panics in core's code and in its threads. Failing tests panic too, and are not counted.
fn count_panics() -> usize {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
            let here = panic.location().is_some_and(|location| location.file().starts_with("core/"));
            if here || std::thread::current().name().is_some_and(|name| name.starts_with("tokio")) {
                COUNT.fetch_add(1, Ordering::SeqCst);
            }
            before(panic);
        }));
    });
    COUNT.load(Ordering::SeqCst)
}
