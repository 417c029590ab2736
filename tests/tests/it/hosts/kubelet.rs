//! A stand-in for a kubelet. It runs the command of each manifest in its directory, stops it when the manifest is
//! removed, and restarts it when it has ended.
//!
//! One that is cut off has reached no API server since its start. It then stops no pod (`deletePod` in the kubelet's
//! source), and starts no changed manifest of a pod that it knows (`allowStaticPodStart`) until it is restarted.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::TestCluster;
use rustix::process::{Pid, Signal, kill_process};

use super::BlockingHost;
use super::systemd_unit::{etcd_command, write_programs};

/// The interval between checks of the directory. It is 20 s in a real kubelet.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before the restart of an ended process.
const BACK_OFF: Duration = Duration::from_secs(3);
/// The time between SIGTERM and SIGKILL, as in a real kubelet. A frozen process does not react to the first.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// A running kubelet with the manifest of one member.
pub(crate) struct KubeletHost<'c> {
    cluster: &'c TestCluster,
    endpoint: String,
    home: PathBuf,
    dirs: CallerDirs,
    /// The peer URL of its member.
    pub(crate) peer_url: String,
    _node: KubeletLoop,
}

impl<'c> KubeletHost<'c> {
    /// Starts the kubelet. The manifest is parked, so its member is stopped.
    pub(crate) fn new(cluster: &'c TestCluster) -> Self {
        let home = cluster.home().join("node");
        for directory in ["manifests", "etcdsh-parked"] {
            std::fs::create_dir_all(home.join(directory)).unwrap();
        }
        let peer_url = cluster.find_free_peer_url();
        let words = etcd_command(cluster, &home, &peer_url);
        let words =
            words.into_iter().chain([format!("--initial-cluster=infra4={peer_url}"), "--name=infra4".to_owned()]);
        std::fs::write(home.join("etcdsh-parked/etcd.yaml"), etcd_manifest(&words.collect::<Vec<_>>())).unwrap();
        let node = KubeletLoop::start(&home);
        write_programs(&home);
        show_kubelet(&home);
        let mut dirs = cluster.dirs.clone();
        dirs.programs.insert(0, home.clone());
        let endpoint = cluster.profile().endpoints[0].to_string();
        KubeletHost { cluster, endpoint, home, dirs, peer_url, _node: node }
    }

    /// Returns the driver of its member, with more settings in the profile.
    pub(crate) fn blocking_host(&self, more: &str) -> BlockingHost {
        let home = self.home.display();
        let text = format!(
            "[profiles.prod]\nendpoints = [\"{}\"]\n\
             [profiles.prod.hosts]\ndriver = \"static_pod\"\nmanifest = \"{home}/manifests/etcd.yaml\"\nfile_check = \"1s\"\n\
             data_dir = \"{home}/data\"\nlog = \"{home}/etcd.log\"\n[profiles.prod.hosts.members.infra4]\n{more}\n",
            self.endpoint
        );
        self.cluster.write_config(&text);
        let profile = self.cluster.caller.profile(&[("profile", "prod")]).unwrap_or_else(|error| panic!("{error:?}"));
        BlockingHost::new(&profile, &self.dirs, "infra4").unwrap()
    }

    /// Returns the directory that simulates the machine.
    pub(crate) fn machine_dir(&self) -> &Path {
        &self.home
    }

    /// Mounts the data directory at another path in the container. The machine has an empty directory at that path.
    pub(crate) fn mount_data_at(&self, inside: &str) {
        etcdsh_tests::require_success("unshare --mount true");
        let home = self.home.display();
        let parked = self.home.join("etcdsh-parked/etcd.yaml");
        std::fs::create_dir_all(self.home.join(inside)).unwrap();
        let text = std::fs::read_to_string(&parked).unwrap();
        let text = text.replace(&format!("--data-dir={home}/data"), &format!("--data-dir={home}/{inside}"));
        let volumes = format!(
            "    volumeMounts:\n    - mountPath: {home}/{inside}\n      name: etcd-data\n  volumes:\n  - name: etcd-data\n    hostPath:\n      \
             path: {home}/data\n      type: DirectoryOrCreate\n"
        );
        std::fs::write(&parked, text + volumes.as_str()).unwrap();
    }
}

/// Returns the manifest of a pod with this command line. The pods of a node have different names.
pub(crate) fn etcd_manifest(words: &[String]) -> String {
    let command: String = words.iter().map(|word| format!("    - {word}\n")).collect();
    let name = words.iter().find_map(|word| word.strip_prefix("--name=")).unwrap_or("alone");
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata:\n  name: etcd-{name}\nspec:\n  containers:\n  - command:\n{command}    \
         image: etcd # as kubeadm writes it\n"
    )
}

/// Makes the `ps` in a directory of programs show a kubelet.
pub(crate) fn show_kubelet(programs: &Path) {
    std::fs::write(programs.join("kubelet_process"), std::process::id().to_string()).unwrap();
    write_program(&programs.join("ps"), include_str!("../../../standins/ps"));
}

/// Cuts the kubelet of a machine off from its API server.
pub(crate) fn cut_off_kubelet(machine: &Path) {
    std::fs::write(machine.join("cut_off"), "").unwrap();
}

/// A running kubelet. Its pods end when this is dropped.
pub(crate) struct KubeletLoop {
    ends: Arc<AtomicBool>,
    runs: Option<JoinHandle<()>>,
}

impl KubeletLoop {
    /// Runs the manifests in the directory `manifests` of a machine. The log and the process id of each pod are in
    /// files beside that directory, with the name of its manifest.
    pub(crate) fn start(home: &Path) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let home = home.to_owned();
        let flag = Arc::clone(&ends);
        KubeletLoop { ends, runs: Some(std::thread::spawn(move || run_pods(&home, &flag))) }
    }
}

