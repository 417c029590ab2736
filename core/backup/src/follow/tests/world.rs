//! Performs the steps of a sequence. Only one process runs at a time, until it rests or a fault strikes it.

use std::rc::Rc;

use etcdsh_storage::format::encryption::Recipients;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::checks::{KEEP_BASES, KEEP_CHANGES, LocationChecker};
use super::cluster::SharedSite;
use super::follower::{FollowerTask, ModelFollower};
use super::host::{FaultKind, ModelHost, ModelJournal, RequestFault, TaskState};
use super::steps::{Dice, DiskLoss, FOLLOWER_SITES, Step};
use crate::copy::BackupCopier;
use crate::deletion::BackupDeleter;
use crate::follow::settings::FollowSettings;
use crate::history_map::HistoryMap;
use crate::log::copy::expire_copy;
use crate::log::spool::SegmentSpool;
use crate::metadata::file_name;
use crate::prelude::*;
use crate::retention::{RetentionRules, apply_rules};

/// The time between two probes.
const TICK: i64 = 500 * MILLISECOND;
const TICKS_PER_TURN: i64 = 3;
/// Keys that were made for this test.
const PUBLIC_KEYS: [&str; 2] = [
    "age1zx97x50gc8cqdf720q4x6gc8824fhkv4klc4rfj3gqersemyvfusn5enh5",
    "age1sfk0uzgkcaul6q3hcpnljydw383h64sh5v2v44shmarr4z87m99sakxn7z",
];
const PRIVATE_KEYS: &str = "AGE-SECRET-KEY-1UZSF9LW2CL2ZGC4627VZVDPZXKPATAT57ENG2JRK9Y8XRTDTLPRQXNHZ77\n\
                            AGE-SECRET-KEY-1U962TH5ZQDKE8426NEYVVVVME3A7XMFF3R0H3P2G57648EVM4VCQEDRAKQ\n";

