//! Tells who has written a line. Kubernetes distributions mix their own lines, those of etcd's client library, and
//! sometimes those of etcd.

use crate::logs::line::{LogLevel, LogLine};
use crate::logs::phrases::Phrases;
use crate::logs::signatures::matches_any;

/// The directories in the field `caller` of a server's lines.
const SERVER_PACKAGES: [&str; 26] = [
    "api",
    "apply",
    "auth",
    "backend",
    "embed",
    "etcdhttp",
    "etcdmain",
    "etcdserver",
    "fileutil",
    "flags",
    "lease",
    "membership",
    "mvcc",
    "netutil",
    "osutil",
    "raft",
    "rafthttp",
    "schema",
    "snap",
    "traceutil",
    "transport",
    "txn",
    "v3compactor",
    "v3rpc",
    "version",
    "wal",
];
static CLIENT_SIGNS: Phrases =
    Phrases::new(&["etcd-client", "retry_interceptor.go", "clientv3/", "grpc: addrConn.createTransport"]);

/// Words of a platform, and where it keeps etcd's log. The first row that any line matches counts.
const LOG_PLACES: [(&[&str], &str); 8] = [
    (&["[talos]", "talosctl", "EVENTS   ["], "on Talos, `talosctl logs etcd` prints it"),
    (&["rke2"], "on RKE2, it is in /var/log/pods/kube-system_etcd-*/etcd"),
    (&["k3s"], "k3s logs for etcd too, so save more of `journalctl -u k3s`, from its start"),
    (&["k0s"], "on k0s, it is the lines with component=etcd in `journalctl -u k0scontroller`"),
    (&["microshift"], "on MicroShift, `journalctl -u microshift-etcd.scope` prints it"),
    (&["kubelet", "kube-apiserver", "kubeadm"], "for a static pod, it is in /var/log/pods/kube-system_etcd-*/etcd"),
    (&[".svc"], "for a pod, `kubectl logs --previous POD` prints it"),
    (&["systemd[", ".service"], "for a unit, `journalctl --no-pager -u etcd` prints it"),
];
const USUAL_PLACES: &str =
    "`logs` prints it, and so do `journalctl -u etcd`, `docker logs` and `kubectl logs --previous`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LineWriter {
    Server,
    /// etcd's client library, in any program.
    Client,
    /// k3s or RKE2, which run etcd.
    Distribution,
    Unknown,
}

pub(super) fn find_writer(raw: &str, line: &LogLine) -> LineWriter {
    static MESSAGE_FIELD: Phrases = Phrases::new(&["\"msg\""]);
    static SENDERS: Phrases =
        Phrases::new(&[" etcd[", " etcd: ", "component=etcd", "go.etcd.io/etcd/", "coreos/etcd/"]);

    // A cut line has no fields, and a server may quote the keys of a client.
    let origin = MESSAGE_FIELD.find_in(raw).map_or(raw, |start| raw.split_at(start).0);
    if CLIENT_SIGNS.is_in(origin) || line.message.starts_with("retrying of unary invoker failed") {
        return LineWriter::Client;
    }

    let is_server = match line.fields.get_text("caller").and_then(|caller| caller.split_once('/')) {
        Some((package, _)) => SERVER_PACKAGES.contains(&package) || line.fields.get_text("logger") == Some("raft"),
        None => line.level.is_some() && !raw.contains("systemd"),
    };
    if is_server || SENDERS.is_in(raw) { LineWriter::Server } else { LineWriter::Unknown }
}

/// Reads a line of the logger logrus: `level=error msg="…"`, or on a terminal `ERRO[0040] …`.
pub(super) fn parse_logrus(text: &str) -> Option<(LogLevel, String)> {
    if let Some((before, quoted)) = text.split_once(" msg=\"") {
        let level = LogLevel::parse(before.rsplit_once("level=")?.1)?;
        return Some((level, quoted.rsplit_once('"').map_or(quoted, |(message, _)| message).replace("\\\"", "\"")));
    }

    let (word, rest) = text.split_once('[')?;
    let level = match word {
        "INFO" => LogLevel::Info,
        "WARN" => LogLevel::Warn,
        "ERRO" => LogLevel::Error,
        "FATA" => LogLevel::Fatal,
        _ => return None,
    };
    Some((level, rest.split_once("] ")?.1.trim().to_owned()))
}

/// The platform that the lines so far point to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogPlace(Option<usize>);

impl LogPlace {
    pub(super) fn add_line(&mut self, raw: &str) {
        let mut better = LOG_PLACES.iter().take(self.0.unwrap_or(usize::MAX));
        self.0 = better.position(|(words, _)| matches_any(raw, words)).or(self.0);
    }

    pub fn is_known(self) -> bool {
        self.0.is_some()
    }

    /// Says where etcd's own log is.
    pub fn describe(self) -> &'static str {
        self.0.and_then(|at| LOG_PLACES.get(at)).map_or(USUAL_PLACES, |(_, place)| place)
    }
}
