//! A real S3 server on loopback, and a proxy in front of it that counts requests and injects faults.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_lc_rs::{digest, hmac};
use etcdsh_core::file::to_hex;

use crate::certs::{CertAuthority, CertValidity};
use crate::home::{ProgramOutput, TestHome};
use crate::ports::find_free_port;
use crate::programs::find_tool;
use crate::wait::{wait_until, wait_until_within};

pub const ACCESS_KEY: &str = "AKIATESTACCESSKEY";
pub const SECRET_KEY: &str = "test-secret-6f1c0b7e52a94d38";
const REGION: &str = "us-east-1";

/// A running versitygw with the bucket `bucket`. It is stopped on drop.
pub struct S3Server {
    /// The port on 127.0.0.1.
    pub port: u16,
    /// The certificate of its CA, if it serves TLS.
    pub cacert: Option<PathBuf>,
    process: Child,
    home: TestHome,
}

impl S3Server {
    /// Starts a server without TLS.
    pub fn start() -> Self {
        S3Server::start_with(false)
    }

    /// Starts a server with a certificate of a private CA, for `127.0.0.1` and `localhost`.
    pub fn start_with_tls() -> Self {
        S3Server::start_with(true)
    }

    fn start_with(has_tls: bool) -> Self {
        let home = TestHome::new();
        let port = find_free_port();
        let [data, versions, attributes] = ["data", "versions", "attributes"].map(|name| home.path().join(name));
        for directory in [&data.join("bucket"), &versions, &attributes] {
            std::fs::create_dir_all(directory).expect("a directory");
        }
        let mut command = home.command(find_tool("versitygw"));
        command.args(["--access", ACCESS_KEY, "--secret", SECRET_KEY, "--quiet"]);
        command.args(["--port", &format!("127.0.0.1:{port}")]);
        let cacert = has_tls.then(|| {
            let authority = CertAuthority::new(home.path(), "s3", CertValidity::Current);
            let files = authority.issue_server("server", &["127.0.0.1", "localhost"], CertValidity::Current);
            command.arg("--cert").arg(files.cert).arg("--key").arg(files.key);
            authority.write_cacert()
        });
        command.arg("posix").arg("--versioning-dir").arg(versions);
        if rustix::fs::setxattr(&data, "user.test", b"1", rustix::fs::XattrFlags::empty()).is_err() {
            command.arg("--sidecar").arg(attributes);
        }
        let log = home.path().join("log");
        command.arg(data).stdout(Stdio::null()).stderr(std::fs::File::create(&log).expect("a log"));
        let process = command.spawn().expect("versitygw starts");
        let server = S3Server { port, cacert, process, home };
        wait_until("versitygw listens", || {
            let describe = |error| format!("{error}: {}", std::fs::read_to_string(&log).unwrap_or_default());
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(describe)
        });
        server
    }

    pub fn endpoint(&self) -> String {
        format!("{}://127.0.0.1:{}", if self.cacert.is_some() { "https" } else { "http" }, self.port)
    }

