//! Seeded random sequences of writes, backups and faults, with two `backup follow` for one bucket.

use etcdsh_core::units::{UtcTimestamp, format_rfc3339};
use etcdsh_tests::is_full_run;
use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Server};
use rustix::process::Signal;

use super::fixtures::*;

/// The longest time by which the change log may have received an event late, at a time that it offers.
const MAX_EVENT_DELAY: i64 = 2 * SECOND;
const FOLLOW_OPTIONS: &str = "--base-every 15s --merge-every 10s";

/// A state of the cluster, with the times before and after the write that led to it.
struct TimedState {
    state: ObservedState,
    requested: i64,
    confirmed: i64,
}

struct FaultyHost {
    process: Option<BackgroundProcess>,
    host: BackupHost,
    proxy: S3Proxy,
}

struct RandomSequence {
    hosts: [FaultyHost; 2],
    reader: BackupHost,
    member: SingleMember,
    keys: [AgeKeyPair; 2],
    random: u64,
    states: Vec<TimedState>,
    /// The times that were read, with their keys.
    answers: Vec<(i64, KeyValues)>,
}

impl RandomSequence {
    fn start(seed: u64, server: &S3Server) -> Self {
        let member = SingleMember::start();
        let keys = ["first.txt", "second.txt"].map(|name| AgeKeyPair::generate(&member.home, name));
        let identities = keys.each_ref().map(|key| std::fs::read_to_string(&key.file).unwrap()).concat();
        member.home.write_file("both.txt", &identities);
        let reader = BackupHost::for_bucket(&member, server).with_identity(&member.home.path().join("both.txt"));
        let hosts = [(); 2].map(|()| {
            let proxy = S3Proxy::start(server);
            FaultyHost {
                process: None,
                host: BackupHost::for_bucket(&member, server).with_variables(proxy.variables()),
                proxy,
            }
        });
        let mut sequence =
            RandomSequence { hosts, reader, member, keys, random: seed, states: Vec::new(), answers: Vec::new() };
        sequence.change_key();
        sequence.write();
        let [first, second] = &mut sequence.hosts;
        first.process = Some(first.host.start_follow(FOLLOW_OPTIONS));
        second.process = Some(second.host.spawn_follow(FOLLOW_OPTIONS));
        sequence
    }

    fn choose(&mut self, count: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % count
    }

    fn change_key(&mut self) {
        self.keys.swap(0, 1);
        let setting = format!("encrypt_to = [{:?}]", self.keys[0].recipient);
        self.hosts.iter().map(|it| &it.host).chain([&self.reader]).for_each(|host| host.write_profile(&setting));
    }

    fn write(&mut self) {
        let key = self.choose(5);
        let requested = UtcTimestamp::now().0;
        match self.choose(4) {
            0 => self.member.run_etcdctl(&format!("del /k/{key}")),
            _ => self.member.run_etcdctl(&format!("put /k/{key} v{}", self.states.len())),
        };
        let confirmed = UtcTimestamp::now().0;
        self.states.push(TimedState { state: self.member.read_state(), requested, confirmed });
    }

    fn take_step(&mut self) {
        let number = self.choose(2);
        let step = self.choose(9);
        let FaultyHost { process, host, proxy } = &mut self.hosts[number];
        println!("{}: step {step} on host {number}", format_rfc3339(UtcTimestamp::now().0));
        match step {
            0 => *process = None,
            1 => process.iter().for_each(|process| process.send_signal(Signal::STOP)),
            2 => proxy.set_rule(|_| Some(S3Fault::Refuse(503))),
            3 => proxy.set_rule(|it| (it.number % 3 == 0).then_some(S3Fault::RefuseAfter(403))),
            4 => self.change_key(),
            5 => drop(self.reader.save_backup("--keep-last 1")),
            6 => {
                *process = None;
                *process = Some(host.spawn_follow(FOLLOW_OPTIONS));
            }
            _ => self.hosts[number].repair(),
        }
    }

    /// Reads a time. If it is offered, it must have a state that the cluster had then, and the same one as before.
    fn check_time(&mut self, time: i64) {
        let at = format_rfc3339(time);
        let output = self.reader.run(&format!("keys --db {BUCKET_LOCATION} --at {at} -o json"));
        let known = self.answers.iter().find(|(known, _)| *known == time).map(|(_, keys)| keys);
        if known.is_none() && has_error(&output, "not_restorable") {
            return;
        }
        let keys = parse_keys(&output);
        let first = self.states.iter().rposition(|it| it.confirmed <= time - MAX_EVENT_DELAY).unwrap_or(0);
        let possible: Vec<_> =
            self.states[first..].iter().filter(|it| it.requested <= time).map(|it| &it.state).collect();
        assert!(possible.iter().any(|state| state.keys == keys), "{at}: {keys:?} is none of {possible:?}");
        match known {
            Some(known) => assert_eq!(*known, keys, "{at}"),
            None => self.answers.push((time, keys)),
        }
    }

    fn check_newest_time(&mut self) {
        let rows = self.reader.run_json("backup list");
        if let Some(time) = rows.as_array().unwrap().iter().filter_map(|row| row["restorable_to"].as_str()).max() {
            self.check_time(chrono::DateTime::parse_from_rfc3339(time).unwrap().timestamp_nanos_opt().unwrap());
        }
    }

    fn finish(mut self) {
        self.hosts.iter_mut().for_each(FaultyHost::repair);
        self.write();
        self.reader.wait_until_stored(&self.states.last().unwrap().state);
        self.hosts.iter_mut().for_each(|host| host.process = None);
        let times = self.states.iter().skip(1).map(|it| it.requested).chain(self.answers.iter().map(|(time, _)| *time));
        times.collect::<Vec<_>>().into_iter().for_each(|time| self.check_time(time));
        assert!(!self.answers.is_empty());
        // The cluster has compacted nothing, so no revision is lost.
        self.states.iter().for_each(|it| self.reader.check_revision(&it.state));
        self.reader.run_json("backup list --check");
    }
}

impl FaultyHost {
    fn repair(&mut self) {
        self.proxy.clear();
        self.process.get_or_insert_with(|| self.host.spawn_follow(FOLLOW_OPTIONS)).send_signal(Signal::CONT);
    }
}

fn run_sequence(seed: u64, steps: usize) {
    let server = S3Server::start();
    let mut sequence = RandomSequence::start(seed, &server);
    for _ in 0..steps {
        sequence.take_step();
        sequence.write();
        let_seconds_pass(2);
        sequence.check_newest_time();
    }
    sequence.finish();
}

#[test]
fn offered_times_have_the_state_of_the_cluster_after_random_faults() {
    // The short sequence has a kill, a freeze, refused requests, a new key and a backup.
    let (seeds, steps) = if is_full_run() { (1..=4, 30) } else { (5..=5, 10) };
    std::thread::scope(|scope| {
        for seed in seeds {
            let thread = std::thread::Builder::new().name(format!("seed {seed}"));
            thread.spawn_scoped(scope, move || run_sequence(seed, steps)).unwrap();
        }
    });
}
