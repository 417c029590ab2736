//! Every combination of faults on the members of a cluster. `ETCDSH_RECOVER_SEED` chooses the order of the members, the
//! leader, the version, whether the cluster was restored before, which half of the clusters is live, and which members
//! are started on their bad data.

use std::sync::Mutex;

use etcdsh_tests::ETCD_VERSIONS;
use serde_json::json;

use super::faults::{BrokenCluster, ClusterSetup, Fault, MemberFault};
use super::oracle::{Expected, expect_outcome};

const FAULTS: [Fault; 10] = [
    Fault::Nothing,
    Fault::Killed,
    Fault::Restarted,
    Fault::Frozen,
    Fault::Wiped,
    Fault::Stale,
    Fault::CorruptDatabase,
    Fault::CorruptWal,
    Fault::ChangedValue,
    Fault::OwnCluster,
];

/// The number of clusters that run at the same time.
const CLUSTERS_AT_ONCE: usize = 4;

fn read_variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.into_string().unwrap())
}

/// Returns a number below a limit that follows from the seed and a key.
fn roll(key: impl std::hash::Hash, limit: usize) -> usize {
    let mut hasher = std::hash::DefaultHasher::new();
    std::hash::Hash::hash(&(read_variable("ETCDSH_RECOVER_SEED").unwrap_or_default(), key), &mut hasher);
    usize::try_from(std::hash::Hasher::finish(&hasher) % limit as u64).unwrap()
}

/// Lists the combinations of faults for some members, whatever their order.
fn list_combinations(members: usize, from: usize) -> Vec<Vec<Fault>> {
    if members == 0 {
        return vec![Vec::new()];
    }
    let extend = |first: usize| {
        list_combinations(members - 1, first).into_iter().map(move |rest| [vec![FAULTS[first]], rest].concat())
    };
    (from..FAULTS.len()).flat_map(extend).collect()
}

fn run_case(number: usize, kinds: &[Fault]) {
    let mut faults: Vec<_> = kinds
        .iter()
        .enumerate()
        .map(|(at, kind)| MemberFault { kind: *kind, is_started: roll((number, at), 3) == 0 })
        .collect();
    faults.rotate_left(roll((number, "order"), kinds.len()));
    let version = ETCD_VERSIONS[roll((number, "version"), ETCD_VERSIONS.len())];
    let setup = ClusterSetup {
        leader: roll((number, "leader"), kinds.len()),
        is_restored: roll((number, "restored"), 2) == 0,
        is_live: roll((number / 2, "live"), 2) == number % 2,
    };
    let expected = expect_outcome(setup, &faults);
    println!("case {number}: etcd {version}, {setup:?}, {faults:?}: {expected:?}");
    let mut broken = BrokenCluster::start_as(version, setup, &faults);
    let start = std::time::Instant::now();
    match broken.recover(json!({})) {
        Ok(report) => {
            println!("case {number}: {}", report["summary"]);
            assert!(expected != Expected::Refusal && report["ok"] == true, "{report:#}");
            broken.client.stop();
            broken.check_recovered();
            println!("case {number}: recovered in {:.0?}", start.elapsed());
        }
        Err(refusal) => {
            let is_refusal =
                ["data_differs", "histories_differ", "writes_missing", "cluster_serves"].contains(&refusal.code());
            println!("case {number}: {}\n{:?}", refusal.to_single_line(), refusal.help());
            assert!(expected != Expected::Recovery && is_refusal, "{} was not expected", refusal.code());
            let chosen = broken.read_chosen_data(&refusal);
            let report = broken
                .follow_refusal(&refusal)
                .unwrap_or_else(|error| panic!("{}\n{:?}", error.to_single_line(), error.help()));
            assert_eq!(report["ok"], true, "{report:#}");
            broken.client.stop();
            broken.check_chosen(&chosen);
            println!(
                "case {number}: refused with {}, and recovered with the override in {:.0?}",
                refusal.code(),
                start.elapsed()
            );
        }
    }
}

/// Runs some of the combinations, and reports all that fail.
fn run_cases(members: usize, is_wanted: impl Fn(usize) -> bool) {
    let cases: Vec<_> =
        list_combinations(members, 0).into_iter().enumerate().filter(|(number, _)| is_wanted(*number)).collect();
    assert!(!cases.is_empty());
    let left = Mutex::new(cases.into_iter());
    let failed = Mutex::new(Vec::new());
    let take = || left.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..CLUSTERS_AT_ONCE {
            scope.spawn(|| {
                while let Some((number, kinds)) = take() {
                    let case = std::thread::Builder::new()
                        .name(format!("recover::matrix case {number}"))
                        .spawn(move || etcdsh_tests::unless_skipped(|| run_case(number, &kinds)));
                    if case.unwrap().join().is_err() {
                        failed.lock().unwrap().push(number);
                    }
                }
            });
        }
    });
    let seed = read_variable("ETCDSH_RECOVER_SEED").unwrap_or_default();
    assert_eq!(
        failed.into_inner().unwrap(),
        [0; 0],
        "repeat them with ETCDSH_RECOVER_SEED={seed} and ETCDSH_RECOVER_CASES"
    );
}

#[test]
fn dozen_combinations_of_faults_are_recovered() {
    let chosen: Vec<_> = (0..12).map(|part| part * 18 + roll(part, 18)).collect();
    run_cases(3, |number| chosen.contains(&number));
}

/// `ETCDSH_RECOVER_MEMBERS` sets another number of members, and `ETCDSH_RECOVER_CASES` selects combinations by their
/// numbers.
#[test]
#[ignore = "slow"]
fn all_combinations_of_faults_are_recovered() {
    let members = read_variable("ETCDSH_RECOVER_MEMBERS").map_or(3, |number| number.parse().unwrap());
    let cases = read_variable("ETCDSH_RECOVER_CASES")
        .map(|list| list.split(',').map(|it| it.parse().unwrap()).collect::<Vec<usize>>());
    run_cases(members, |number| cases.as_ref().is_none_or(|cases| cases.contains(&number)));
}