    /// Returns the variables with which a program uses this server.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let cacert = self.cacert.iter().map(|path| ("AWS_CA_BUNDLE", path.display().to_string()));
        list_variables(self.endpoint()).into_iter().chain(cacert).collect()
    }

    /// Returns the file or directory in which the server keeps an address such as `s3://bucket/prod/a.db`. Its time is
    /// that of the object.
    pub fn path_of(&self, address: impl AsRef<Path>) -> PathBuf {
        let address = address.as_ref().to_string_lossy();
        self.home.path().join("data").join(address.strip_prefix("s3://").expect("an address"))
    }

    /// Returns the sorted names of the objects directly below an address.
    pub fn list_names(&self, address: &str) -> Vec<String> {
        let files = std::fs::read_dir(self.path_of(address)).into_iter().flatten().flatten();
        let files = files.filter(|file| file.path().is_file());
        let mut names: Vec<_> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Creates a bucket. With object lock, it also keeps versions.
    pub fn create_bucket(&self, name: &str, has_object_lock: bool) {
        let headers = [("x-amz-bucket-object-lock-enabled", "true")];
        self.request("PUT", &format!("/{name}"), if has_object_lock { &headers } else { &[] }, b"");
    }

    pub fn put_object(&self, address: &str, bytes: &[u8]) {
        self.request("PUT", address.trim_start_matches("s3:/"), &[], bytes);
    }

    /// Sets or lifts a legal hold on an object in a bucket with object lock.
    pub fn set_legal_hold(&self, address: &str, is_held: bool) {
        let body = format!("<LegalHold><Status>{}</Status></LegalHold>", if is_held { "ON" } else { "OFF" });
        self.request("PUT", &format!("{}?legal-hold=", address.trim_start_matches("s3:/")), &[], body.as_bytes());
    }

    /// Returns the number of unfinished uploads in a bucket.
    pub fn count_uploads(&self, bucket: &str) -> usize {
        self.request("GET", &format!("/{bucket}?uploads="), &[], b"").matches("<UploadId>").count()
    }

    /// Makes the objects and unfinished uploads below an address older.
    pub fn make_older(&self, address: &str, by: Duration) {
        let bucket = address.trim_start_matches("s3://").split('/').next().unwrap_or_default();
        move_times_back(&self.path_of(format!("s3://{bucket}/.sgwtmp")), by);
        move_times_back(&self.path_of(address), by);
    }

    /// Sends a signed request to a server without TLS, and returns the answer. The target is encoded, and its query is
    /// sorted.
    ///
    /// # Panics
    /// The server refused.
    pub fn request(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> String {
        let host = format!("127.0.0.1:{}", self.port);
        let time = chrono::Utc::now().format("%Y%m%dT%H%M%SZ").to_string();
        let sum = digest::digest(&digest::SHA256, body);
        let hash = to_hex(sum.as_ref());
        let checksum = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, sum);
        let mut headers = headers.to_vec();
        headers.extend([("host", &*host), ("x-amz-content-sha256", &hash), ("x-amz-date", &time)]);
        headers.extend((!body.is_empty()).then_some(("x-amz-checksum-sha256", &*checksum)));
        let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
        let signed = format!("{method} {target} HTTP/1.1\r\n{lines}");
        let authorization = sign_head(&signed, headers.iter().map(|(name, _)| *name).collect());
        let head = format!(
            "{signed}content-length: {}\r\nconnection: close\r\nauthorization: {authorization}\r\n\r\n",
            body.len()
        );
        let answer = send_request(self.port, &head, body).and_then(read_all).expect("the server answers");
        let answer = String::from_utf8_lossy(&answer).into_owned();
        assert!(answer.starts_with("HTTP/1.1 2"), "{method} {target}: {answer}");
        answer
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Returns the authorization of a request, in which these headers are signed.
fn sign_head(head: &str, mut names: Vec<&str>) -> String {
    let header = |name: &str| find_header(head, name).expect("a signed header");
    names.sort_unstable();
    let lines: String = names.iter().map(|name| format!("{name}:{}\n", header(name))).collect();
    let names = names.join(";");

    let words: Vec<_> = head.splitn(3, ' ').collect();
    let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
    let pairs =
        query.split_terminator('&').map(|pair| if pair.contains('=') { pair.to_owned() } else { format!("{pair}=") });
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort();

    let canonical =
        format!("{}\n{path}\n{}\n{lines}\n{names}\n{}", words[0], pairs.join("&"), header("x-amz-content-sha256"));
    let canonical = to_hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let time = header("x-amz-date");
    let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{canonical}");
    let signature = scope.split('/').chain([&*text]).fold(format!("AWS4{SECRET_KEY}").into_bytes(), |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    });
    format!("AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={}", to_hex(&signature))
}

/// The server rejects every session token. So a request that has one, and a valid signature, is signed without it.
fn remove_session_token(head: &str) -> Option<String> {
    const TOKEN: &str = "x-amz-security-token";
    let token = find_header(head, TOKEN)?;
    let authorization = find_header(head, "authorization")?;
    let mut names: Vec<_> = authorization.split_once("SignedHeaders=")?.1.split_once(',')?.0.split(';').collect();
    if sign_head(head, names.clone()) != authorization {
        return None;
    }

    names.retain(|name| *name != TOKEN);
    Some(head.replace(authorization, &sign_head(head, names)).replace(&format!("{TOKEN}: {token}\r\n"), ""))
}

fn list_variables(endpoint: String) -> Vec<(&'static str, String)> {
    let fixed = [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY), ("AWS_REGION", REGION)];
    fixed.map(|(name, value)| (name, value.to_owned())).into_iter().chain([("AWS_ENDPOINT_URL", endpoint)]).collect()
}

