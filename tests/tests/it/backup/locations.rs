//! The operations of a backup location, on a directory and on a real S3 server. The proxy imitates other services.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use etcdsh_core::error::{Error, Result};
use etcdsh_core::location::{Location, RequestHook, StoredFile};
use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Request, S3Server};
use etcdsh_tests::{TestHome, shared_runner};

const PROD: &str = "s3://bucket/prod";
const NOT_IMPLEMENTED: S3Fault = S3Fault::Respond(501, "<Error><Code>NotImplemented</Code></Error>");
/// Enough for three parts.
const LARGE: usize = 11 << 20;

struct LocationSetup {
    server: S3Server,
    proxy: S3Proxy,
    home: TestHome,
}

impl LocationSetup {
    fn start() -> Self {
        let server = S3Server::start();
        LocationSetup { proxy: S3Proxy::start(&server), server, home: TestHome::new() }
    }

    fn open(&self, address: impl AsRef<Path>) -> Location {
        let variables = self.proxy.variables();
        let read = move |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone());
        Location::open(address.as_ref(), None, &self.home.caller_dirs().with_variables(read)).unwrap()
    }

    /// Writes files without requests, in the server's own directory. They have no ETag, so conditional writes replace
    /// them.
    fn add_files(&self, address: &str, names: &[impl AsRef<str>]) {
        for name in names {
            let path = self.server.path_of(address).join(name.as_ref());
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
        }
    }

    fn fail_if(&self, fault: S3Fault, matches: impl Fn(&S3Request) -> bool + Send + 'static) {
        self.proxy.set_rule(move |request| matches(request).then_some(fault));
    }

    fn list_methods(&self) -> Vec<String> {
        self.proxy.requests().into_iter().map(|request| request.method).collect()
    }
}

fn run<T>(work: impl Future<Output = T>) -> T {
    shared_runner().block_on(work)
}

fn to_names(files: Vec<StoredFile>) -> Vec<String> {
    files.into_iter().map(|file| file.name).collect()
}

fn number_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:04}")).collect()
}

fn upload(location: &Location, name: &str, size: usize) -> Result<u64> {
    run(async {
        let mut upload = location.start_upload(name).await?;
        upload.write(&vec![7; size]).await?;
        upload.finish().await
    })
}

fn is_conditional(request: &S3Request) -> bool {
    request.head.contains("if-none-match: *")
}

#[test]
fn listing_after_a_name_takes_one_request() {
    let setup = LocationSetup::start();
    let address = "s3://bucket/a b+c&ü";
    let names = number_names(1_200);
    setup.add_files(address, &names);
    setup.add_files(address, &["0000-directory/file"]);
    let bucket = setup.open(address);
    for location in [&bucket, &setup.open(setup.server.path_of(address))] {
        let list = |after, limit| to_names(run(location.list_after(after, limit)).unwrap());
        assert_eq!(list(None, usize::MAX), names);
        assert_eq!(list(None, 2), names[..2]);
        assert_eq!(list(Some("0001"), 1_100), names[2..1_102]);
        assert_eq!(run(location.list()).unwrap().directories, ["0000-directory"]);
        setup.proxy.clear();
        assert_eq!(list(Some("0099"), 1_000), names[100..1_100]);
        assert_eq!(list(Some("1197x"), 5), names[1_198..]);
        assert!(list(Some("1199"), 1).is_empty() && list(None, 0).is_empty());
        assert_eq!(setup.proxy.requests().len(), if location.is_remote() { 3 } else { 0 });
    }
    run(bucket.replace("z", "new")).unwrap();
    let listed = run(bucket.list_after(Some("y"), 1)).unwrap().remove(0);
    assert_eq!(listed.version, run(bucket.find("z")).unwrap().unwrap().version);
}

