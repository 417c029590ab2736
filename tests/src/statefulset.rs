//! etcd in a StatefulSet on real Kubernetes, and a user of a workstation who has only kubectl and the role `edit`.
//! `tests/machines/statefulset/set.sh` describes the kinds of sets. The tests of a process share one node.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Once, OnceLock};
use std::time::Instant;

use serde_json::Value as Json;

use crate::certs::{CertAuthority, CertValidity};
use crate::kubeadm::KubeadmCluster;
use crate::{ProgramOutput, TestHome, find_program, run_command, wait_until};

/// The image with the tools of Debian, and without etcd.
pub const ACCESS_IMAGE: &str = "localhost/access:1";
const SCRIPTS: &str = "/opt/kit/statefulset";

/// A write of the client that runs beside each set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcknowledgedWrite {
    pub key: String,
    pub cluster_id: u64,
}

/// The StatefulSet `etcd` in a namespace of its own, which is deleted on drop. Members are given by their ordinals.
pub struct TestStatefulSet {
    node: &'static KubeadmCluster,
    kind: String,
    /// The generation of the StatefulSet, if only the user has edited it.
    generation: AtomicUsize,
    pub namespace: String,
    /// The user's home on the workstation.
    pub home: TestHome,
}

impl TestStatefulSet {
    /// Creates a set of a kind with its switches, such as `plain tls`, and starts its client.
    pub fn create(kind: &str) -> Self {
        static NODE: OnceLock<KubeadmCluster> = OnceLock::new();
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let node = NODE.get_or_init(|| {
            let node = KubeadmCluster::boot(1);
            node.run_shell(1, &format!("{SCRIPTS}/node.sh prepare"));
            node
        });
        let namespace = format!("set{:03}", CREATED.fetch_add(1, Ordering::Relaxed));
        let set = TestStatefulSet {
            node,
            kind: kind.to_owned(),
            generation: AtomicUsize::new(1),
            namespace,
            home: TestHome::new(),
        };
        set.home.write_file(".kube/config", &set.run_shell(&format!("{SCRIPTS}/node.sh kubeconfig")));
        std::fs::create_dir(set.home.bin()).expect("a directory");
        let kubectl = set.node.home.path().join("machines/base/usr/local/bin/kubectl");
        std::os::unix::fs::symlink(kubectl, set.home.bin().join("kubectl")).expect("a link");
        if set.has("tls") {
            set.install_certificates();
        }
        set.run_shell(&format!("sts create {kind}; sts start-writer"));
        set.wait_for_write();
        set
    }

    /// Returns true if this is the set's kind, or one of its switches.
    pub fn has(&self, word: &str) -> bool {
        self.kind.split(' ').any(|part| part == word)
    }

    /// Returns the ordinals of the pods.
    pub fn list_members(&self) -> Range<usize> {
        0..if self.has("single") { 1 } else { 3 }
    }

    /// The members' certificate is valid only for their advertised names, and not for the address of a forward.
    fn install_certificates(&self) {
        let scratch = TestHome::new();
        let authority = CertAuthority::new(scratch.path(), "etcd", CertValidity::Current);
        let names = [0, 1, 2].map(|member| format!("etcd-{member}.etcd.{}.svc.cluster.local", self.namespace));
        let member = authority.issue_member("member", &names.each_ref().map(String::as_str), CertValidity::Current);
        let client = authority.issue_client("client", CertValidity::Current);
        let directory = self.node.root_dir(1).join("var/sets").join(&self.namespace);
        for (name, file) in [
            ("ca.crt", authority.write_cacert()),
            ("member.crt", member.cert),
            ("member.key", member.key),
            ("client.crt", client.cert),
            ("client.key", client.key),
        ] {
            run_command(self.command("install").arg("-D").arg(file).arg(directory.join(name)), "").expect("a copy");
        }
    }

    /// Copies a program to `/opt/kit` on the node.
    pub fn copy_program(&self, program: &Path) {
        let kit = self.node.root_dir(1).join("opt/kit");
        run_command(self.command("install").arg(program).arg(kit), "").expect("a copy");
    }