fn move_times_back(path: &Path, by: Duration) {
    std::fs::read_dir(path).into_iter().flatten().flatten().for_each(|file| move_times_back(&file.path(), by));
    if let Ok(file) = std::fs::File::open(path) {
        file.metadata().and_then(|meta| file.set_modified(meta.modified()? - by)).expect("a file has a time");
    }
}

/// A fault of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3Fault {
    /// Closes the connection. The server sees nothing.
    CutBefore,
    /// Closes both connections after half of the request.
    CutRequest,
    /// The server does it, and the client gets no answer.
    CutAfter,
    /// The server does it, and the client gets half of the answer.
    CutAnswer,
    /// Waits, and then passes the request on.
    Delay(Duration),
    /// The server gets the request twice, and the client the second answer.
    Double,
    /// Answers with this status, such as 503 or 403. The server sees nothing.
    Refuse(u16),
    /// Answers with this status and body. The server sees nothing.
    Respond(u16, &'static str),
    /// Replaces the first text with the second in the body of the answer.
    EditAnswer(&'static str, &'static str),
    /// The server does it, and the client gets this status.
    RefuseAfter(u16),
    /// Flips a bit in the body of the request.
    FlipRequest,
    /// Flips a bit in the body of the answer.
    FlipAnswer,
    /// Does not respond until the client has gone. The server sees nothing. [`S3Proxy::run_until_held`] kills the
    /// program there.
    HoldBefore,
    /// The same, after the server has done it.
    HoldAfter,
}

/// A request that the proxy has seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Request {
    /// Its number since the rule was set, from 1.
    pub number: usize,
    pub method: String,
    /// The path with the query.
    pub target: String,
    /// The request line and the headers, as they were sent.
    pub head: String,
}

type FaultRule = Box<dyn FnMut(&S3Request) -> Option<S3Fault> + Send>;

#[derive(Default)]
struct S3ProxyState {
    rule: Mutex<Option<FaultRule>>,
    requests: Mutex<Vec<S3Request>>,
    fired: AtomicUsize,
    is_holding: AtomicBool,
    is_stopped: AtomicBool,
    clock_shift: AtomicI64,
    bytes_per_second: AtomicU64,
    /// The time at which the limited link is free again.
    link_free: Mutex<Option<Instant>>,
}

/// A proxy in front of a server without TLS. It stops when it is dropped.
pub struct S3Proxy {
    /// The port on 127.0.0.1.
    pub port: u16,
    state: Arc<S3ProxyState>,
}