impl Drop for KubeletLoop {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        let _ = self.runs.take().unwrap().join();
    }
}

/// The process of one manifest.
#[derive(Default)]
struct PodProcess {
    process: Option<Child>,
    ended: Option<Instant>,
    /// The manifest that the kubelet has last started.
    known: Option<String>,
    /// When the manifest was last moved or changed.
    placed: Option<(i64, i64)>,
}

impl PodProcess {
    /// Starts or stops the process as its manifest requires.
    fn sync_with_manifest(&mut self, manifest: Option<&String>, place: &Path) {
        let over = self.process.as_mut().is_some_and(|child: &mut Child| child.try_wait().unwrap().is_some());
        let is_cut_off = place.with_file_name("cut_off").exists();
        if std::fs::remove_file(place.with_file_name("kubelet_restarted")).is_ok() {
            (self.known, self.ended) = (None, None);
        }
        // A real kubelet's back-off grows to five minutes, and ends when the manifest is removed or the kubelet
        // restarts. It watches the directory, so it also notices a removal between two checks.
        let file = std::fs::metadata(place.with_file_name("manifests").join(place.file_name().unwrap()));
        let placed = file.ok().map(|file| (file.ctime(), file.ctime_nsec()));
        if self.placed != placed && self.process.is_none() {
            (self.placed, self.ended) = (placed, None);
        }
        let back_off = if place.with_file_name("backs_off").exists() { Duration::from_secs(300) } else { BACK_OFF };
        match (manifest, &mut self.process) {
            (None, None) => self.ended = None,
            // This file simulates a kubelet that waits for an API server without etcd.
            (Some(_), None) if place.with_file_name("waits").exists() => {}
            (Some(manifest), None) if is_cut_off && self.known.as_ref().is_some_and(|known| known != manifest) => {}
            (None, Some(_)) if !is_cut_off => {
                stop_pod(self.process.take());
                self.ended = None;
            }
            (Some(manifest), None) if self.ended.is_none_or(|ended| ended.elapsed() > back_off) => {
                let process = start_pod(manifest, &place.with_extension("log"));
                std::fs::write(place.with_extension("pid"), process.id().to_string()).unwrap();
                (self.process, self.known) = (Some(process), Some(manifest.clone()));
            }
            (_, Some(_)) if over => {
                (self.process, self.ended) = (None, Some(Instant::now()));
            }
            _ => {}
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a kubelet polls its directory")]
fn run_pods(home: &Path, ends: &AtomicBool) {
    let (mut pods, mut there) = (BTreeMap::<String, PodProcess>::new(), BTreeMap::new());
    while !ends.load(Ordering::Relaxed) {
        std::thread::sleep(CHECK_INTERVAL);
        // This file simulates a kubelet that notices changes late.
        if !home.join("blind").exists() {
            there = read_manifests(&home.join("manifests"));
        }
        for name in there.keys() {
            pods.entry(name.clone()).or_default();
        }
        for (name, pod) in &mut pods {
            pod.sync_with_manifest(there.get(name), &home.join(name));
        }
    }
    pods.into_values().for_each(|pod| stop_pod(pod.process));
}

/// Reads the manifests of a directory, without files whose names begin with a dot. If two files name the same pod, the
/// last one counts.
fn read_manifests(directory: &Path) -> BTreeMap<String, String> {
    let files = std::fs::read_dir(directory).unwrap().flatten().map(|file| file.file_name().into_string().unwrap());
    let mut files: Vec<String> = files.filter(|name| !name.starts_with('.')).collect();
    files.sort();
    let read = |name: String| {
        let text = std::fs::read_to_string(directory.join(&name)).ok()?;
        let pod = text.lines().find_map(|line| line.strip_prefix("  name: "))?.to_owned();
        Some((pod, (name, text)))
    };
    files.into_iter().filter_map(read).collect::<BTreeMap<_, _>>().into_values().collect()
}

fn start_pod(manifest: &str, log: &Path) -> Child {
    let lines = manifest.lines().skip_while(|line| !line.ends_with("command:")).skip(1);
    let words: Vec<&str> = lines.map_while(|line| line.strip_prefix("    - ")).collect();
    let log: File = OpenOptions::new().create(true).append(true).open(log).unwrap();
    let value = |name: &str| manifest.lines().find_map(|line| line.trim_start_matches([' ', '-']).strip_prefix(name));
    let mut command = match (value("path: "), value("mountPath: ")) {
        (Some(from), Some(to)) => {
            // A mount namespace simulates the directories of a container.
            let mount = "mkdir -p \"$0\" && mount --bind \"$0\" \"$1\" && shift && exec \"$@\"";
            let mut command = Command::new("unshare");
            command.args(["--mount", "--propagation", "private", "sh", "-c", mount, from, to, words[0]]);
            command
        }
        _ => Command::new(words[0]),
    };
    // In the test's process group, a frozen pod would get SIGHUP from the kernel when that group is orphaned.
    command.args(&words[1..]).env_clear().stdin(Stdio::null()).process_group(0);
    command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

#[expect(clippy::disallowed_methods, reason = "a kubelet polls its containers")]
fn stop_pod(process: Option<Child>) {
    let (Some(mut process), start) = (process, Instant::now()) else { return };
    let _ = kill_process(Pid::from_child(&process), Signal::TERM);
    while start.elapsed() < GRACE_PERIOD && process.try_wait().unwrap().is_none() {
        std::thread::sleep(CHECK_INTERVAL);
    }
    let _ = process.kill().and_then(|()| process.wait());
}
