//! Tests of what procedures need: streams, tables, files, waits and webhooks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use etcdsh_core::spec::Capability;
use etcdsh_core::units::UtcTimestamp;
use etcdsh_core::value::{Record, Value};
use parking_lot::Mutex;
use rstest::rstest;

use super::{catch_script, error_report, script_value, setup, test_interpreter};
use crate::script::capabilities::GrantedCapabilities;
use crate::script::script_io::ScriptIo;
use crate::script::session::SessionSetup;
use crate::script::webhook::WebhookUrl;

/// Runs a script in a directory. Returns its value or its report, and its lines on standard error.
fn run_in(directory: &Path, capabilities: GrantedCapabilities, args: &[&str], script: &str) -> (String, Vec<String>) {
    let notes = Arc::new(Mutex::new(Vec::new()));
    let written = Arc::clone(&notes);
    let setup = SessionSetup {
        dirs: etcdsh_core::caller_dirs::CallerDirs::from_env(directory.to_owned(), |_| None),
        args: args.iter().map(|word| (*word).to_owned()).collect(),
        debug: Box::new(move |text| {
            written.lock().push(text.to_owned());
            Ok(())
        }),
        ..setup(capabilities, Arc::default())
    };
    let interpreter = test_interpreter(setup, |_| {});
    let result = match interpreter.run("test", script) {
        Ok(value) => format!("{value:?}"),
        Err(failure) => serde_json::to_string(&interpreter.describe_failure(failure).unwrap().json_fields()).unwrap(),
    };
    (result, notes.lock().clone())
}

fn read_only() -> GrantedCapabilities {
    GrantedCapabilities::read_only_and(&[])
}

#[rstest]
#[case("etcd.test_count(25).len()", "25")]
#[case("etcd.test_count(25).filter(|row| row.number % 2 == 0).len", "13")]
#[case(
    "let k = 10; etcd.test_count(25).map(|row| row.number * k).filter(|n| n > 200).to_array()",
    "[210, 220, 230, 240]"
)]
#[case(
    "fn twice(n) { n * 2 } let sum = 0; for n in etcd.test_count(4).map(|row| twice(row.number)) { sum += n; } sum",
    "12"
)]
#[case("let calls = 0; etcd.test_count(100).filter(|row| { calls += 1; row.number > 2 }).first(); calls", "4")]
#[case("[etcd.test_count(0).first(), [].first(), [7].first()]", "[(), (), 7]")]
#[case(
    "let rows = etcd.test_count(2); [rows.is_empty(), rows.len(), etcd.test_count(0).is_empty()]",
    "[false, 2, true]"
)]
#[case("let rows = etcd.test_count(4); rows.map(|row| row.number + rows.first().number).to_array()", "[1, 5]")]
#[case(r#"etcd.test_count(3).select(["number"]).sort_by("-number").map(|row| row.number)"#, "[2, 1, 0]")]
#[case(
    r#"let rows = [#{ a: () }, #{ a: 10 }, #{ a: 9.5 }]; rows.sort_by("a"); rows.map(|row| row.a)"#,
    "[9.5, 10, ()]"
)]
#[case(
    r#"const ROWS = [#{ a: () }, #{ a: "x" }, #{ a: "y" }]; ROWS.sort_by("-a").map(|row| row.a).join("+")"#,
    r#""y+x+""#
)]
#[case("let all = [1, 3, 2]; all.sort_by(|a, b| b - a); all", "[3, 2, 1]")]
#[case(
    r#"table([etcd.test_kinds()], ["span", "key", "size", "none"]).split().join(" ").to_lower()"#,
    r#""span key size none 1.5 s /a 2.0 kb""#
)]
#[case(r#"[table([]), #{ a: 1, b: 2 }.select("b")]"#, r#"["", #{"b": 2}]"#)]
fn streams_and_rows_have_functions(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(script), expected);
}

#[rstest]
#[case("let rows = etcd.test_count(3); rows.len(); rows.first()", "stream_taken")]
#[case("etcd.test_count(50, #{ fail_after: 20 }).map(|row| 1).len()", "the stream broke")]
#[case("etcd.test_count(3).filter(|row| row.number).len()", "return true or false")]
#[case("for row in etcd.test_count(3).map(|row| row.numbr) { print(row); }", "no field named numbr")]
#[case(r#"etcd.test_count(3).select(["numbr"]).first()"#, "did you mean number?")]
#[case(r#"[#{ name: 1 }].sort_by("nmae")"#, "did you mean name?")]
#[case(r#"wait_until(|| false, "20ms", #{ interval: "5ms" })"#, "wait_timeout")]
#[case(r#"wait_until(|| etcd.test_fails(), #{ timeout: "5ms" })"#, "the last attempt failed: the stream broke")]
#[case(r#"wait_until(|| throw "mine")"#, "error: mine")]
#[case("wait_until(|| 1)", "return true or false")]
#[case(r#"write_file("a", "b")"#, "--allow files")]
#[case(r#"read_file("missing")"#, "file_exists")]
#[case(r#"read_file("/")"#, "the path is a directory")]
fn failures_are_explained(#[case] script: &str, #[case] problem: &str) {
    let shown = error_report(script);
    assert!(shown.contains(problem), "{shown}");
}

