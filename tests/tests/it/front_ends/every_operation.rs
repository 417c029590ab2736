//! Promises for the whole catalogue: a dry run predicts whether the real run changes anything, no password is printed,
//! logged or stored, and no change reaches a replaced cluster.

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::id::{ClusterId, Revision};
use etcdsh_core::observe::revision_samples::record_cluster_start;
use etcdsh_core::observe::state::lineage::Successor;
use etcdsh_core::observe::state::rebuilds::record_new_cluster;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::spec::{Capability, OperationTarget};
use etcdsh_tests::{ProgramOutput, TestCluster, find_program, with_tls, without_tls};
use serde_json::Value as Json;

/// Each line is the expected result and a command. For each run of a change, `+` means that it changes something, and
/// `=` that it does not. `.` is a command that prints no such report, and `!` one that fails.
const DATA_CALLS: &str = r#"
    +  put /a 1 --ttl 1h
    += put /a 1 --if-different
    += txn --compare 'version(/b) = 0' --put /b={}
    += txn --delete /a
    += compact --revision 3
    += role add app
    +  user add app --new-password-file password"#;

const OTHER_CALLS: &str = r#"
    =  user add app --if-missing --new-password-file password
    += role grant app --prefix /app/ --access read
    += user grant app app
    +  user password app --new-password-file password
    +  user revoke app app
    +  role revoke app --prefix /app/
    += user delete app --if-exists
    += role delete app --if-exists
    += auth disable
    += auth enable
    += edit /b --merge '{"a": 1}'
    += import rows.json
    += delete /b
    += undelete /b
    +  put /c 1
    +  change undo $(first id change list)
    +  lease grant 1h
    +  lease renew $(first lease_id lease list)
    +  lease revoke $(first lease_id lease list)
    .  lock /lock -- true --password $SECRET
    .  change lock work -- true --password $SECRET
    +  member exec infra1 --value $SECRET -- true --user root:$SECRET
    !  member exec infra1 -- sh -c "echo TOKEN=$SECRET; false"
    =  alarm disarm
    +  defrag --members infra1
    +  space recover
    =  leader move $(first leader quorum)
    += member stop infra2
    += member start infra2
    +  member restart infra2
    !  rolling-restart -m infra2 --settle 0s --before "false --password $SECRET"
    +  change resume $(first id change list) --before true
    !  rolling-restart -m infra2 --before false
    +  change abandon $(first id change list)
    +  rolling-restart -m infra2 --settle 0s --host "sh -c 'echo TOKEN=$SECRET; $0 sandbox restart infra2'"
    += setting set max-wals=7 -m infra2 --settle 0s
    += setting unset max-wals -m infra2 --settle 0s
    !  setting set discovery-password=$SECRET --allow setting_not_tuning
    =  member promote infra2 --if-missing
    += member add infra4 --start --peer-urls $PEER_URL
    =  member update infra4 --peer-urls $PEER_URL
    += member remove infra4 --retire --if-exists
    +  member stop infra3
    +  member replace infra3
    +  member stop infra3
    += cluster recover
    =  cert renew --within 1s
    += cert issue --client app --out issued
    += member put-file infra1 --value $SECRET --to $PWD/placed
    += profile set connect_timeout=9s -P edited
    += profile unset connect_timeout -P edited
    =  downgrade cancel
    ++ backup run backups
    += backup copy backups copies
    =  backup accept backups
    +  backup delete $(first path backup list copies --sort-by time)
    +  maintain --backups backups
    += profile use sandbox
    .  backup list backups
    .  backup extract backups extracted.db
    .  snapshot save saved.db
    .  snapshot verify saved.db
    .  snapshot diff saved.db --live
    .  snapshot diff keys saved.db --live
    .  snapshot drill saved.db
    =  snapshot restore plan saved.db
    .  snapshot restore saved.db --reset-root-password --allow member_answers
    .  can restart infra1
    .  report shown/report.html
    .  record shown/recording.json
    .  get /b
    .  history /b
    .  watch /b --duration 1s
    .  downgrade validate 3.5
    !  kube list
    !  kube usage
    !  kube get pods absent
    !  kube export --namespace absent
    !  kube repair /absent
    +  restore cluster saved.db --allow cluster_serves
    +  member stop infra3
    +  member remove infra3
    += member archive infra3
    +  downgrade enable 3.5"#;

