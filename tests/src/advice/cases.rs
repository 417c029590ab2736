//! The product of faults, data, victims and supervisors. A fixed seed chooses what a case leaves open.

use std::fmt;

use super::faults::{FAULTS, Fault};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervisor {
    Systemd,
    Docker,
    Kubelet,
}

pub struct AdviceCase {
    pub(super) fault: &'static Fault,
    pub(super) supervisor: Supervisor,
    /// A layout of `tests/machines/advice.sh`.
    pub(super) layout: &'static str,
    /// False if the victims have never started.
    pub(super) has_data: bool,
    /// The operator is on machine 1.
    pub(super) victims: Vec<usize>,
    /// The value of systemd's `Restart`.
    pub(super) policy: &'static str,
    pub(super) check: &'static str,
}

impl fmt::Display for AdviceCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data = if self.has_data { "data" } else { "new" };
        let victims: String = self.victims.iter().map(ToString::to_string).collect();
        write!(f, "{}/{data}/{}/{victims}/{}", self.fault.name, self.layout, self.policy)
    }
}

/// Hashes a text with FNV-1a, so that a new fault changes no other case.
fn draw(key: &str) -> usize {
    let hash = key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash >> 8) as usize
}

fn choose<T: Clone>(key: &str, choices: &[T]) -> Option<T> {
    choices.get(draw(key).checked_rem(choices.len())?).cloned()
}

/// Lists each fault that a supervisor can have, with and without data, in a shuffled order.
pub fn list_cases(supervisor: Supervisor) -> Vec<AdviceCase> {
    let own: &[&str] = match supervisor {
        Supervisor::Systemd => &["env", "yaml", "flags"],
        Supervisor::Docker => &["docker"],
        Supervisor::Kubelet => &["pod"],
    };

    let mut cases = Vec::new();
    for fault in FAULTS {
        for has_data in fault.has_data {
            let key = |dimension: &str| format!("{dimension} {} {has_data} {supervisor:?}", fault.name);
            let layouts: Vec<_> = fault.layouts.iter().copied().filter(|layout| own.contains(layout)).collect();
            let Some(layout) = choose(&key("layout"), &layouts) else { continue };

            cases.push(AdviceCase {
                fault,
                supervisor,
                layout,
                has_data: *has_data,
                victims: choose(&key("victims"), fault.victims).expect("a victim").to_vec(),
                policy: choose(&key("policy"), &["always", "on-abnormal"]).expect("a policy"),
                check: choose(&key("check"), fault.checks).expect("a check"),
            });
        }
    }

    cases.sort_by_key(|case| draw(&case.to_string()));
    cases
}