#[test]
fn source_line_of_a_webhook_hides_its_strings() {
    let shown = error_report(r#"let a = "ab"; let url = "http://127.0.0.1:1/secret"; webhook(url + "/secret", a)"#);
    assert!(
        shown.contains(r#"let a = "ab"; let url = "http://******************"; webhook(url + "*******", a)"#),
        "{shown}"
    );
}

#[test]
fn files_are_read_and_written() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let mode = |name: &str| path(name).metadata().unwrap().permissions().mode() & 0o777;
    std::fs::write(path("old"), b"\xff\xfea\0\r\0\n\0").unwrap();
    std::fs::set_permissions(path("old"), PermissionsExt::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink("old", path("link")).unwrap();
    std::fs::File::create(path("large")).unwrap().set_len((64 << 20) + 1).unwrap();
    let run = |script: &str| {
        run_in(directory.path(), GrantedCapabilities::read_only_and(&[Capability::Files]), &[], script).0
    };
    let script = r#"write_file("link", read_file("link") + "b"); write_file("new", "1"); write_file("new", "2", #{ append: true });
        write_file("open", blob(1, 65), #{ mode: "644" });
        [read_file("old"), read_file("new"), read_file("open"), file_exists("new"), file_exists("new/none")]"#;
    assert_eq!(run(script), r#"["a\nb", "12", "A", true, false]"#);
    assert_eq!((mode("old"), mode("new"), mode("open"), path("link").is_symlink()), (0o640, 0o600, 0o644, true));
    assert!(run(r#"read_file("large")"#).contains("larger than 64 MiB"));
    assert_eq!(run(&catch_script(r#"write_file("none/a", "")"#, "error.code")), r#""unwritable""#);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 5);
}

#[rstest]
#[case("options(#{ dry_run: false });", "--dry-run")]
#[case("options(#{ dry_run: true });", "--dry-run=true")]
#[case("", "--dry_run")]
fn dry_run_has_no_effects_and_needs_no_capabilities(#[case] head: &str, #[case] flag: &str) {
    let directory = tempfile::tempdir().unwrap();
    let script = format!(
        r#"{head} write_file("a", "b"); run(["touch", "a"]);
        let code = (); try {{ webhook("http://127.0.0.1:1/secret", "c").status }} catch (error) {{ code = error.code }}
        [code, wait_until(|| false)]"#
    );
    let (value, notes) = run_in(directory.path(), read_only(), &[flag], &script);
    assert_eq!((value.as_str(), notes.len()), (r#"["missing_dry_run", false]"#, 4));
    assert!(notes.iter().all(|note| note.starts_with("dry run: would") && !note.contains("secret")), "{notes:?}");
    assert!(!directory.path().join("a").exists());
    let (refused, _) = run_in(
        directory.path(),
        read_only(),
        &["--dry-run=false"],
        r#"options(#{ dry_run: false }); write_file("a", "b")"#,
    );
    assert!(refused.contains("not_allowed"), "{refused}");
}

/// A clock that advances only on sleep, and a fixed result for every call.
struct FakeIo(AtomicI64);

impl ScriptIo for FakeIo {
    fn now(&self) -> UtcTimestamp {
        UtcTimestamp(self.0.load(Ordering::Relaxed))
    }

    fn skip_time(&self, span: Duration) -> bool {
        self.0.fetch_add(span.as_nanos().try_into().unwrap(), Ordering::Relaxed);
        true
    }

    fn intercept_call(&self, function: &'static str, _: &Record) -> Option<etcdsh_core::Result<Value>> {
        Some(Ok(Value::from(function)))
    }
}

#[test]
fn io_can_be_replaced() {
    let interpreter = test_interpreter(setup(GrantedCapabilities::all(), Arc::default()), |_| {});
    interpreter.session.replace_io(Arc::new(FakeIo(AtomicI64::new(0))));
    let script = r#"sleep("1970-01-02" - now()); wait_until(|| now() >= "1970-01-02T00:03:00Z");
        [now(), run(["a"], #{ check: false }), read_file("a"), file_exists("a"), write_file("a", "b"), webhook("http://127.0.0.1:1", 1), ask("a"), confirm("a")].join(" ")"#;
    let expected = "1970-01-02T00:03:00Z run read_file file_exists write_file webhook ask confirm";
    assert_eq!(interpreter.run("test", script).unwrap().to_string(), expected);
}

/// Starts a server for one request. Returns its address, and a thread that returns the request when the client has
/// left.
fn serve_once(answer: String) -> (String, std::thread::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let mut client = BufReader::new(listener.accept().unwrap().0);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") && client.read_line(&mut request).unwrap() > 0 {}
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let length = length.parse().unwrap();
        client.by_ref().take(length).read_to_string(&mut request).unwrap();
        // The client may leave before the end of a long response.
        let _ = client.get_mut().write_all(answer.as_bytes()).and_then(|()| client.read_to_string(&mut request));
        request
    });
    (origin, server)
}

fn send_to(origin: &str, call: &str) -> String {
    let capabilities = read_only().with_webhooks(vec![WebhookUrl::parse_capability(origin).unwrap()]);
    run_in(Path::new("/"), capabilities, &[], &format!(r#"let url = "{origin}/secret?a=secret\n"; {call}"#)).0
}

#[test]
fn webhook_is_sent_as_json() {
    let (origin, server) = serve_once(format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(2 << 20)));
    let call = r#"let answer = webhook(url, #{ text: "a\"\n", n: [1] }, #{ headers: #{ Authorization: "Bearer b" }, timeout: "10min" }); [answer.status, answer.body.len]"#;
    assert_eq!(send_to(&origin, call), "[200, 1048576]");
    let request = server.join().unwrap();
    assert!(
        request.starts_with("POST /secret?a=secret HTTP/1.1\r\n") && request.ends_with(r#"{"n":[1],"text":"a\"\n"}"#),
        "{request}"
    );
    assert!(
        request.contains("content-type: application/json\r\n") && request.contains("authorization: Bearer b\r\n"),
        "{request}"
    );
}

#[rstest]
#[case("#{}", "user-agent: etcdsh/")]
#[case(r#"#{ "User-Agent": "mine" }"#, "user-agent: mine\r\n")]
fn webhook_has_one_user_agent(#[case] headers: &str, #[case] expected: &str) {
    let (origin, server) = serve_once("HTTP/1.1 204 No Content\r\n\r\n".to_owned());
    assert_eq!(send_to(&origin, &format!("webhook(url, 1, #{{ headers: {headers} }}).status")), "204");

    let request = server.join().unwrap();
    assert!(request.contains(expected) && request.matches("user-agent").count() == 1, "{request}");
}

#[rstest]
#[case("HTTP/1.1 307 Moved\r\nlocation: /secret2\r\ncontent-length: 0\r\n\r\n", "10min", "redirects are not followed")]
#[case("HTTP/1.1 503 Busy\r\ncontent-length: 7\r\n\r\n/secret", "10min", r#""retryable":true"#)]
#[case("no HTTP\r\n\r\n", "10min", r#""sent":"maybe""#)]
#[case("", "5s", "time limit")]
fn failed_webhook_hides_its_path(#[case] answer: &str, #[case] timeout: &str, #[case] problem: &str) {
    let (origin, server) = serve_once(answer.to_owned());
    let report = send_to(&origin, &format!(r#"webhook(url, "text", #{{ timeout: "{timeout}" }})"#));
    assert!(report.contains("webhook_failed") && report.contains(problem) && !report.contains("secret"), "{report}");
    assert_eq!(server.join().unwrap().matches("POST").count(), 1);
}

#[rstest]
#[case(r#"webhook("http://127.0.0.1:2/secret", 1)"#, "--allow webhook=http://127.0.0.1:2")]
#[case(r#"webhook("http://me:secret@127.0.0.1:1/", 1)"#, "Authorization")]
#[case(r#"webhook("127.0.0.1:1/secret", 1)"#, "invalid_argument")]
#[case(r#"webhook(url, 1, #{ headers: #{ a: "secret\r\nb: c" } })"#, "cannot be sent")]
#[case(r#"webhook(url, 1, #{ headers: #{ Host: "secret" } })"#, "cannot be sent")]
#[case("webhook(url, blob(2_000_000))", "larger than 1 MiB")]
fn invalid_webhook_is_not_sent(#[case] call: &str, #[case] problem: &str) {
    let report = send_to("http://127.0.0.1:1", call);
    assert!(report.contains(problem) && !report.contains("secret"), "{report}");
}

#[rstest]
#[case("a.example", "https://A.example:443/x?y", true)]
#[case("a.example", "http://a.example/x", false)]
#[case("a.example", "https://a.example:8443/x", false)]
#[case("a.example", "https://a.example.org/x", false)]
#[case("https://a.example/x/", "https://a.example/x/y", true)]
#[case("https://a.example/x", "https://a.example/x?y", true)]
#[case("https://a.example/x", "https://a.example/xy", false)]
#[case("https://a.example/x", "https://a.example/x/%2E./y", false)]
#[case("http://[::1]:81", "http://[::1]:81", true)]
fn allowed_url_covers_urls_below_it(#[case] grant: &str, #[case] url: &str, #[case] expected: bool) {
    assert_eq!(WebhookUrl::parse_capability(grant).unwrap().covers(&WebhookUrl::parse(url).unwrap()), expected);
}