pub(super) struct ModelWorld {
    pub(super) journal: Arc<ModelJournal>,
    dice: Dice,
    sites: [SharedSite; 2],
    followers: [Option<(Rc<ModelFollower>, LocalBoxFuture<'static, ()>)>; 3],
    /// The settings in the profile of all hosts.
    settings: FollowSettings,
    location: LocationChecker,
    copy: LocationChecker,
    ticks: i64,
    home: tempfile::TempDir,
}

fn keep_last(count: i64) -> RetentionRules {
    RetentionRules::parse([Some(count), None, None, None, None]).unwrap()
}

impl ModelWorld {
    pub(super) fn new(seed: u64) -> Self {
        // In memory, flushing a file costs nothing.
        let home = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        std::fs::write(home.path().join("identity"), PRIVATE_KEYS).unwrap();
        let journal = Arc::new(ModelJournal::default());
        let sites = [0, 1].map(|index| SharedSite::new(index, journal.now()));
        let [location, copy] =
            ["backups", "copy"].map(|name| LocationChecker::new(&home.path().join(name), &sites, &journal, seed));
        let settings = FollowSettings {
            recipients: Recipients::default(),
            keys: Vec::new(),
            can_decrypt: false,
            allow_plaintext: false,
            compress: false,
            keep_changes: Some(ElapsedTime(KEEP_CHANGES)),
            keep_bases: keep_last(KEEP_BASES),
            base_every: ElapsedTime(20 * SECOND),
            merge_every: ElapsedTime(16 * SECOND),
        };
        let dice = Dice::new(!seed);
        let followers = Default::default();
        ModelWorld { journal, dice, sites, followers, settings, location, copy, ticks: 0, home }
    }

    /// Runs steps. Then all faults end, and the present must become restorable, with one of the pair as a standby.
    pub(super) async fn run_steps(&mut self, steps: &[Step]) {
        for step in steps {
            self.run_step(self.aim_step(*step)).await;
        }
        let was_started =
            |index: &usize| steps.iter().any(|it| matches!(it, Step::Start { follower, .. } if follower == index));
        let used: Vec<usize> = (0..FOLLOWER_SITES.len()).filter(was_started).collect();
        let since = self.journal.now();
        for round in 0.. {
            for follower in used.iter().copied() {
                self.start_follower(follower, true).await;
            }
            self.run_step(Step::Run { seconds: 4, writes: 15 }).await;
            let is_current = |follower: &usize| self.location.offers_time_after(FOLLOWER_SITES[*follower], since);
            if used.iter().all(is_current) && self.is_recording(0) != self.is_recording(1) {
                break;
            }
            assert!(round < 10, "the recording does not recover");
        }
        self.location.check_all_ends().await;
        self.location.check_newest_state(since).await;
    }

    fn is_recording(&self, follower: usize) -> bool {
        self.followers[follower].as_ref().is_some_and(|(process, _)| {
            process.watch.borrow().is_some() && *process.host.gate.state.borrow() == TaskState::Resting
        })
    }

    /// Passes a step on to the other process of a pair, if it would have little effect on the one that it names.
    fn aim_step(&self, mut step: Step) -> Step {
        match &mut step {
            Step::Start { follower: follower @ 0..2, .. } if self.is_recording(*follower) => *follower ^= 1,
            Step::Stop { follower: follower @ 0..2 }
            | Step::Kill { follower: follower @ 0..2, .. }
            | Step::Lag { follower: follower @ 0..2, .. }
            | Step::Fail { follower: follower @ 0..2, fault: RequestFault { counts_reads: false, .. } }
                if self.is_recording(*follower ^ 1) =>
            {
                *follower ^= 1;
            }
            _ => {}
        }
        step
    }

    async fn run_step(&mut self, step: Step) {
        self.journal.advance(MILLISECOND);
        self.journal.add_line(format!("{step:?}"));
        let process = |follower: usize| self.followers[follower].as_ref().map(|(process, _)| Rc::clone(process));
        match step {
            Step::Run { seconds, writes } => {
                for _ in 0..seconds * SECOND / TICK {
                    self.run_tick(writes).await;
                }
            }
            Step::Jump { seconds } => self.journal.advance(seconds * SECOND),
            Step::Compact { site, back } => self.sites[site].lock().compact(back),
            Step::Restore { site, back, has_new_id } => {
                self.sites[site].lock().restore(back, has_new_id, self.journal.now());
            }
            Step::Backup { site, keep_last, has_key, fault } => self.run_backup(site, keep_last, has_key, fault).await,
            Step::Copy { fault } => self.copy_backups(fault).await,
            Step::Start { follower, has_key } => self.start_follower(follower, has_key).await,
            Step::Stop { follower } => {
                process(follower).into_iter().for_each(|process| process.is_stopping.set(true));
                self.give_turn(follower).await;
            }
            Step::Kill { follower, loss } => self.kill_follower(follower, loss),
            Step::Fail { follower, fault } => {
                process(follower).into_iter().for_each(|process| process.host.gate.set_fault(Some(fault)));
            }
            Step::Lag { follower, milliseconds } => {
                process(follower).into_iter().for_each(|process| process.lag.set(milliseconds * MILLISECOND));
            }
            Step::ChangeKey => self.change_key(),
            Step::ToggleCompression => {
                self.settings.compress ^= true;
                for (process, _) in self.followers.iter().flatten() {
                    process.settings.borrow_mut().compress = self.settings.compress;
                }
            }
            Step::Delete { is_history, allows_loss, fault } => {
                self.delete_backups(is_history, allows_loss, fault).await
            }
            Step::RemoveOldEntries => {
                for manifest in self.find_files("backups/changes/*/manifest") {
                    let entries = self.find_files(&format!("{}/*.json", manifest.display()));
                    entries.iter().skip(1).for_each(|entry| std::fs::remove_file(entry).unwrap());
                }
            }
            Step::RemoveSegment => {
                let segments = self.find_files("backups/changes/*/*/*.pb.gz*");
                if !segments.is_empty() {
                    std::fs::remove_file(self.dice.pick(&segments)).unwrap();
                    self.location.accept_damage();
                }
            }
        }
        self.location.check_contents().await;
        if let Step::Kill { follower, .. } | Step::Fail { follower, .. } | Step::Start { follower, .. } = step {
            for spool in self.find_files(&format!("follower{follower}/spool")) {
                self.location.check_unsent(&spool).await;
            }
        }
    }

    /// Lists the files that match a pattern, in the order of their names.
    fn find_files(&self, pattern: &str) -> Vec<PathBuf> {
        glob::glob(&self.home.path().join(pattern).to_string_lossy()).unwrap().map(|path| path.unwrap()).collect()
    }

    fn build_host(&self, name: &str) -> ModelHost {
        ModelHost::new(&self.home.path().join("backups"), name, &self.journal)
    }

    async fn run_tick(&mut self, writes: usize) {
        self.journal.advance(TICK);
        self.ticks += 1;
        for site in &self.sites {
            if self.dice.roll(100) < writes {
                site.lock().write_keys(&mut self.dice, self.journal.now());
            }
        }
        for (process, _) in self.followers.iter().flatten() {
            if *process.host.gate.state.borrow() != TaskState::Struck(FaultKind::Freeze) {
                process.record_events();
            }
        }
        self.give_turn(usize::try_from(self.ticks % TICKS_PER_TURN).unwrap()).await;
    }

    /// Lets the main task of a process run, unless a fault holds it up.
    async fn give_turn(&mut self, follower: usize) {
        let Some((process, task)) = &mut self.followers[follower] else { return };
        let mut state = process.host.gate.state.subscribe();
        if matches!(*state.borrow(), TaskState::Struck(_)) {
            return;
        }
        process.host.gate.state.send_replace(TaskState::Running);
        let end = tokio::select! {
            biased;
            () = task => None,
            state = state.wait_for(|state| *state != TaskState::Running) => Some(*state.unwrap()),
        };
        if end != Some(TaskState::Resting) {
            self.journal.add_line(format!("  {}: {end:?}", process.name));
        }
        if matches!(end, None | Some(TaskState::Struck(FaultKind::Kill))) {
            self.followers[follower] = None;
        }
    }

    /// Returns the settings of a command. The key is left out only after encrypted data were stored, so that must be
    /// refused.
    fn choose_settings(&self, site: usize, has_key: bool) -> FollowSettings {
        match has_key || !self.location.has_encrypted(site) {
            true => self.settings.clone(),
            false => FollowSettings { recipients: Recipients::default(), keys: Vec::new(), ..self.settings.clone() },
        }
    }

    fn change_key(&mut self) {
        let key = PUBLIC_KEYS[usize::from(self.settings.keys == PUBLIC_KEYS[..1])];
        (self.settings.recipients, self.settings.keys) = (Recipients::parse(&[key]).unwrap(), vec![key.to_owned()]);
        for (process, _) in self.followers.iter().flatten() {
            process.settings.replace(self.settings.clone());
        }
    }

    async fn start_follower(&mut self, follower: usize, has_key: bool) {
        if let Some((process, _)) = &self.followers[follower] {
            process.lag.set(0);
            process.host.gate.set_fault(None);
            process.host.gate.state.send_replace(TaskState::Resting);
        } else {
            let name = format!("follower{follower}");
            let site = FOLLOWER_SITES[follower];
            let host = self.build_host(&name);
            let process = Rc::new(ModelFollower {
                spool: Arc::new(SegmentSpool::acquire(&host.dirs.cwd.join("spool")).unwrap().unwrap()),
                settings: self.choose_settings(site, has_key).into(),
                site: self.sites[site].clone(),
                name,
                host,
                watch: None.into(),
                lag: 0.into(),
                is_stopping: false.into(),
            });
            self.followers[follower] = Some((Rc::clone(&process), FollowerTask::run(process).boxed_local()));
        }
        self.give_turn(follower).await;
    }

    fn kill_follower(&mut self, follower: usize, loss: DiskLoss) {
        self.followers[follower] = None;
        match loss {
            DiskLoss::Nothing => {}
            DiskLoss::EndOfOpenSegment => {
                for path in self.find_files(&format!("follower{follower}/spool/*.open")) {
                    let file = std::fs::File::options().write(true).open(path).unwrap();
                    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
                }
            }
            DiskLoss::StateDirectory => {
                let spools = self.find_files(&format!("follower{follower}/spool"));
                spools.iter().for_each(|spool| std::fs::remove_dir_all(spool).unwrap());
            }
        }
    }

    async fn run_backup(&mut self, site: usize, count: i64, has_key: bool, fault: Option<RequestFault>) {
        let host = self.build_host(&format!("cron{site}"));
        let settings = self.choose_settings(site, has_key);
        host.gate.set_fault(fault);
        let run = async {
            let (target, backup, snapshot) = host.save_snapshot(&self.sites[site], &settings, None).await?;
            self.location.accept_retention(&backup, count);
            apply_rules(
                &host.build_context(),
                &target,
                (&backup, &snapshot),
                &self.sites[site].connect(),
                keep_last(count),
            )
            .await
        };
        if let Err(error) = run.await {
            let is_refused = fault.is_some() && error.code() == codes::STORE_DENIED;
            let is_plain = settings.keys.is_empty() && error.code() == codes::ENCRYPTION_REQUIRED;
            assert!(is_refused || is_plain, "`backup run` has failed: {}", error.to_single_line());
        }
    }

    async fn delete_backups(&mut self, is_history: bool, allows_loss: bool, fault: Option<RequestFault>) {
        let host = self.build_host("operator");
        let backups = host.repository.list_snapshots().await.unwrap().backups;
        if backups.is_empty() {
            return;
        }
        let chosen = self.dice.pick(&backups);
        let delete = async || {
            let ctx = host.build_context();
            let catalog = host.repository.read_catalog().await?;
            let deleter = BackupDeleter { repository: &host.repository, catalog: &catalog, allows_loss };
            let plan = if is_history {
                deleter.plan_history(&ctx, chosen.history_id()).await?
            } else {
                deleter.plan_backup(&ctx, &file_name(&chosen.path)).await?
            };
            let is_allowed = plan.refusal.is_none();
            if is_allowed {
                deleter.delete(&ctx, plan).await?;
            }
            Ok::<_, Error>(is_allowed)
        };
        host.gate.set_fault(fault);
        let is_deleted = match delete().await {
            Err(error) if error.code() == codes::STORE_DENIED => delete().await.unwrap(),
            done => done.unwrap(),
        };
        if is_deleted {
            self.journal.add_line(format!("  deleted {} of history {}", file_name(&chosen.path), chosen.history_id()));
            self.location.accept_deletion(&chosen, is_history, allows_loss);
        }
    }

    async fn copy_backups(&mut self, fault: Option<RequestFault>) {
        let source = self.build_host("copier");
        let target = ModelHost::new(&self.home.path().join("copy"), "copier", &self.journal);
        target.gate.set_fault(fault);
        let from = &source.repository;
        let to = &target.repository;
        let ctx = source.build_context();
        let copy = async {
            let catalog = from.read_catalog().await?;
            let known = to.read_catalog().await?;
            let histories = HistoryMap::build(&ctx, (&catalog, &known), None).await;
            let catalog = histories.apply_to(catalog);
            let copier = BackupCopier { from, to, recipients: &self.settings.recipients, histories: &histories };
            copier.copy_snapshots(&ctx, &catalog.list_missing_in(&known)).await?;
            for log in &catalog.logs.logs {
                match copier.copy_log(&ctx, log.manifest.history_id).await {
                    // The copy must still have all times that the source has.
                    Err(error) if error.code() == codes::BACKUP_CHANGED && self.location.is_damaged => {}
                    copied => drop(copied?),
                }
            }
            for log in &to.list_logs().await?.logs {
                expire_copy(&ctx, to, (log, None), self.settings.keep_changes).await?;
            }
            Ok::<_, Error>(())
        };
        let copied = copy.await;
        self.copy.expect_copy_of(&self.location, copied.is_ok());
        if let Err(error) = copied {
            assert!(fault.is_some(), "`backup copy` has failed: {}", error.to_single_line());
        }
        self.copy.check_contents().await;
    }
}