#[test]
fn foreign_keys_affect_no_other_object() {
    let setup = LocationSetup::start();
    setup.add_files(PROD, &["\u{1}first", "a", "b\r", "c's <&>", "odd", "z"]);
    let location = setup.open(PROD);
    assert_eq!(to_names(run(location.list()).unwrap().files), ["a", "c's <&>", "odd", "z"]);
    assert_eq!(to_names(run(location.list_after(None, 1)).unwrap()), ["a"]);
    assert_eq!(to_names(run(location.list_after(Some("a"), 1)).unwrap()), ["c's <&>"]);
    for key in ["prod//old.db", "prod/..", "prod/../x", "prod/", "prod/&#x1;", "prod/\u{0}<&", "other/x"] {
        setup.fail_if(S3Fault::EditAnswer("prod/odd", key), |_| true);
        assert_eq!(to_names(run(location.list()).unwrap().files), ["a", "c's <&>", "z"], "{key:?}");
    }
    let directory = setup.server.path_of(PROD);
    std::os::unix::fs::symlink("loop", directory.join("loop")).unwrap();
    assert_eq!(run(setup.open(directory).list()).unwrap().files.len(), 6);
}

#[test]
fn malformed_listing_is_an_error_and_not_an_empty_location() {
    let setup = LocationSetup::start();
    setup.add_files(PROD, &["a"]);
    for fault in [
        S3Fault::Respond(200, "<html>Log in</html>"),
        S3Fault::EditAnswer("<Contents>", "<Bontents>"),
        S3Fault::EditAnswer("<Size>", "<Size>x"),
        S3Fault::EditAnswer("<IsTruncated>false", "<IsTruncated>true"),
    ] {
        setup.fail_if(fault, |_| true);
        assert_eq!(run(setup.open(PROD).list()).unwrap_err().code(), "store_failed", "{fault:?}");
    }
}

#[test]
fn archived_object_is_marked_and_has_its_own_error() {
    let setup = LocationSetup::start();
    setup.server.put_object("s3://bucket/prod/a", b"x");
    let location = setup.open(PROD);
    for (class, is_archived) in [("GLACIER", true), ("DEEP_ARCHIVE", true), ("GLACIER_IR", false)] {
        setup.fail_if(S3Fault::EditAnswer("STANDARD", class), |_| true);
        assert_eq!(run(location.list()).unwrap().files[0].is_archived, is_archived);
    }
    let fault = S3Fault::Respond(403, "<Error><Code>InvalidObjectState</Code></Error>");
    setup.fail_if(fault, |request| request.method == "GET");
    let downloaded = run(location.download("a", &mut tempfile::tempfile().unwrap(), &|_| ()));
    for error in [run(location.read("a", 9)).unwrap_err(), downloaded.unwrap_err()] {
        assert_eq!((error.code(), error.is_retryable()), ("object_archived", false));
        assert!(error.help().unwrap().contains("cold storage"));
    }
    assert!(!run(location.create("a", "y")).unwrap());
}

#[test]
fn objects_are_deleted_in_bulk_or_else_one_at_a_time() {
    let setup = LocationSetup::start();
    let location = setup.open(PROD);
    let names = number_names(1_005);
    setup.add_files(PROD, &names[2..]);
    setup.add_files(PROD, &["kept"]);
    run(location.delete_all(&names)).unwrap();
    assert_eq!(setup.list_methods(), ["HEAD", "POST", "POST"]);
    assert_eq!(setup.server.list_names(PROD), ["kept"]);

    // An error for one key is not lost.
    let partial = "<DeleteResult><Error><Key>prod/0001</Key><Code>AccessDenied</Code><Message>No</Message></Error></DeleteResult>";
    setup.proxy.set_rule(move |request| match &*request.method {
        "POST" => Some(S3Fault::Respond(200, partial)),
        "DELETE" => Some(S3Fault::Refuse(403)),
        _ => None,
    });
    let error = run(location.delete_all(&names[..3])).unwrap_err();
    assert!(error.code() == "store_denied" && error.to_string().contains("prod/0001"), "{error:?}");

    setup.fail_if(NOT_IMPLEMENTED, |request| request.method == "POST");
    for _ in 0..2 {
        setup.add_files(PROD, &names[1..3]);
        run(location.delete_all(&names[..3])).unwrap();
        assert_eq!(setup.server.list_names(PROD), ["kept"]);
    }
    assert_eq!(setup.proxy.fired_count(), 1);
}

