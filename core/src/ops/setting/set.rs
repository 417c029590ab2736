//! The operations `setting set` and `setting unset`.

use etcdsh_base::args::{Kind, Typed};
use etcdsh_change::actions::RestartMember;
use etcdsh_change::actions::change_settings::{MemberEdit, ValueChange};
use etcdsh_change::plan::hosts::{NoHostDriver, run_on_all};
use etcdsh_change::{ChangeArgs, ChangeOptions, ChangeReport};
use etcdsh_host::platform::{Platform, RancherProduct};
use etcdsh_host::releases::SettingOrigin;
use etcdsh_host::{
    FixedSettings, SettingEdit, SettingPlace, convert_setting_value, find_known_setting, mask_setting_value,
};
use etcdsh_observe::prediction::predict_settings;
use itertools::Itertools;

use super::addresses::{check_own_addresses, check_shared_port};
use super::peer_urls::{find_url_change, list_linked_peers};
use super::request::{
    RETENTION, check_retention_meaning, expand_for_member, list_setting_names, parse_assignments, parse_removals,
    refuse_others, suggest_name,
};
use super::rollout::{EditedMember, SettingRollout, find_host, is_overtaken, list_edits, observe_cluster_and_loops};
use crate::ops::prelude::*;
use crate::ops::rolling_restart::order_members;

/// One word or more.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(transparent)]
pub(crate) struct SettingWords(pub(crate) Vec<String>);

impl Typed for SettingWords {
    const KIND: Kind = Kind::List(&Kind::Text);
}

args! {
    pub struct SetArgs(
        /// Settings as NAME=VALUE. The name is that of etcd's flag or variable. In a value, {name} stands for each
        /// member's name, and {address} for the host of its peer URL.
        settings: SettingWords,
    ) {
        /// Members to change: names, IDs in hex, or URLs; by default all.
        members: Option<Vec<MemberRef>>,
        /// Time for which a restarted member must stay healthy before the next one is restarted.
        settle: ElapsedTime = "5s",
    }
}

pub(crate) struct SettingSet;

