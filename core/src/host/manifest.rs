//! Reads and sets the flags of etcd's command in the manifest of a static pod. The manifest is edited as text, so that everything
//! else stays as it is, including comments and order.

use std::borrow::Borrow;
use std::ops::Range;

use super::flags;

/// A flag in a manifest: `- --name=value`, with optional quotes and an optional comment.
struct ManifestFlag<'l> {
    before: &'l str,
    quote: &'static str,
    flag: &'l str,
    /// None if there is no `=value`.
    value: Option<&'l str>,
    after: &'l str,
}

/// Splits a list item into the text before its value, the quote, the value, and the rest of the line.
fn parse_list_item(line: &str) -> Option<(&str, &'static str, &str, &str)> {
    let dash = line.find("- ")?;
    let (before, rest) = line.split_at_checked(dash + 2)?;
    if !before.trim_start().starts_with("- ") {
        return None;
    }
    let start = rest.len() - rest.trim_start().len();
    let (before, rest) = line.split_at_checked(before.len() + start)?;
    for quote in ["\"", "'"] {
        if let Some((text, after)) = rest.strip_prefix(quote).and_then(|rest| rest.split_once(quote)) {
            return Some((before, quote, text, after));
        }
    }
    // A comment begins after a space or tab.
    let end = [" #", "\t#"].iter().filter_map(|mark| rest.find(mark)).min().unwrap_or(rest.len());
    let end = rest.split_at_checked(end)?.0.trim_end().len();
    let (text, after) = rest.split_at_checked(end)?;
    Some((before, "", text, after))
}

fn parse_flag(line: &str) -> Option<ManifestFlag<'_>> {
    let (before, quote, word, after) = parse_list_item(line)?;
    let plain = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    Some(match plain.split_once('=') {
        Some((flag, value)) => ManifestFlag { before, quote, flag, value: Some(value), after },
        None => ManifestFlag { before, quote, flag: plain, value: None, after },
    })
}

/// Returns the line range of etcd's container. Other containers in the pod may have flags with the same names.
fn find_etcd_container(manifest: &str) -> Range<usize> {
    let lines: Vec<&str> = manifest.lines().collect();
    let all = 0..lines.len();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let begins = |line: &str| line.trim_start().starts_with("- ");
    let says_nothing = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    let Some(head) = lines.iter().position(|line| line.trim() == "containers:") else { return all };
    let behind = || lines.iter().enumerate().skip(head + 1).filter(|(_, line)| !says_nothing(line));
    let Some(dash) = behind().next().filter(|(_, line)| begins(line)).map(|(_, line)| indent(line)) else { return all };
    let over = |line: &str| indent(line) < dash || indent(line) == dash && !begins(line);
    let end = behind().find(|(_, line)| over(line)).map_or(lines.len(), |(at, _)| at);
    let starts = behind().filter(|(at, line)| *at < end && indent(line) == dash).map(|(at, _)| at);
    let starts: Vec<usize> = starts.collect();
    let ends = starts.iter().skip(1).copied().chain([end]);
    let runs_etcd = |range: &Range<usize>| {
        let words = |line: &str| -> bool {
            let listed = parse_list_item(line).map(|(_, _, word, _)| word);
            let inline = line.split_once("command:").map(|(_, rest)| rest.trim_matches([' ', '[', ']']));
            let first =
                inline.and_then(|words| words.split(',').next()).map(|word| word.trim_matches([' ', '"', '\'']));
            listed.into_iter().chain(first).any(|word| word == "etcd" || word.ends_with("/etcd"))
        };
        lines.get(range.clone()).unwrap_or_default().iter().any(|line| words(line))
    };
    let mut blocks = starts.iter().copied().zip(ends).map(|(start, end)| start..end);
    blocks.find(runs_etcd).unwrap_or(all)
}

fn etcd_flags(manifest: &str) -> impl Iterator<Item = ManifestFlag<'_>> {
    let within = find_etcd_container(manifest);
    manifest.lines().skip(within.start).take(within.len()).filter_map(parse_flag)
}

/// Returns the value of a flag of etcd's command.
pub(super) fn flag_value<'m>(manifest: &'m str, flag: &str) -> Option<&'m str> {
    etcd_flags(manifest).find(|line| line.flag == flag)?.value
}

/// Returns the value of a flag of etcd's command, which is empty for a flag without a value.
pub(super) fn flag_value_or_empty<'m>(manifest: &'m str, flag: &str) -> Option<&'m str> {
    etcd_flags(manifest).find(|line| line.flag == flag).map(|line| line.value.unwrap_or_default())
}

/// Returns the version in the tag of etcd's image, such as 3.6.16 for `registry.k8s.io/etcd:3.6.16-0`.
pub(super) fn image_version(manifest: &str) -> Option<&str> {
    let images = manifest.lines().filter_map(|line| line.trim().trim_start_matches("- ").strip_prefix("image:"));
    let names = images.filter_map(|image| image.trim().trim_matches(['"', '\'']).rsplit('/').next());
    let tag = names.filter_map(|name| name.strip_prefix("etcd:")).next()?;
    let tag = tag.trim_start_matches('v').split(['-', '@', '_']).next()?;
    crate::version::Version::parse(tag).map(|_| tag)
}

