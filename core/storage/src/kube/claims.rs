//! Whether a claim that is created again gets its old data. A claim keeps the name of its volume, so it binds to that
//! one or stays pending.

use itertools::Itertools;

use super::manifest::{find_field, find_text, is_kind, list_records};
use crate::screen::join_first_words;
use crate::units::{escape_word, quote_argument};
use crate::value::{Record, Value};

/// A bound volume would lose its claim without the test.
const RELEASE_PATCH: &str =
    r#"[{"op":"test","path":"/status/phase","value":"Released"},{"op":"remove","path":"/spec/claimRef/uid"}]"#;

/// What has become of the volume of a deleted claim, with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimOutlook {
    Retained(String),
    /// Its policy was to delete the data with the claim.
    Lost(String),
    /// It is not where the claim was read.
    Missing(String),
    Unbound,
}

impl ClaimOutlook {
    pub fn judge<'v>(claim: &Record, find_volume: impl FnOnce(&str) -> Option<&'v Record>) -> Self {
        let Some(name) = find_claimed_volume(claim) else { return ClaimOutlook::Unbound };
        match find_volume(name) {
            Some(volume) if is_retained(volume) => ClaimOutlook::Retained(name.to_owned()),
            Some(_) => ClaimOutlook::Lost(name.to_owned()),
            None => ClaimOutlook::Missing(name.to_owned()),
        }
    }
}

pub fn find_claimed_volume(claim: &Record) -> Option<&str> {
    find_text(claim, &["spec", "volumeName"]).filter(|volume| !volume.is_empty())
}

/// Returns the namespace and the name of a volume's claim.
pub fn find_claim_of(volume: &Record) -> Option<(&str, &str)> {
    let find = |name| find_text(volume, &["spec", "claimRef", name]);
    find("namespace").zip(find("name"))
}

/// Such a volume still names its former claim.
pub fn is_released(volume: &Record) -> bool {
    matches!(find_text(volume, &["status", "phase"]), Some("Released" | "Failed"))
}

pub(super) fn is_retained(volume: &Record) -> bool {
    matches!(find_text(volume, &["spec", "persistentVolumeReclaimPolicy"]), None | Some("Retain"))
}

/// Returns the warnings about claims, which are given with their names.
pub fn describe_claims(claims: &[(String, ClaimOutlook)]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut retained = Vec::new();

    for (claim, outlook) in claims {
        let pending = format!(
            "so the claim {} stays pending, and its pods do not start. For a new, empty volume, create the claim without \
             spec.volumeName",
            escape_word(claim)
        );
        match outlook {
            ClaimOutlook::Retained(volume) => retained.push(quote_argument(volume)),
            ClaimOutlook::Lost(volume) => warnings.push(format!(
                "the volume {} is probably lost, because its policy deletes it with its claim. It is not restored, {pending}",
                escape_word(volume)
            )),
            ClaimOutlook::Missing(volume) => {
                warnings.push(format!("the volume {} does not exist, {pending}", escape_word(volume)));
            }
            ClaimOutlook::Unbound => {}
        }
    }

    let unbound = claims.iter().filter(|(_, outlook)| *outlook == ClaimOutlook::Unbound);
    let unbound = unbound.map(|(claim, _)| escape_word(claim)).collect_vec();
    if !unbound.is_empty() {
        warnings.push(format!("these claims had no volume yet, and get an empty one: {}", join_first_words(&unbound)));
    }

    if !retained.is_empty() {
        warnings.push(format!(
            "a retained volume that still exists (kubectl reports AlreadyExists) is Released, and its claim stays pending \
             until you run \
             `kubectl patch pv {} --type json -p '{RELEASE_PATCH}'`",
            retained.join(" ")
        ));
    }
    warnings
}

/// Returns the first claim that a StatefulSet would create, because it does not exist.
pub fn find_missing_claim(set: &Record, exists: impl Fn(&str) -> bool) -> Option<String> {
    if !is_kind(set, "apps", "StatefulSet") {
        return None;
    }

    let find_number = |path: &[&str], default| match find_field(set, path) {
        Some(Value::Int(number)) => *number,
        _ => default,
    };
    let first = find_number(&["spec", "ordinals", "start"], 0);
    let ordinals = first..first.saturating_add(find_number(&["spec", "replicas"], 1));

    let name = find_text(set, &["metadata", "name"])?;
    let templates = list_records(set, &["spec", "volumeClaimTemplates"]).into_iter();
    let templates = templates.filter_map(|template| find_text(template, &["metadata", "name"]));
    let mut claims = templates.cartesian_product(ordinals).map(|(template, at)| format!("{template}-{name}-{at}"));
    claims.find(|claim| !exists(claim))
}
