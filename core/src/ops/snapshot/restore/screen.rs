//! What the restore of a cluster tells people.

use etcdsh_base::units::printable_text;
use etcdsh_change::actions::restore_cluster::ClusterCheck;
use etcdsh_host::platform::RancherProduct;
use itertools::Itertools;

use super::leases::describe_prefixes;
use super::plan::{Args, RestorePlan};
use crate::ops::prelude::*;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreMode {
    OnHosts,
    IntoDirectories,
    ByHand,
    /// The advice has the steps.
    ByPlatform(RancherProduct),
    Refused,
}

impl RestoreMode {
    pub(super) fn of(args: &Args) -> Self {
        match args.data_dirs {
            Some(_) => RestoreMode::IntoDirectories,
            None if args.hosts => RestoreMode::OnHosts,
            None => RestoreMode::ByHand,
        }
    }
}

/// Sends the screen of a restore, and adds the summary to its report.
pub(super) fn show_restore(ctx: &CallContext<'_>, mut report: RestorePlan, mode: RestoreMode) -> RestorePlan {
    report.summary = summarize(&report, &ctx.name_source(), mode);
    let mut screen = ResultScreen::from_summary(&report.summary);

    for (number, member) in (1..).zip(&report.members) {
        let name = escape_word(&member.name);
        let (title, command) = match (mode, &member.start_command) {
            (RestoreMode::ByHand, _) => (format!("{number}. For {name}, with all members stopped:"), &member.command),
            (_, Some(start)) => (format!("{number}. Start {name}:"), start),
            _ => continue,
        };
        // The screen would escape such characters, and a shell would read other ones.
        let command = printable_text(command.as_bytes()).unwrap_or("(not printable; see the result in JSON)");
        screen = screen.with_lines([title]).with_part(ScreenPart::Verbatim(format!("   {command}")));
    }

    let mut archives = report.members.iter().filter_map(|member| Some((&member.name, member.data_dir_aside.as_ref()?)));
    let is_named = archives.clone().any(|(_, path)| report.advice.iter().any(|line| line.contains(path)));
    if !is_named && let Some((name, path)) = archives.next() {
        let line = format!("The members' old data is archived. The archive of {} is {path}", escape_word(name));
        screen = screen.with_lines([line]);
    }

    ctx.show(screen.with_lines(describe_prefixes(&report.leased_keys)).with_lines(report.advice.clone()));
    report
}

fn summarize(report: &RestorePlan, cluster: &str, mode: RestoreMode) -> String {
    let state = match &report.moment {
        Some(moment) => format!("{moment}, revision {}", report.snapshot_revision),
        None => format!("revision {}", report.snapshot_revision),
    };
    let names = report.members.iter().map(|member| escape_word(&member.name)).join(", ");
    let new = format!("the new ID {} and revision {}", report.cluster_id, report.revision);

    match mode {
        RestoreMode::Refused => {
            format!("Dry run: the restore of {cluster} ({names}) to {state} would be refused.")
        }
        RestoreMode::ByHand => {
            format!("Nothing was changed. These commands restore {state}, as a cluster with {new}.")
        }
        RestoreMode::ByPlatform(product) => {
            format!("Nothing was changed. These steps restore {state} on {}.", product.name())
        }
        RestoreMode::IntoDirectories if !report.executed => {
            format!("Dry run: the data directories of {names} would be created from {state}.")
        }
        RestoreMode::IntoDirectories => {
            format!("Created the data directories of {names} from {state}, with {new}.")
        }
        RestoreMode::OnHosts if !report.executed => format!(
            "Dry run: {cluster} would be restored to {state}, without later writes.\n1. copy the data to the hosts of {names}\n\
             2. stop all members, and archive their data\n3. start them as a new cluster at revision {}, and compare them",
            report.revision
        ),
        RestoreMode::OnHosts => {
            let failures: Vec<_> = report.checks.iter().filter_map(ClusterCheck::describe_failure).collect();
            let count = report.members.len();
            let checked = if !failures.is_empty() {
                format!(", but {}", failures.join(", and "))
            } else if count > 1 && report.checks.iter().all(|check| check.ok.is_some()) {
                format!("; all {count} members agree")
            } else {
                String::new()
            };
            format!(
                "Restored {cluster} to {state} in {}{checked}.\nIt has {new}.\nRestart the clients that cache its data.",
                report.took.to_words()
            )
        }
    }
}