/// Returns why a start configuration cannot be written into a manifest, or none if it can.
pub(super) fn find_manifest_problem(manifest: &str) -> Option<String> {
    if let Some(line) = etcd_flags(manifest).find(|line| flags::DISCOVERY_FLAGS.contains(&line.flag)) {
        return Some(format!(
            "its command has --{}, which etcd does not accept together with an initial cluster",
            line.flag
        ));
    }
    let apart =
        |line: &ManifestFlag<'_>| line.value.is_none() && flags::START_FLAGS.iter().any(|(flag, _)| *flag == line.flag);
    if let Some(line) = etcd_flags(manifest).find(apart) {
        return Some(format!("--{} is not written as --{}=VALUE", line.flag, line.flag));
    }
    if flag_value(manifest, ANCHOR).is_none() {
        return Some(format!("it has no line `- --{ANCHOR}=…`, which marks etcd's command"));
    }
    None
}

/// The flag below which new flags are written. Every etcd that keeps its data has it.
pub(super) const ANCHOR: &str = "data-dir";

/// Raises the failure threshold of the startup probe to a day. A new member is not ready until it has received all data, and the kubelet
/// kills it when its startup probe, or else its liveness probe, has failed too often. The transfer would start over each time.
pub(super) fn extend_startup_probe(manifest: &str) -> String {
    let mut lines: Vec<&str> = manifest.lines().collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let within = find_etcd_container(manifest);
    let probe = |name: &str| {
        let head = within.clone().find(|at| lines.get(*at).is_some_and(|line| line.trim() == name))?;
        let (first, below) = lines.get(head..within.end)?.split_first()?;
        let len = below.iter().take_while(|line| indent(line) > indent(first)).count();
        Some((head, below.get(..len)?.to_vec(), " ".repeat(indent(first))))
    };
    let (startup, liveness) = (probe("startupProbe:"), probe("livenessProbe:"));
    let replaced = startup.as_ref().map_or(0, |(_, below, _)| below.len() + 1);
    let Some((head, mut below, margin)) = startup.or(liveness) else { return manifest.to_owned() };
    below.retain(|line| !line.trim_start().starts_with("failureThreshold:"));
    let (name, bound) = (format!("{margin}startupProbe:"), format!("{margin}  failureThreshold: {FAILURE_THRESHOLD}"));
    lines.splice(head..head + replaced, [name.as_str(), &bound].into_iter().chain(below));
    join_lines(&lines, manifest)
}

/// The failure threshold of the startup probe: a day, at one probe every 10 s.
const FAILURE_THRESHOLD: u32 = 8640;

/// Joins lines, with a line end after the last one only if the original text has one.
fn join_lines<L: Borrow<str>>(lines: &[L], from: &str) -> String {
    lines.join("\n") + if from.ends_with('\n') { "\n" } else { "" }
}

/// Sets the flags for variables of a start configuration in a manifest.
pub(super) fn set_start_flags(manifest: &str, variables: &[(&str, String)]) -> String {
    let flags = variables.iter().cloned().filter_map(|(variable, value)| {
        flags::START_FLAGS.iter().find(|(_, own)| *own == variable).map(|(flag, _)| (*flag, value))
    });
    set_flags(manifest, flags.collect())
}

