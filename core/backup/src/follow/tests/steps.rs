//! The steps of a sequence, and their generator.

use etcdsh_storage::fixtures::NumberGenerator;

use super::host::{FaultKind, RequestFault};

/// The site of each `backup follow`: a pair for the first cluster, and one for the other cluster with the same ID.
pub(super) const FOLLOWER_SITES: [usize; 3] = [0, 0, 1];
const STEP_COUNT: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Time passes. Each tick has a write with this chance in percent.
    Run {
        seconds: i64,
        writes: usize,
    },
    /// Time passes while no process runs.
    Jump {
        seconds: i64,
    },
    Compact {
        site: usize,
        back: i64,
    },
    /// The cluster loses its last revisions.
    Restore {
        site: usize,
        back: i64,
        has_new_id: bool,
    },
    Backup {
        site: usize,
        keep_last: i64,
        has_key: bool,
        fault: Option<RequestFault>,
    },
    Copy {
        fault: Option<RequestFault>,
    },
    /// Starts a `backup follow`, or wakes it.
    Start {
        follower: usize,
        has_key: bool,
    },
    Stop {
        follower: usize,
    },
    Kill {
        follower: usize,
        loss: DiskLoss,
    },
    Fail {
        follower: usize,
        fault: RequestFault,
    },
    /// The watch gets its events late.
    Lag {
        follower: usize,
        milliseconds: i64,
    },
    ChangeKey,
    ToggleCompression,
    /// `backup delete` for any one backup, or for its history. After a fault it is repeated.
    Delete {
        is_history: bool,
        allows_loss: bool,
        fault: Option<RequestFault>,
    },
    /// A lifecycle rule removes all manifest entries but the newest.
    RemoveOldEntries,
    RemoveSegment,
}

/// What a host loses when its process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskLoss {
    Nothing,
    EndOfOpenSegment,
    StateDirectory,
}

/// The source of all choices of a sequence.
pub(super) struct Dice(NumberGenerator);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Dice(NumberGenerator::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1))
    }

    pub(super) fn roll(&mut self, end: usize) -> usize {
        self.0.next_below(end)
    }

    /// Returns a number between two others, or one of them.
    pub(super) fn roll_between(&mut self, first: i64, last: i64) -> i64 {
        first + i64::try_from(self.roll(usize::try_from(last - first).unwrap() + 1)).unwrap()
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.roll(choices.len())].clone()
    }

    fn roll_fault(&mut self, kinds: &[FaultKind]) -> RequestFault {
        let counts_reads = self.roll(3) == 0;
        RequestFault { kind: self.pick(kinds), skipped: self.roll(if counts_reads { 20 } else { 5 }), counts_reads }
    }

    /// Returns steps in which the writer is held up for so long that the standby takes over, and then goes on.
    fn roll_takeover(&mut self) -> [Step; 5] {
        let kind = self.pick(&[FaultKind::Hang, FaultKind::Freeze]);
        let meanwhile = [Step::RemoveOldEntries, Step::RemoveOldEntries, Step::Compact { site: 0, back: 0 }];
        [
            Step::Fail { follower: 0, fault: RequestFault { kind, skipped: self.roll(4), counts_reads: false } },
            Step::Run { seconds: self.pick(&[22, 30]), writes: 40 },
            self.pick(&meanwhile),
            Step::Start { follower: 0, has_key: true },
            Step::Run { seconds: 8, writes: 40 },
        ]
    }

    fn roll_run(&mut self) -> Step {
        Step::Run { seconds: self.pick(&[1, 2, 3, 7, 10]), writes: self.pick(&[0, 15, 40, 80]) }
    }
}

pub(super) fn generate_steps(seed: u64) -> Vec<Step> {
    let mut dice = Dice::new(seed);
    // Encryption is slow in a debug build, and so is a second cluster.
    let has_keys = dice.roll(12) == 0;
    let followers = if dice.roll(5) == 0 { 3 } else { 2 };
    let mut steps: Vec<_> = (0..followers).map(|follower| Step::Start { follower, has_key: true }).collect();
    steps.push(dice.roll_run());
    let mut takeover_at = Some(dice.roll(2 * STEP_COUNT));
    while steps.len() < STEP_COUNT {
        if takeover_at.take_if(|at| *at <= steps.len()).is_some() {
            steps.extend(dice.roll_takeover());
        }
        let follower = dice.roll(followers);
        let has_key = !has_keys || dice.roll(3) > 0;
        let site = FOLLOWER_SITES[follower];
        let fault = Some(dice.roll_fault(&[FaultKind::Refuse(1)]));
        let fault = fault.filter(|_| dice.roll(4) == 0);
        let losses = [DiskLoss::Nothing, DiskLoss::EndOfOpenSegment, DiskLoss::StateDirectory];
        let kinds = [FaultKind::Refuse(1), FaultKind::Refuse(12), FaultKind::Hang, FaultKind::Freeze, FaultKind::Kill];
        steps.push(match dice.roll(if has_keys { 38 } else { 32 }) {
            0..7 => Step::Start { follower, has_key },
            7..9 => Step::Stop { follower },
            9..12 => Step::Kill { follower, loss: dice.pick(&losses) },
            12..18 => Step::Fail { follower, fault: dice.roll_fault(&kinds) },
            18..20 => Step::Lag { follower, milliseconds: dice.pick(&[0, 1000, 3000, 7000]) },
            20..22 => Step::Compact { site, back: dice.pick(&[0, 1, 5]) },
            22..24 => Step::Restore { site, back: dice.pick(&[0, 1, 3, 10, 1000]), has_new_id: dice.roll(3) == 0 },
            24..27 => Step::Backup { site, keep_last: dice.roll_between(1, 2), has_key, fault },
            27 => Step::Copy { fault },
            28..30 => Step::RemoveOldEntries,
            30 => Step::RemoveSegment,
            31 => Step::Jump { seconds: dice.pick(&[20, 4000]) },
            _ => Step::ChangeKey,
        });
        if dice.roll(3) > 0 {
            steps.push(dice.roll_run());
        }
    }
    for _ in 0..2 {
        steps.insert(dice.roll(steps.len()), Step::ToggleCompression);
    }
    for _ in 0..4 {
        let refusal = dice.roll_fault(&[FaultKind::Refuse(1)]);
        let fault = (dice.roll(3) == 0).then_some(refusal);
        let step = Step::Delete { is_history: dice.roll(2) == 0, allows_loss: dice.roll(3) > 0, fault };
        steps.insert(steps.len() - dice.roll(STEP_COUNT / 2), step);
    }
    steps
}