impl S3Proxy {
    pub fn start(server: &S3Server) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let proxy = S3Proxy { port: listener.local_addr().expect("a port").port(), state: Arc::default() };
        let state = Arc::clone(&proxy.state);
        let target = server.port;
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !state.is_stopped.load(Ordering::SeqCst)) {
                let state = Arc::clone(&state);
                std::thread::spawn(move || state.serve_request(&client, target));
            }
        });
        proxy
    }

    /// Returns the variables with which a program uses the server through this proxy.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        list_variables(format!("http://127.0.0.1:{}", self.port))
    }

    /// Sets the rule that chooses the fault of each request, and starts counting again.
    pub fn set_rule(&self, rule: impl FnMut(&S3Request) -> Option<S3Fault> + Send + 'static) {
        *self.state.rule.lock().expect("the rule") = Some(Box::new(rule));
        self.state.requests.lock().expect("the requests").clear();
        self.state.fired.store(0, Ordering::SeqCst);
        self.state.is_holding.store(false, Ordering::SeqCst);
    }

    /// Sets one fault, for the request with this number from now on.
    pub fn fail_request(&self, number: usize, fault: S3Fault) {
        self.set_rule(move |request| (request.number == number).then_some(fault));
    }

    /// Removes the rule, and starts counting again.
    pub fn clear(&self) {
        self.set_rule(|_| None);
    }

    /// Returns the requests since the rule was set.
    pub fn requests(&self) -> Vec<S3Request> {
        self.state.requests.lock().expect("the requests").clone()
    }

    /// Returns the number of faults since the rule was set.
    pub fn fired_count(&self) -> usize {
        self.state.fired.load(Ordering::SeqCst)
    }

    /// Moves the time in the `Date` header of all answers.
    pub fn shift_clock(&self, seconds: i64) {
        self.state.clock_shift.store(seconds, Ordering::SeqCst);
    }

    /// Limits the speed of all requests together. 0 is no limit.
    pub fn limit_upload(&self, bytes_per_second: u64) {
        self.state.bytes_per_second.store(bytes_per_second, Ordering::SeqCst);
    }

    /// Runs a program through this proxy, and kills it with SIGKILL when a request is held.
    pub fn run_until_held(&self, command: &mut Command) -> ProgramOutput {
        let [stdout, stderr] = [(); 2].map(|()| tempfile::NamedTempFile::new().expect("a temporary file"));
        let reopen = |file: &tempfile::NamedTempFile| file.reopen().expect("a temporary file");
        command.envs(self.variables()).stdout(reopen(&stdout)).stderr(reopen(&stderr));
        let mut child = command.spawn().expect("the program starts");
        let status = wait_until_within(Duration::from_secs(600), "the program has ended", || {
            if self.state.is_holding.load(Ordering::SeqCst) {
                child.kill().expect("a child can be killed");
            }
            child.try_wait().expect("a child").ok_or_else(|| format!("{:?}", self.requests().last()))
        });
        let read = |file| String::from_utf8_lossy(&std::fs::read(file).expect("a temporary file")).into_owned();
        ProgramOutput { status, stdout: read(stdout.path()), stderr: read(stderr.path()) }
    }
}

impl Drop for S3Proxy {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port));
    }
}