#[test]
fn locked_object_stops_a_deletion_and_deleted_versions_are_counted() {
    let setup = LocationSetup::start();
    setup.server.create_bucket("locked", true);
    let location = setup.open("s3://locked/prod");
    let names = number_names(3);
    for name in &names {
        assert!(run(location.create(name, "x")).unwrap());
    }
    setup.server.set_legal_hold("s3://locked/prod/0002", true);
    assert_eq!(run(location.delete_all(&names)).unwrap_err().code(), "object_locked");
    assert_eq!(to_names(run(location.list()).unwrap().files), names);
    assert!(run(location.has_conditional_create()).unwrap());
    assert_eq!(run(location.count_deleted_versions()).unwrap(), 0);
    run(location.delete_all(&names[..2])).unwrap();
    setup.proxy.clear();
    assert_eq!((run(location.count_deleted_versions()).unwrap(), setup.proxy.requests().len()), (2, 1));
    for fault in [S3Fault::Refuse(403), NOT_IMPLEMENTED] {
        setup.fail_if(fault, |_| true);
        assert_eq!(run(location.count_deleted_versions()).unwrap(), 0);
    }
}

#[test]
fn retention_rule_of_a_bucket_counts_as_a_lock() {
    let setup = LocationSetup::start();
    setup.add_files(PROD, &["a", "b"]);
    let location = setup.open(PROD);
    for fault in [
        S3Fault::Respond(403, "<Error><Code>RetentionPolicyNotMet</Code></Error>"),
        S3Fault::Respond(409, "<Error><Code>ObjectLockedByBucketPolicy</Code></Error>"),
    ] {
        setup.fail_if(fault, |request| !["GET", "HEAD"].contains(&&*request.method));
        let both = ["a", "b"].map(str::to_owned);
        for result in [run(location.delete("a")), run(location.replace("a", "y")), run(location.delete_all(&both))] {
            assert_eq!(result.unwrap_err().code(), "object_locked");
        }
        assert!(!run(location.create("a", "y")).unwrap());
        assert_eq!(setup.proxy.fired_count(), 5);
    }
}

#[test]
fn conditional_create_is_probed_once_and_takes_one_request() {
    let setup = LocationSetup::start();
    let location = setup.open(PROD);
    assert!(run(location.create("a", "one")).unwrap());
    run(location.replace("a", "two")).unwrap();
    assert_eq!(setup.list_methods(), ["PUT", "PUT"]);
    assert!(run(location.has_conditional_create()).unwrap());
    assert_eq!(setup.server.list_names(PROD), ["a"]);
    setup.proxy.clear();
    assert!(run(location.join("below").has_conditional_create()).unwrap() && setup.proxy.requests().is_empty());
    assert!(!run(location.create("a", "three")).unwrap());

    setup.fail_if(S3Fault::Refuse(403), |request| request.method == "DELETE");
    assert!(run(setup.open(PROD).has_conditional_create()).unwrap());
    setup.proxy.fail_request(1, S3Fault::CutAfter);
    assert!(run(setup.open(PROD).has_conditional_create()).unwrap());
}

#[test]
fn create_looks_the_name_up_if_the_server_rejects_or_ignores_the_condition() {
    let setup = LocationSetup::start();
    let rejecting = setup.open(PROD);
    setup.fail_if(NOT_IMPLEMENTED, is_conditional);
    assert!(run(rejecting.create("a", "one")).unwrap() && !run(rejecting.create("a", "two")).unwrap());
    assert!(!run(rejecting.has_conditional_create()).unwrap());
    assert_eq!(setup.proxy.fired_count(), 1);
    assert!(!run(setup.open(PROD).has_conditional_create()).unwrap());
    assert_eq!(setup.server.list_names(PROD), ["a"]);

    let ignoring = setup.open(PROD);
    setup.fail_if(S3Fault::Respond(200, ""), is_conditional);
    assert!(!run(ignoring.has_conditional_create()).unwrap());
    assert!(!run(ignoring.create("a", "two")).unwrap() && run(ignoring.create("b", "two")).unwrap());
    assert_eq!(setup.server.list_names(PROD), ["a", "b"]);
}

