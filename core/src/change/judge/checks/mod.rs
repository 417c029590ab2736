//! The checks, grouped by subject. Each is a pure function over the facts.

mod addresses;
mod backups;
mod certificates;
mod data;
mod disk;
mod load;
mod members;
mod network;
mod not_checked;
mod settings;
mod space;
mod topology;
mod versions;

pub(crate) use addresses::{REACH_ALL, judge_silence};

pub(crate) use certificates::check_endpoints;

use super::facts::ClusterFacts;
use super::finding::ClusterFinding;
use super::remedy::add_conditions;

/// Runs all checks.
pub(crate) fn run_checks(facts: &ClusterFacts) -> Vec<ClusterFinding> {
    let mut found = Vec::new();
    addresses::check_addresses(facts, &mut found);
    data::check_data(facts, &mut found);
    certificates::check_certificates(facts, &mut found);
    space::check_space(facts, &mut found);
    disk::check_disks(facts, &mut found);
    load::check_load(facts, &mut found);
    network::check_network(facts, &mut found);
    topology::check_topology(facts, &mut found);
    versions::check_versions(facts, &mut found);
    settings::check_settings(facts, &mut found);
    backups::check_backups(facts, &mut found);
    not_checked::check_configured(facts, &mut found);
    not_checked::list_unchecked(facts, &mut found);

    // The advice for a member depends on the causes that were found.
    members::check_members(facts, &mut found);
    found.iter_mut().for_each(|finding| finding.remedy = add_conditions(&facts.view, &finding.remedy));
    found
}
