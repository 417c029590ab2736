//! The edits of a manifest for one start. Everything else stays as it is, including comments and order.

use std::ops::Range;

use crate::releases::SettingOrigin;
use crate::settings::files::text::{Splice, insert_lines, measure_column, slice, widen_to_lines};
use crate::settings::manifest::Manifest;
use crate::settings::{EtcdSettings, flag_for_variable};

/// The flag below which new flags are written. Every etcd that keeps its data has it.
const ANCHOR: &str = "data-dir";
/// The failure threshold of the startup probe: a day, at one probe every 10 s.
const FAILURE_THRESHOLD: u32 = 8640;

/// Returns etcd's settings, with the paths in the container. An invalid manifest has none.
pub(super) fn parse_settings(text: &str) -> EtcdSettings {
    Manifest::parse(text).map(|manifest| manifest.settings()).unwrap_or_default()
}

/// Returns the version in the tag of etcd's image, such as 3.6.16 for `registry.k8s.io/etcd:3.6.16-0`.
pub(super) fn image_version(text: &str) -> Option<String> {
    let manifest = Manifest::parse(text).ok()?;
    let tag = manifest.container.get_text("image")?.rsplit('/').next()?.strip_prefix("etcd:")?;

    let version = tag.trim_start_matches('v').split(['-', '@', '_']).next()?;
    etcdsh_base::version::Version::parse(version).map(|_| version.to_owned())
}

fn find_anchor(manifest: &Manifest<'_>) -> Option<Range<usize>> {
    let mut definitions = manifest.list_definitions().into_iter();
    definitions.rfind(|found| found.name == ANCHOR && found.origin == SettingOrigin::Flag)?.removal
}

/// Returns why no flag can be written into a manifest, or none if it can.
pub(super) fn find_manifest_problem(text: &str) -> Option<String> {
    if Manifest::parse(text).is_ok_and(|manifest| find_anchor(&manifest).is_some()) {
        return None;
    }
    Some(format!("the manifest has no line `- --{ANCHOR}=…`, which etcdsh needs to locate etcd's command"))
}

/// Raises the failure threshold of the startup probe to a day. A new member is not ready until it has received all
/// data, and the kubelet kills it when its startup probe, or else its liveness probe, has failed too often. The
/// transfer would start over each time.
pub(super) fn extend_startup_probe(text: &str) -> String {
    let mut edited = text.to_owned();
    for plan in [copy_liveness_probe, raise_threshold] {
        if let Some(splice) = plan(&edited) {
            splice.apply_to(&mut edited);
        }
    }
    edited
}

/// Gives a container without a startup probe one like its liveness probe.
fn copy_liveness_probe(text: &str) -> Option<Splice> {
    let container = Manifest::parse(text).ok()?.container;
    if !container.is_block || container.get("startupProbe").is_some() {
        return None;
    }

    let probe = container.find_entry("livenessProbe")?;
    let margin = " ".repeat(measure_column(text, probe.span.start));
    let copy = format!("{margin}startupProbe:{}", slice(text, probe.written.clone()));
    Some(insert_lines(text, widen_to_lines(text, probe.span.clone()).end, &copy))
}

fn raise_threshold(text: &str) -> Option<Splice> {
    let container = Manifest::parse(text).ok()?.container;
    let probe = container.get("startupProbe").filter(|probe| probe.is_block)?;
    if let Some(threshold) = probe.find_entry("failureThreshold") {
        return Some(Splice { range: threshold.written.clone(), text: format!(" {FAILURE_THRESHOLD}") });
    }

    let first = probe.entries().first()?.span.start;
    let column = measure_column(text, first);
    Some(insert_lines(text, first - column, &format!("{}failureThreshold: {FAILURE_THRESHOLD}", " ".repeat(column))))
}

pub(super) fn set_start_flags(text: &str, variables: &[(&str, String)]) -> String {
    // Each new flag goes above those that were added before.
    let set = |text: String, (name, value): &(&str, String)| set_flag(&text, &flag_for_variable(name), value);
    variables.iter().rev().fold(text.to_owned(), set)
}

/// Sets a flag of etcd's command, or its variable if the manifest has that.
pub(super) fn set_flag(text: &str, name: &str, value: &str) -> String {
    let plan = |manifest: Manifest<'_>| {
        let present = manifest.list_definitions().into_iter().rfind(|found| found.name == name);
        match present.and_then(|found| Some((found.value?, found.syntax))) {
            Some((range, syntax)) => Some(Splice { range, text: syntax.format_value(value).ok()? }),
            None => manifest.add_setting(find_anchor(&manifest)?, SettingOrigin::Flag, name, value).ok(),
        }
    };

    let mut edited = text.to_owned();
    if let Some(splice) = Manifest::parse(text).ok().and_then(plan) {
        splice.apply_to(&mut edited);
    }
    edited
}