#[test]
fn only_one_of_concurrent_writers_creates_a_file() {
    let home = TestHome::new();
    let location = Location::open(&home.path().join("backups"), None, &home.caller_dirs()).unwrap();
    assert!(run(location.has_conditional_create()).unwrap());
    for name in number_names(10) {
        let location = &location;
        let name = &name;
        let created = std::thread::scope(|scope| {
            let writers = [0, 1, 2, 3].map(|byte| scope.spawn(move || run(location.create(name, [byte])).unwrap()));
            writers.map(|writer| writer.join().unwrap())
        });
        let winner = run(location.read(name, 1)).unwrap().unwrap()[0];
        assert_eq!(created, [0, 1, 2, 3].map(|byte| byte == winner));
    }
    assert_eq!(to_names(run(location.list()).unwrap().files), number_names(10));
}

#[test]
fn checksum_header_is_given_up_after_one_501() {
    let setup = LocationSetup::start();
    let has_checksum = |request: &S3Request| request.head.contains("x-amz-checksum-sha256:");
    let location = setup.open(PROD);
    setup.fail_if(NOT_IMPLEMENTED, move |request| request.target.contains("partNumber") && has_checksum(request));
    for name in ["a", "b"] {
        assert_eq!(upload(&location, name, LARGE).unwrap(), LARGE as u64);
    }
    assert_eq!((setup.proxy.fired_count(), setup.server.count_uploads("bucket")), (1, 0));
    assert!(std::fs::read(setup.server.path_of(PROD).join("a")).unwrap() == vec![7; LARGE]);

    // The first 501 could also be about the condition.
    setup.fail_if(NOT_IMPLEMENTED, has_checksum);
    assert!(run(location.create("c", "x")).unwrap() && run(location.has_conditional_create()).unwrap());
    upload(&location, "d", 9).unwrap();
    assert_eq!(setup.proxy.fired_count(), 2);

    setup.fail_if(NOT_IMPLEMENTED, |_| true);
    let error = run(location.list()).unwrap_err();
    assert_eq!((error.code(), error.is_retryable(), setup.proxy.fired_count()), ("store_failed", false, 1));
}

#[test]
fn upload_with_a_customer_key_needs_no_key_for_its_completion() {
    let setup = LocationSetup::start();
    setup.home.write_file("key", &"k".repeat(32));
    let config = format!("[stores.\"s3://bucket\"]\nsse_customer_key_file = {:?}", setup.home.path().join("key"));
    setup.home.write_file(setup.home.caller_dirs().config_file().to_str().unwrap(), &config);
    // This server has no SSE-C, so only the requests tell.
    let uploaded = upload(&setup.open(PROD), "a", LARGE);
    let requests = setup.proxy.requests();
    assert!(requests[0].head.contains("encryption-customer-key:"), "{requests:?} {uploaded:?}");
    assert!(requests.iter().all(|request| !request.head.contains("x-amz-checksum")), "{requests:?}");
}

#[test]
fn expected_size_chooses_the_size_of_parts() {
    let setup = LocationSetup::start();
    run(async {
        let mut upload = setup.open(PROD).start_upload("a").await.unwrap();
        upload.set_expected_size(60 << 30);
        upload.write(&vec![7; LARGE]).await.unwrap();
        assert_eq!(upload.finish().await.unwrap(), LARGE as u64);
    });
    let parts: Vec<_> = setup.proxy.requests().into_iter().filter(|it| it.target.contains("partNumber")).collect();
    assert!(parts.len() == 2 && parts[0].head.contains(&format!("content-length: {}", 8 << 20)), "{parts:?}");
}

#[test]
fn temporary_errors_are_retried() {
    let setup = LocationSetup::start();
    let location = setup.open(PROD);
    setup.proxy.fail_request(3, S3Fault::Respond(400, "<Error><Code>RequestTimeout</Code></Error>"));
    upload(&location, "a", LARGE).unwrap();
    assert_eq!(setup.proxy.fired_count(), 1);
    setup.proxy.fail_request(1, S3Fault::Respond(409, "<Error><Code>ConditionalRequestConflict</Code></Error>"));
    assert!(run(location.create("b", "content")).unwrap());
}