impl Operation for SettingSet {
    const SPEC: OperationSpec = OperationSpec {
        name: "setting set",
        summary: "Change etcd's settings, with a rolling restart.",
        details: "Each setting is edited in the file that defines it: an environment file, etcd's config file, a unit \
                  or a static pod manifest. Values such as 8GiB and 1d are converted to what etcd parses. The dry run \
                  shows the diff of each file. The command needs `hosts` in the profile.\n\n\
                  The members restart with the checks of `rolling-restart`. If a member does not serve with the new \
                  settings, loses a link to a peer, or rejects a client that was connected before, it gets its old files \
                  back, and the run stops. Members that are down are changed first, \
                  even without a quorum. `change undo` restores the old files.\n\n\
                  To change a setting that is not a tuning setting, pass `--allow setting_not_tuning`. With \
                  initial-advertise-peer-urls, the member list and the profile get the new URLs too. Names, \
                  directories and the settings of the first start cannot be changed.",
        search: &[
            "config",
            "configure",
            "flag",
            "quota",
            "compaction",
            "retention",
            "tune",
            "raise",
            "increase",
            "limit",
            "heartbeat",
            "timeout",
        ],
        examples: &[
            example!("Show the edits that raise the quota", settings = &["quota-backend-bytes=8GiB"], dry_run = true),
            example!(
                "Keep one day of history",
                settings = &["auto-compaction-mode=periodic", "auto-compaction-retention=1d"]
            ),
            example!(
                "Serve metrics at the address of each member",
                settings = &["listen-metrics-urls=http://{address}:2381"],
                allow = &["setting_not_tuning"]
            ),
            example!("Change one member", settings = &["log-level=debug"], members = &["infra2"]),
        ],
        suggested: &[("settings", list_setting_names)],
        value_names: &[("settings", "NAME=VALUE")],
        ..changes(Capability::Maintain)
    };
    type Args = ChangeArgs<SetArgs>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        let edits = parse_assignments(&args.settings.0)?;
        let request = SettingRequest { operation: Self::SPEC.name, edits, members: args.members, settle: args.settle };
        Box::pin(request.run(ctx, given, options)).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

args! {
    pub struct UnsetArgs(
        /// Names of etcd's flags or variables, also misspelled ones.
        names: SettingWords,
    ) {
        /// Members to change: names, IDs in hex, or URLs; by default all.
        members: Option<Vec<MemberRef>>,
        /// Time for which a restarted member must stay healthy before the next one is restarted.
        settle: ElapsedTime = "5s",
    }
}

pub(crate) struct SettingUnset;

impl Operation for SettingUnset {
    const SPEC: OperationSpec = OperationSpec {
        name: "setting unset",
        summary: "Remove settings of etcd, with a rolling restart.",
        details: "The members then use etcd's defaults. The checks and the restarts are those of `setting set`. The \
                  command also removes a misspelled setting that keeps members from starting.",
        search: &["config", "flag", "default", "reset", "typo"],
        examples: &[
            example!("Show the edits that restore the default quota", names = &["quota-backend-bytes"], dry_run = true),
            example!("Return one member to the default log level", names = &["log-level"], members = &["infra2"]),
        ],
        suggested: &[("names", list_setting_names)],
        value_names: &[("names", "NAME")],
        ..changes(Capability::Maintain)
    };
    type Args = ChangeArgs<UnsetArgs>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        let edits = parse_removals(&args.names.0)?;
        let request = SettingRequest { operation: Self::SPEC.name, edits, members: args.members, settle: args.settle };
        Box::pin(request.run(ctx, given, options)).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

struct SettingRequest {
    operation: &'static str,
    /// The values are as they were typed.
    edits: Vec<SettingEdit>,
    members: Option<Vec<MemberRef>>,
    settle: ElapsedTime,
}

impl SettingRequest {
    async fn run(self, ctx: &CallContext<'_>, given: Record, options: ChangeOptions) -> Result<ChangeReport> {
        let view = observe_cluster_and_loops(ctx).await?;
        let members = ctx.run_cancellable(self.read_members(ctx, &view)).await.map_err(Error::mark_not_sent)?;

        // The removal of a misspelled name that no file has is probably a mistake.
        for edit in self.edits.iter().filter(|edit| find_known_setting(&edit.name).is_none()) {
            let mut values = members.iter().filter_map(|member| member.edit.find_value(&edit.name));
            if values.all(|value| value.old.is_none())
                && let Some(suggestion) = suggest_name(&edit.name)
            {
                ctx.warn(format!("no member has a setting {}; {suggestion}", escape_word(&edit.name)));
            }
        }

        let rollout = SettingRollout {
            operation: self.operation,
            effect: self.describe_effect(),
            members,
            refusals: Vec::from_iter(refuse_others(&self.edits)),
            settle: self.settle.to_duration(),
        };
        rollout.run(ctx, view, given, options).await
    }

    fn describe_effect(&self) -> String {
        if self.operation == SettingUnset::SPEC.name {
            return format!("Unset {}", self.edits.iter().map(|edit| escape_word(&edit.name)).join(", "));
        }

        if self.edits.len() > 4 {
            return format!("Changed {} settings", self.edits.len());
        }
        let values = self.edits.iter().map(|edit| convert_edit(edit, None));
        format!("Set {}", values.map(|value| value.describe()).join(", "))
    }