/// These never end, search this host for etcd, or need a corrupt data directory.
const NOT_RUN: [&str; 3] = ["backup follow", "profile init", "data-dir repair"];

const SECRET: &str = "hunter2";

/// Returns the expected result, the operation and the arguments of each line.
fn parse_calls(calls: &str) -> impl Iterator<Item = (&str, &'static CatalogueEntry, &str)> {
    calls.trim().lines().map(|line| {
        let (expected, command) = line.trim().split_once(' ').unwrap();
        let named =
            CATALOGUE.iter().filter_map(|entry| Some((expected, entry, command.trim().strip_prefix(entry.spec.name)?)));
        named.min_by_key(|(_, _, arguments)| arguments.len()).unwrap()
    })
}

/// Lists the operations that have a dry run or a login, and no line above.
fn list_remaining() -> Vec<&'static CatalogueEntry> {
    let called = parse_calls(DATA_CALLS).chain(parse_calls(OTHER_CALLS)).map(|(_, entry, _)| entry.spec.name);
    let known: Vec<_> = called.chain(NOT_RUN).collect();

    let relevant =
        CATALOGUE.iter().filter(|entry| entry.has_dry_run() || entry.spec.target != OperationTarget::Nothing);
    relevant.filter(|entry| !known.contains(&entry.spec.name)).collect()
}

struct WatchedCluster {
    cluster: TestCluster,
    peer_url: String,
    root_password: String,
}