#[test]
fn every_request_survives_a_network_fault() {
    use S3Fault::{CutAfter, CutAnswer, CutBefore, CutRequest, Double, RefuseAfter};
    let check = |fault: S3Fault| {
        let setup = LocationSetup::start();
        let location = setup.open(PROD);
        let mut is_retry = false;
        setup.proxy.set_rule(move |_| {
            let is_hit = !is_retry;
            is_retry = is_hit;
            is_hit.then_some(fault)
        });
        assert!(run(location.create("a", "content")).unwrap() && run(location.has_conditional_create()).unwrap());
        assert_eq!(upload(&location, "b", 6 << 20).unwrap(), 6 << 20);
        assert_eq!(run(location.read("a", 9)).unwrap().unwrap(), b"content");
        let mut copy = tempfile::tempfile().unwrap();
        run(location.download("b", &mut copy, &|_| ())).unwrap();
        assert_eq!(copy.metadata().unwrap().len(), 6 << 20);
        let names = to_names(run(location.list()).unwrap().files);
        assert_eq!(names, ["a", "b"], "{fault:?}");
        run(location.delete_all(&names)).unwrap();
        assert!(setup.server.list_names(PROD).is_empty(), "{fault:?}");
    };
    std::thread::scope(|scope| {
        for fault in [CutBefore, CutRequest, CutAfter, CutAnswer, Double, RefuseAfter(503)] {
            scope.spawn(move || check(fault));
        }
    });
}

#[test]
fn retries_end_after_a_time_and_not_after_a_count() {
    let setup = LocationSetup::start();
    let location = setup.open(PROD);
    let start = Instant::now();
    setup.fail_if(S3Fault::Refuse(503), |_| true);
    let error = run(location.replace("a", "x")).unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), ("store_unreachable", true));
    assert!(start.elapsed() >= Duration::from_secs(20) && setup.proxy.fired_count() < 16);
}

#[test]
fn denied_request_names_its_permission() {
    let setup = LocationSetup::start();
    let location = setup.open(PROD);
    let check = |error: Error, permission: &str| {
        assert!(error.code() == "store_denied" && error.help().unwrap().contains(permission), "{error:?}");
    };
    setup.fail_if(S3Fault::Refuse(403), |request| request.method != "PUT");
    check(upload(&location, "a", 9).unwrap_err(), "s3:GetObject");
    check(run(location.list()).unwrap_err(), "s3:ListBucket");
    check(run(location.clear_stale_uploads(&|_| true)).unwrap_err(), "s3:ListBucketMultipartUploads");
    setup.fail_if(S3Fault::Refuse(403), |request| request.method != "HEAD");
    check(run(location.delete("a")).unwrap_err(), "s3:DeleteObject");
    check(run(location.create("b", "x")).unwrap_err(), "s3:PutObject");
    let body = "<Error><Code>AccessDenied</Code><Message>&#39;ann&#39; may not use kms:Decrypt</Message></Error>";
    setup.fail_if(S3Fault::Respond(403, body), |_| true);
    let error = run(location.read("a", 9)).unwrap_err();
    assert!(error.to_single_line().contains("'ann'"), "{error:?}");
    check(error, "kms:Decrypt");
}

#[test]
fn request_hook_sees_and_refuses_requests() {
    let home = TestHome::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let hook: RequestHook = Arc::new(move |kind, path| {
        log.lock().unwrap().push(format!("{kind} {}", path.file_name().unwrap().display()));
        let result = if path.ends_with("refused") { Err(Error::internal("refused")) } else { Ok(()) };
        Box::pin(async { result })
    });
    let top = Location::open(home.path(), None, &home.caller_dirs()).unwrap().with_request_hook(hook);
    let location = top.join("in").join("below").parent().unwrap();
    run(location.create("a", "x")).unwrap();
    upload(&location, "b", 1).unwrap();
    upload(&location, "refused", 1).unwrap_err();
    run(location.find("a")).unwrap();
    run(location.read("a", 1)).unwrap();
    run(location.delete_all(&["a", "refused", "b"].map(str::to_owned))).unwrap_err();
    assert_eq!(to_names(run(location.list()).unwrap().files), ["b"]);
    let expected = "write a, write b, write refused, find a, read a, delete a, delete refused, list in";
    assert_eq!(seen.lock().unwrap().join(", "), expected);
}