    /// Gives the node an image with this build of etcdsh and without a shell, and returns its name.
    pub fn import_etcdsh(&self) -> &'static str {
        static IMPORT: Once = Once::new();
        IMPORT.call_once(|| {
            let etcdsh = find_program("etcdsh");
            self.copy_program(&etcdsh);

            // The build may need newer libraries than the node has, and in places that only the loader's cache names.
            let script = r#"mkdir "$1" && cp -L --parents /etc/ld.so.cache $(ldd "$0" | grep -o '/[^ ]*') "$1""#;
            let libraries = self.node.root_dir(1).join("opt/kit/libraries");
            run_command(self.command("sh").args(["-c", script]).arg(etcdsh).arg(libraries), "").expect("a copy");
            self.run_shell(&format!("{SCRIPTS}/node.sh etcdsh"));
        });
        "localhost/etcdsh:1"
    }

    /// Returns a command of the user on the workstation.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = self.node.command_with_home(&self.home, program);
        command.env("KUBECONFIG", self.home.path().join(".kube/config")).env("NO_PROXY", "*");
        command
    }

    /// Runs a CLI command, and prints its output and its duration.
    pub fn try_etcdsh(&self, line: &str) -> ProgramOutput {
        println!("$ etcdsh {line}");
        let start = Instant::now();
        let script = format!("exec \"$0\" {line}");
        let output = ProgramOutput::run(self.command("sh").args(["-c", &script]).arg(find_program("etcdsh")));
        println!("{}{}{} after {:.1?}", output.stderr, output.stdout, output.status, start.elapsed());
        output
    }

    /// Runs a CLI command that has to succeed.
    pub fn run_etcdsh(&self, line: &str) -> ProgramOutput {
        let output = self.try_etcdsh(line);
        assert!(output.status.success(), "{line}");
        output
    }

    /// Writes the default profile. It names only the Secrets that the pods do not use.
    pub fn init_profile(&self) -> ProgramOutput {
        let mut line = format!("profile init db --statefulset {}/etcd --access-image {ACCESS_IMAGE}", self.namespace);
        if self.has("tls") {
            line.push_str(" --tls-secret etcd-client");
        }
        if self.has("plain") && self.has("auth") {
            line.push_str(" --password-secret etcd-root/password");
        }

        // The new profile hides the system's, which has the long timeout.
        self.run_etcdsh(&format!("{line} --timeout {}s", crate::LONG_TIMEOUT.as_secs()))
    }

    fn define_functions(&self, line: &str) -> String {
        let namespace = &self.namespace;
        format!(
            "sts() {{ {SCRIPTS}/set.sh {namespace} \"$@\"; }}; \
             kubectl() {{ command kubectl -n {namespace} \"$@\"; }}; {line}"
        )
    }

    fn try_shell(&self, line: &str) -> ProgramOutput {
        self.node.try_shell(1, &self.define_functions(line))
    }

    /// Runs a shell line on the node. There, `sts` is `set.sh` for this set, and `kubectl` is the administrator's in
    /// its namespace.
    pub fn run_shell(&self, line: &str) -> String {
        self.node.run_shell(1, &self.define_functions(line))
    }

    /// Repeats a line of [`run_shell`](Self::run_shell) until it succeeds.
    pub fn wait_for_shell(&self, line: &str) -> String {
        self.node.wait_for_shell(1, &self.define_functions(line))
    }

    /// Waits until the status of a member's container has a match of an extended regular expression.
    pub fn wait_for_status(&self, member: usize, pattern: &str) {
        let status = format!("kubectl get pod etcd-{member} -o jsonpath='{{.status.containerStatuses}}'");
        self.wait_for_shell(&format!("{status} | grep -E '{pattern}'"));
    }

    /// Returns the ID of each member's container, which changes with any restart.
    pub fn list_containers(&self) -> Vec<String> {
        let path = "{.items[*].status.containerStatuses[0].containerID}";
        let ids = self.run_shell(&format!("kubectl get pods -l apps.kubernetes.io/pod-index -o jsonpath='{path}'"));
        ids.split_whitespace().map(str::to_owned).collect()
    }

    /// Returns the members whose pods are marked as held.
    pub fn list_held_members(&self) -> Vec<usize> {
        let path = r"{.items[?(@.metadata.annotations.etcdsh\.io/held-image)].metadata.name}";
        let names = self.run_shell(&format!("kubectl get pods -o jsonpath='{path}'"));
        self.list_members().filter(|member| names.contains(&format!("etcd-{member}"))).collect()
    }

    /// Returns the members beside which an access pod has ever run. A pod that was deleted again has left its events.
    pub fn list_accessed_members(&self) -> Vec<usize> {
        let names = self.run_shell("kubectl get events -o custom-columns=:involvedObject.name");
        let own: Vec<_> = names.lines().filter(|name| name.starts_with("etcdsh-")).collect();
        self.list_members().filter(|member| own.iter().any(|name| name.ends_with(&format!("-etcd-{member}")))).collect()
    }

    /// Runs a line of kubectl as the user.
    pub fn run_as_user(&self, line: &str) {
        println!("$ {line}");
        run_command(self.command("sh").args(["-c", line]), "").expect("the command works");
        if line.contains(" scale statefulset ") {
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the command lines of the workstation's forwards to this set.
    pub fn list_forwards(&self) -> Vec<String> {
        let found = ProgramOutput::run(self.command("pgrep").args(["-af", "port-forward"]));
        found.stdout.lines().filter(|line| line.contains(&self.namespace)).map(str::to_owned).collect()
    }

    /// Waits until the workstation has no forward to this set.
    pub fn wait_for_no_forwards(&self) {
        wait_until("the forwards have ended", || self.list_forwards().pop().map_or(Ok(()), Err));
    }

    /// Returns the client's writes, the oldest first.
    pub fn list_writes(&self) -> Vec<AcknowledgedWrite> {
        let parse = |line: &str| {
            let (key, cluster_id) = line.split_once(' ').expect("two words");
            AcknowledgedWrite { key: key.to_owned(), cluster_id: cluster_id.parse().expect("a cluster ID") }
        };
        self.run_shell("sts acknowledged").lines().map(parse).collect()
    }

    /// Waits for the client's next write.
    pub fn wait_for_write(&self) -> AcknowledgedWrite {
        self.wait_for_shell(&format!("test $(sts acknowledged | wc -l) -gt {}", self.list_writes().len()));
        self.list_writes().pop().expect("a write")
    }

    /// Waits for the client's next write, and until the database file of each member has it.
    pub fn wait_for_stored_write(&self) -> AcknowledgedWrite {
        let write = self.wait_for_write();
        for member in self.list_members() {
            self.wait_for_shell(&format!("grep -q {} $(sts data-dir {member})/member/snap/db", write.key));
        }
        write
    }

    /// Checks that a database in an archive on a member's volume has a write.
    pub fn check_archive(&self, member: usize, write: &AcknowledgedWrite) {
        let databases = "find . -path '*.aside-*' -name db";
        self.run_shell(&format!("cd $(sts volume {member}); {databases} -exec grep -l {} {{}} + | grep .", write.key));
    }

    /// Returns the IDs of the clusters that serve linearizable reads now.
    pub fn list_serving_clusters(&self) -> BTreeSet<u64> {
        let read = |member| {
            let output = self.try_shell(&format!("sts etcdctl {member} get key -w json --command-timeout 2s"));
            output.stdout.parse::<Json>().ok()?["header"]["cluster_id"].as_u64()
        };
        self.list_members().filter_map(read).collect()
    }

    /// Returns the ID with which a member responds.
    pub fn read_member_id(&self, member: usize) -> String {
        self.wait_for_shell(&format!("sts etcdctl {member} get key -w fields | grep MemberID"))
    }

    /// Checks that the pods are the voters of one cluster, which has all acknowledged writes, and that etcdsh has left
    /// nothing.
    pub fn check_healthy(&self) {
        self.check_healthy_without(&[]);
    }

    /// Like [`check_healthy`](Self::check_healthy), but these writes may be missing.
    pub fn check_healthy_without(&self, discarded: &[AcknowledgedWrite]) {
        self.check_released();
        self.wait_for_write();
        let mut writes = self.list_writes();
        let mut clusters: Vec<_> = writes.iter().map(|write| write.cluster_id).collect();
        clusters.dedup();
        assert_eq!(clusters.len(), BTreeSet::from_iter(&clusters).len(), "two clusters took turns: {clusters:?}");
        writes.retain(|write| !discarded.contains(write));
        let mut member_lists = BTreeSet::new();
        for member in self.list_members() {
            if self.has("bitnami") {
                // Until then, the image's script may stop etcd again.
                self.wait_for_shell(&format!("kubectl exec etcd-{member} -- grep -x etcd /proc/1/comm"));
            }
            self.wait_for_status(member, "\"ready\":true");
            let keys = self.wait_for_shell(&format!("sts etcdctl {member} get --prefix /writes/ --keys-only"));
            let lost: Vec<_> = writes.iter().filter(|write| !keys.contains(&write.key)).collect();
            assert!(lost.is_empty(), "etcd-{member} lacks {lost:?}");
            let list = self.wait_for_shell(&format!("sts etcdctl {member} member list"));
            assert!(list.lines().all(|line| line.contains(", started,") && line.ends_with("false")), "{list}");
            assert_eq!(list.lines().count(), self.list_members().len(), "{list}");
            member_lists.insert(list);
        }
        assert_eq!(member_lists.len(), 1, "{member_lists:?}");
        self.run_etcdsh("health");
        self.wait_for_no_forwards();
    }

    /// Checks that no pod is held, that only the members' pods remain, and that etcdsh has not edited the StatefulSet.
    pub fn check_released(&self) {
        assert!(self.list_held_members().is_empty(), "a pod is still held");
        let template =
            "{{range .items}}{{if not .metadata.deletionTimestamp}}{{(index .spec.containers 0).image}} {{end}}{{end}}";
        let images = self.run_shell(&format!("kubectl get pods -o go-template='{template}'"));
        assert!(!images.contains(ACCESS_IMAGE) && images.split(' ').count() <= self.list_members().len(), "{images}");
        assert_eq!(
            self.run_shell("kubectl get statefulset etcd -o jsonpath='{.metadata.generation}'"),
            self.generation.load(Ordering::Relaxed).to_string()
        );
    }
}

impl Drop for TestStatefulSet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "kubectl get pods; kubectl events | tail -n 15; for n in 0 1 2; do \
                          kubectl logs --prefix --tail 8 etcd-$n | cut -c-400; \
                          volume=$(sts volume $n) && find $volume -maxdepth 2; done";
            eprintln!("{}", self.try_shell(script).stdout);
        }
        self.try_shell("sts delete");
    }
}