impl WatchedCluster {
    fn start(options: SandboxOptions) -> Self {
        let cluster = TestCluster::start("3.6", SandboxOptions { auth: true, ..options });
        cluster.write_file("password", SECRET);
        cluster.write_file("rows.json", r#"{"key": "/imported", "value": "1"}"#);
        cluster.write_file("shown/log", "");
        cluster.write_config("[profiles.edited]\nendpoints = [\"127.0.0.1:1\"]\n");

        let root_password = cluster.profile().user.unwrap().password.expose_secret().to_owned();
        WatchedCluster { peer_url: cluster.find_free_peer_url(), root_password, cluster }
    }

    fn run(&self, entry: &CatalogueEntry, arguments: &str) -> ProgramOutput {
        let first = r#"first() { column=$1; shift; "$0" "$@" -o raw --columns $column | head -n 1; }"#;
        let script = format!(r#"{first}; "$0" {} -o json {arguments}"#, entry.spec.name);
        let mut command = self.cluster.command("/bin/sh".into());
        command.envs([("ETCDSH_PROFILE", "sandbox"), ("ETCDSH_LOG", "trace"), ("ETCDSH_LOG_FILE", "shown/log")]);
        command.env("SECRET", SECRET).env("PEER_URL", &self.peer_url);
        command.env("ETCDSH_ETCD_DIR", self.cluster.tools.search_path());

        let output = ProgramOutput::run(command.args(["-c", &script]).arg(find_program("etcdsh")));
        self.check_text(&script, &format!("{output:?}"));
        output
    }

    fn check_text(&self, origin: &str, text: &str) {
        assert!(!text.contains(SECRET) && !text.contains(&self.root_password), "{origin}: {text}");
    }

    /// Returns what is wrong with one run.
    fn find_fault(&self, entry: &CatalogueEntry, arguments: &str, expected: char) -> Option<String> {
        if matches!(expected, '.' | '!') {
            let output = self.run(entry, arguments);
            return (matches!(output.status.code(), Some(1 | 2)) != (expected == '!')).then(|| format!("{output:?}"));
        }

        let outputs = [self.run(entry, &format!("--dry-run {arguments}")), self.run(entry, arguments)];
        let [dry, real] =
            outputs.each_ref().map(|output| serde_json::from_str::<Json>(&output.stdout).unwrap_or_default());
        let changes = expected == '+';
        let found = [&dry["would_change"], &real["changed"], &dry["changed"], &real["would_change"]].map(Json::as_bool);

        let list_steps = |rows: &Json| rows.as_array().cloned().unwrap_or_default();
        let done = list_steps(&real["steps"]).iter().filter(|step| step["outcome"] == "done").count();
        let has_needless_step = !changes && list_steps(&dry["plan"]).len() != done;
        (found != [changes, changes, false, false].map(Some) || has_needless_step)
            .then(|| format!("{found:?} {outputs:?}"))
    }

    fn check_calls(&self, calls: &str) {
        let mut faults = Vec::new();
        for (results, entry, arguments) in parse_calls(calls) {
            for expected in results.chars() {
                let fault = self.find_fault(entry, arguments, expected);
                faults.extend(fault.map(|fault| format!("{expected} {}{arguments}: {fault}", entry.spec.name)));
            }
        }
        assert!(faults.is_empty(), "{}", faults.join("\n"));

        for directory in ["shown", "state/etcdsh/changes"] {
            let paths = self.cluster.home().join(directory).read_dir().unwrap().map(|file| file.unwrap().path());
            for path in paths.filter(|path| path.is_file()) {
                self.check_text(&path.to_string_lossy(), &String::from_utf8_lossy(&std::fs::read(&path).unwrap()));
            }
        }
    }
}

#[test]
fn only_reads_lack_a_line() {
    let changes = list_remaining().into_iter().filter(|entry| entry.spec.capability != Capability::Read);
    assert_eq!(changes.map(|entry| entry.spec.name).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn no_change_is_planned_for_a_replaced_cluster() {
    // `EXEMPTIONS` has the reasons. A resumed change passes the guards of its own operation.
    let exempt = ["cluster recover", "restore cluster", "snapshot restore plan", "member exec", "change resume"];
    let watched = WatchedCluster::start(with_tls(3));
    let cluster = &watched.cluster;
    for line in ["lease grant 1h", "put /b {}", "put /c 1"] {
        assert!(cluster.run_etcdsh(&format!("{line} --profile sandbox")).status.success());
    }

    let dirs = cluster.caller.test_home().caller_dirs();
    let first = Revision(1_000_000_000);
    let new =
        Successor { cluster: ClusterId(2), members: Vec::new(), revision: Some(first), is_unfinished_return: false };
    record_new_cluster(&dirs, &new, first, &[cluster.observe().unwrap().cluster_id]).unwrap();
    record_cluster_start(&dirs, new.cluster).unwrap();

    let calls = parse_calls(DATA_CALLS).chain(parse_calls(OTHER_CALLS)).filter(|(expected, ..)| *expected != "!");
    let is_change = |entry: &CatalogueEntry| ["allow", "wait", "dry_run"].iter().all(|name| entry.has_param(name));
    let mut passed = Vec::new();
    for (_, entry, arguments) in calls.filter(|(_, entry, _)| is_change(entry) && !exempt.contains(&entry.spec.name)) {
        let output = watched.run(entry, &format!("--dry-run {arguments}"));
        if !output.stderr.contains("cluster_replaced") {
            passed.push(format!("{}{arguments}: {output:?}", entry.spec.name));
        }
    }
    assert!(passed.is_empty(), "{passed:#?}");
}

#[test]
fn changes_of_keys_and_users_are_predicted_and_show_no_password() {
    WatchedCluster::start(without_tls(1)).check_calls(DATA_CALLS);
}

#[test]
#[ignore = "slow"]
fn all_changes_are_predicted_and_no_operation_shows_a_password() {
    let reads: String = list_remaining().iter().map(|entry| format!("\n. {}", entry.spec.name)).collect();
    WatchedCluster::start(with_tls(3)).check_calls(&[DATA_CALLS, &reads, OTHER_CALLS].concat());
}