    async fn read_members(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Result<Vec<EditedMember>> {
        let selected = match &self.members {
            Some(named) => order_members(view, Some(named.as_slice()))?,
            None => view.members.iter().filter(|listed| listed.member.has_started()).collect(),
        };

        ctx.require_cluster()?;
        let all: Vec<_> = view.members.iter().map(|listed| &listed.member).collect();
        let edits_of = |listed: &MemberView| expand_for_member(&self.edits, &listed.member);
        for (edits, members) in &selected.iter().chunk_by(|listed| edits_of(listed)) {
            check_own_addresses(&edits, &members.map(|listed| &listed.member).collect_vec(), &all)?;
        }

        if let Some(listed) = selected.iter().find(|listed| !view.hosting.can_control(&listed.member.name)) {
            return Err(self.explain_missing_host(ctx, listed));
        }
        run_on_all(selected, async |listed| self.read_member(ctx, view, listed).await).await
    }

    async fn read_member(
        &self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        listed: &MemberView,
    ) -> Result<EditedMember> {
        let name = &listed.member.name;
        let host = find_host(ctx, name)?;

        let mut interrupted = list_edits(ctx.resume_state()).into_iter().find(|edit| edit.restart.name == *name);
        if let (Some(edit), Some(run)) = (&interrupted, ctx.resume_state()) {
            if is_overtaken(ctx, &host, run, edit).await? {
                interrupted = None;
            } else {
                // This refuses a file that was edited after the run wrote it.
                host.is_setting_change_written(ctx, &edit.files).await?;
            }
        }

        // A member that is down probably has the release of the others.
        let installed = host.etcd_version(ctx).await.ok().flatten().and_then(|text| Version::parse(&text));
        let version = installed.or(listed.etcd_version()).or(view.oldest_version());
        let edits = expand_for_member(&self.edits, &listed.member);
        let edits = edits.iter().map(|edit| spell_for_version(edit, name, version)).collect::<Result<Vec<_>>>()?;
        let planned = host.read_setting_files(ctx).await?.plan_edits(&edits)?;
        planned.check_effect(name, &edits, version)?;

        let restart = RestartMember::new(listed.member.id, name);
        let edit = match interrupted {
            // Only the journal knows the old files of a member that has the new ones.
            Some(edit) if !edit.files.is_empty() => MemberEdit { restart, ..edit },
            _ => {
                let before = host.read_next_settings(ctx).await?;
                let find_old = |name: &str| before.find_setting(name).map(|old| mask_setting_value(name, &old.value));
                let values: Vec<_> = edits.iter().map(|edit| convert_edit(edit, find_old(&edit.name))).collect();
                check_retention_meaning(&values, find_old(RETENTION).as_deref())?;
                MemberEdit {
                    restart,
                    values,
                    files: planned.change,
                    peer_urls: find_url_change(&listed.member, &edits)?,
                }
            }
        };

        let settings = predict_settings(ctx, name, planned.settings, &edits);
        check_shared_port(&edits, &settings, version)?;

        let linked_peers = list_linked_peers(ctx, view, &edit).await?;
        let member = EditedMember::read(ctx, view, &host, edit, &settings).await?;
        Ok(EditedMember { linked_peers, diff: planned.diff, installer_note: planned.installer_note, ..member })
    }

    /// Says what to set by hand.
    fn explain_missing_host(&self, ctx: &CallContext<'_>, listed: &MemberView) -> Error {
        let fixed_by = match ctx.platform() {
            Platform::Rancher(RancherProduct::K3s) => Some(FixedSettings::K3s),
            Platform::Rancher(RancherProduct::Rke2) => Some(FixedSettings::Rke2),
            _ => None,
        };
        let place = SettingPlace { file: None, origin: SettingOrigin::Flag, fixed_by };
        let edits = self.edits.iter().map(|edit| place.describe_edit(&edit.name, edit.value.as_deref())).join("; ");

        let error = Error::from(NoHostDriver { member: listed.member.display_name() }).without_own_help();
        let error = error.with_help(&format!("on each member in turn, {edits}, and restart it"));
        if fixed_by.is_some() {
            error
        } else {
            error.with_help("to let etcdsh do that, write `hosts` with `profile init`")
        }
    }
}

/// Converts a typed value to what etcd parses.
fn convert_edit(edit: &SettingEdit, old: Option<String>) -> ValueChange {
    let convert = |typed: &String| {
        convert_setting_value(&edit.name, typed, SettingOrigin::Flag).unwrap_or_else(|_| typed.clone())
    };
    ValueChange { name: edit.name.clone(), old, new: edit.value.as_ref().map(convert) }
}

/// Adds or removes the prefix `experimental-`, as the member's release needs it.
fn spell_for_version(edit: &SettingEdit, member: &str, version: Option<Version>) -> Result<SettingEdit> {
    let (Some(known), Some(version), Some(_)) = (find_known_setting(&edit.name), version, &edit.value) else {
        return Ok(edit.clone());
    };

    match known.name_in(version) {
        Some(name) => Ok(SettingEdit { name, value: edit.value.clone() }),
        None => Err(SettingNotInRelease { member: member.to_owned(), name: edit.name.clone(), version }.into()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} runs etcd {version}, which has no setting {name}")]
#[info(code = "setting_invalid", member, sent = SendState::Never)]
#[help("omit the setting, or select the other members with `--members`")]
struct SettingNotInRelease {
    member: String,
    name: String,
    version: Version,
}