/// Sets flags of etcd's command in a manifest.
pub(super) fn set_flags(manifest: &str, mut missing: Vec<(&str, String)>) -> String {
    let within = find_etcd_container(manifest);
    let mut lines: Vec<String> = Vec::new();
    let mut anchor = None;
    for (at, text) in manifest.lines().enumerate() {
        let line = parse_flag(text).filter(|_| within.contains(&at));
        let set = line.as_ref().and_then(|line| missing.iter().position(|(flag, _)| *flag == line.flag));
        match (line, set) {
            (Some(ManifestFlag { before, quote, after, .. }), Some(at)) => {
                let (flag, value) = missing.swap_remove(at);
                lines.push(format!("{before}{quote}--{flag}={value}{quote}{after}"));
            }
            (line, _) => {
                if let Some(line) = line.filter(|line| line.flag == ANCHOR) {
                    anchor = Some((lines.len() + 1, line.before.to_owned()));
                }
                lines.push(text.to_owned());
            }
        }
    }
    if let Some((at, before)) = anchor {
        let more = missing.iter().map(|(flag, value)| format!("{before}--{flag}={value}"));
        lines.splice(at..at, more.collect::<Vec<_>>());
    }
    join_lines(&lines, manifest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::StartConfiguration;

    const MANIFEST: &str = "apiVersion: v1
kind: Pod
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://10.0.0.1:2379 # the clients'
    - --data-dir=/var/lib/etcd
    - \"--initial-cluster=infra1=https://10.0.0.1:2380\"
    - --name=infra1
    image: etcd:3.6
  - name: --name=other
";

    fn start() -> StartConfiguration {
        StartConfiguration {
            name: "infra4".to_owned(),
            initial_cluster: "infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380".to_owned(),
            peer_urls: vec!["https://10.0.0.1:2380".to_owned()],
        }
    }

    #[test]
    fn version_is_read_from_the_etcd_image() {
        let version = |image: &str| image_version(&format!("  - image: {image}\n")).map(str::to_owned);
        for (image, expected) in [
            ("registry.k8s.io/etcd:3.6.16-0", Some("3.6.16")),
            ("\"quay.io/coreos/etcd:v3.5.35\"", Some("3.5.35")),
            ("localhost:5000/etcd:3.7.3@sha256:00", Some("3.7.3")),
            ("my-etcd:1.0.0", None),
            ("etcd:latest", None),
            ("etcd", None),
        ] {
            assert_eq!(version(image).as_deref(), expected, "{image}");
        }
        let beside = "    image: helper:9.9.9\n    image: etcd:3.6.16\n";
        assert_eq!(image_version(beside), Some("3.6.16"));
    }

    #[test]
    fn only_start_flags_are_changed() {
        insta::assert_snapshot!(set_start_flags(MANIFEST, &start().to_variables()), @r#"
        apiVersion: v1
        kind: Pod
        spec:
          containers:
          - command:
            - etcd
            - --advertise-client-urls=https://10.0.0.1:2379 # the clients'
            - --data-dir=/var/lib/etcd
            - --initial-advertise-peer-urls=https://10.0.0.1:2380
            - --initial-cluster-state=existing
            - "--initial-cluster=infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380"
            - --name=infra4
            image: etcd:3.6
          - name: --name=other
        "#);
        let once = set_start_flags(MANIFEST, &start().to_variables());
        assert_eq!(set_start_flags(&once, &start().to_variables()), once);
        assert!(once.ends_with('\n'));
        assert_eq!(flag_value(&once, "data-dir"), Some("/var/lib/etcd"));
    }

    #[test]
    fn other_containers_keep_their_flags() {
        let pod = "spec:
  hostNetwork: true
  initContainers:
  - args:
    - --name=etcd-disk
    - --data-dir=/scratch
  containers:
  - name: sidecar
    args:
    - --data-dir=/var/lib/backup
  - command: [\"/usr/local/bin/etcd\"]
    args:
    - \"--data-dir=/var/lib/etcd\" # on the fast disk
    - --name=infra1 # as its host
    # a remark
  - name: after
    args:
    - --name=after
    - --data-dir=/after
  volumes:
  - --name=volume
";
        let value_of = |flag| flag_value(pod, flag).unwrap();
        assert_eq!(
            (value_of("data-dir"), value_of("name"), find_manifest_problem(pod)),
            ("/var/lib/etcd", "infra1", None)
        );
        insta::assert_snapshot!(set_start_flags(pod, &start().to_variables()), @r#"
        spec:
          hostNetwork: true
          initContainers:
          - args:
            - --name=etcd-disk
            - --data-dir=/scratch
          containers:
          - name: sidecar
            args:
            - --data-dir=/var/lib/backup
          - command: ["/usr/local/bin/etcd"]
            args:
            - "--data-dir=/var/lib/etcd" # on the fast disk
            - --initial-cluster-state=existing
            - --initial-cluster=infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380
            - --initial-advertise-peer-urls=https://10.0.0.1:2380
            - --name=infra4 # as its host
            # a remark
          - name: after
            args:
            - --name=after
            - --data-dir=/after
          volumes:
          - --name=volume
        "#);
    }

    #[test]
    fn startup_probe_is_extended() {
        let pod = |probes: &str| {
            format!(
                "  containers:\n  - command:\n    - etcd\n{probes}    name: etcd\n  - name: after\n    startupProbe:\n      periodSeconds: 1\n"
            )
        };
        let probe = |name: &str, count: &str| {
            format!("    {name}:\n{count}      httpGet:\n        port: 2381\n      periodSeconds: 10\n")
        };
        let (few, many) = ("      failureThreshold: 24\n", "      failureThreshold: 8640\n");
        let (live, patient_probe) = (probe("livenessProbe", few), probe("startupProbe", many));
        for (before, after) in [
            (live.clone() + &probe("startupProbe", few), live.clone() + &patient_probe),
            (probe("startupProbe", ""), patient_probe.clone()),
            (live.clone(), patient_probe + &live),
            (String::new(), String::new()),
        ] {
            assert_eq!(extend_startup_probe(&pod(&before)), pod(&after));
            assert_eq!(extend_startup_probe(&pod(&after)), pod(&after));
        }
    }

    #[test]
    fn unsupported_manifest_is_refused() {
        assert_eq!(find_manifest_problem(MANIFEST), None);
        let bad = [
            "    - etcd\n    - --discovery-srv=a.test\n    - --data-dir=/x\n",
            "    - --data-dir=/x\n    - --initial-cluster\n    - a=http://a:1\n",
            "    - etcd\n",
        ];
        let problems = bad.map(|manifest| find_manifest_problem(manifest).unwrap());
        for (problem, flag) in problems.iter().zip(["--discovery-srv", "--initial-cluster=VALUE", "--data-dir="]) {
            assert!(problem.contains(flag), "{problem}");
        }
    }
}