impl S3ProxyState {
    /// Serves one request. Each has its own connection, so that the end of an answer needs no parsing.
    fn serve_request(&self, mut client: &TcpStream, target: u16) -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let head = read_head(&mut reader)?;
        let mut body = vec![0; find_header(&head, "content-length").and_then(|text| text.parse().ok()).unwrap_or(0)];
        reader.read_exact(&mut body)?;
        self.wait_for_link(body.len());
        let fault = self.choose_fault(&head);
        let head = remove_session_token(&head).unwrap_or(head);
        let head = head.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n");
        let complete = |body: &[u8]| send_request(target, &head, body).and_then(read_all).map(drop);
        match fault {
            Some(S3Fault::CutAfter | S3Fault::Double | S3Fault::RefuseAfter(_) | S3Fault::HoldAfter) => {
                complete(&body)?
            }
            Some(S3Fault::CutRequest) => {
                let whole = [head.as_bytes(), &body].concat();
                send_request(target, "", &whole[..whole.len() / 2])?.shutdown(Shutdown::Both)?;
            }
            Some(S3Fault::Delay(time)) => std::thread::sleep(time),
            Some(S3Fault::FlipRequest) => flip_middle(&mut body),
            _ => {}
        }
        match fault {
            Some(S3Fault::CutBefore | S3Fault::CutRequest | S3Fault::CutAfter) => Ok(()),
            Some(S3Fault::Refuse(status) | S3Fault::RefuseAfter(status)) => {
                client.write_all(build_refusal(status, head.starts_with("HEAD")).as_bytes())
            }
            Some(S3Fault::Respond(status, body)) => {
                client.write_all(build_response(status, body, head.starts_with("HEAD")).as_bytes())
            }
            Some(S3Fault::HoldBefore | S3Fault::HoldAfter) => {
                self.is_holding.store(true, Ordering::SeqCst);
                read_all(reader).map(drop)
            }
            _ => self.pass_answer(send_request(target, &head, &body)?, client, fault),
        }
    }

    fn choose_fault(&self, head: &str) -> Option<S3Fault> {
        let mut words = head.split(' ').map(str::to_owned);
        let method = words.next()?;
        let target = words.next()?;
        let request = {
            let mut requests = self.requests.lock().expect("the requests");
            let request = S3Request { number: requests.len() + 1, method, target, head: head.to_owned() };
            requests.push(request.clone());
            request
        };
        let fault = self.rule.lock().expect("the rule").as_mut()?(&request)?;
        self.fired.fetch_add(1, Ordering::SeqCst);
        Some(fault)
    }

    fn wait_for_link(&self, bytes: usize) {
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second.load(Ordering::SeqCst))
        else {
            return;
        };
        let now = Instant::now();
        let mut free = self.link_free.lock().expect("the link");
        // A link has a queue, and goes on sending while this thread waits for a CPU.
        let queued = now - Duration::from_millis(10);
        let end = free.map_or(now, |free| free.max(queued)) + Duration::from_nanos(nanos);
        *free = Some(end);
        drop(free);
        std::thread::sleep(end.saturating_duration_since(now));
    }

    fn pass_answer(&self, server: TcpStream, mut client: &TcpStream, fault: Option<S3Fault>) -> io::Result<()> {
        let mut server = BufReader::new(server);
        let mut head = read_head(&mut server)?;
        if let Some(date) = find_header(&head, "date").map(str::to_owned) {
            let time = chrono::DateTime::parse_from_rfc2822(&date).expect("a date");
            let time = time + chrono::TimeDelta::seconds(self.clock_shift.load(Ordering::SeqCst));
            head = head.replacen(&format!("Date: {date}"), &time.format("Date: %a, %d %b %Y %T GMT").to_string(), 1);
        }
        if !matches!(fault, Some(S3Fault::CutAnswer | S3Fault::FlipAnswer | S3Fault::EditAnswer(..))) {
            client.write_all(head.as_bytes())?;
            return io::copy(&mut server, &mut client).map(drop);
        }
        let mut body = read_all(server)?;
        match fault {
            Some(S3Fault::FlipAnswer) => flip_middle(&mut body),
            Some(S3Fault::EditAnswer(old, new)) => {
                let length = format!("Content-Length: {}", body.len());
                body = String::from_utf8_lossy(&body).replace(old, new).into_bytes();
                head = head.replace(&length, &format!("Content-Length: {}", body.len()));
            }
            _ if body.is_empty() => head.truncate(head.len() / 2),
            _ => body.truncate(body.len() / 2),
        }
        client.write_all(&[head.as_bytes(), &body].concat())
    }
}

fn flip_middle(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(bytes.len() / 2) {
        *byte ^= 1;
    }
}

fn build_refusal(status: u16, is_head: bool) -> String {
    let code = if status == 403 { "AccessDenied" } else { "SlowDown" };
    build_response(status, &format!("<Error><Code>{code}</Code><Message>No</Message></Error>"), is_head)
}

fn build_response(status: u16, body: &str, is_head: bool) -> String {
    let body = if is_head { "" } else { body };
    format!("HTTP/1.1 {status} No\r\nETag: \"0\"\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
}

fn send_request(port: u16, head: &str, body: &[u8]) -> io::Result<TcpStream> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    server.set_nodelay(true)?;
    // A server that refuses may close before it has read the body. Its answer tells why.
    let _ = server.write_all(head.as_bytes()).and_then(|()| server.write_all(body));
    Ok(server)
}

fn read_all(mut stream: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).map(|_| bytes)
}

fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

fn find_header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}
