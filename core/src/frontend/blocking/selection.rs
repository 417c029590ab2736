//! Keeps a call on its cluster: the one that a run has recorded, and the one in the commands that the call prints.

use std::cell::LazyCell;
use std::sync::Arc;

use etcdsh_base::args::Kind;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::report::OperationOutput;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Record;
use etcdsh_client::profile::{Profile, SettingTexts, StoredSelection};
use etcdsh_client::rpc::read_remembered_members;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::DataSource;
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::{Capability, OperationEffect};
use etcdsh_observe::local_history::origins::{TwinOrigins, find_twins, record_origin};
use etcdsh_observe::local_history::runs::{find_last_resume, find_run};

use super::OperationCall;
use crate::catalogue::CATALOGUE;
use crate::printed_command::completion::complete_message;

/// Returns the ID and the selection of the run that a call is about. The operation reports a run that does not exist.
fn find_run_selection(entry: &CatalogueEntry, args: &Record, dirs: &CallerDirs) -> Option<(String, StoredSelection)> {
    let param = entry.all_params().find(|param| matches!(param.kind, Kind::Run { .. }))?;
    let run = find_last_resume(&dirs.state, find_run(&dirs.state, args.get(param.name)?.as_text()?).ok()?);
    Some((run.id, run.selection?))
}

/// Returns the cluster of the run that a call is about, unless the call names one itself.
pub(super) fn find_cluster_of_run(call: &OperationCall<'_>) -> Result<Option<Profile>> {
    let Some(DataSource::Cluster(current)) = &call.source else { return Ok(None) };
    if current.is_named() {
        return Ok(None);
    }

    let Some((id, selection)) = find_run_selection(call.entry, &call.args, call.dirs) else { return Ok(None) };
    let help = format!("the journal of run {id} has this selection; `--profile` or `--endpoints` replaces it");
    selection.apply_to(current, call.dirs).map(Some).map_err(|error| error.with_help(&help))
}

/// Returns true if a call may read or write the local history. Plain reads have to be fast.
pub(super) fn uses_history(entry: &CatalogueEntry, args: &Record) -> bool {
    let has_time = entry.all_params().any(|param| param.kind == Kind::Time && args.get(param.name).is_some());
    let is_change = entry.spec.effect != OperationEffect::Reads && entry.spec.capability != Capability::Files;
    is_change || entry.spec.examines_hosts || entry.has_verdict() || has_time
}

/// Looks for other clusters with the same ID.
///
/// # Errors
/// The call is about a run on one of them.
pub(super) async fn separate_twins(entry: &CatalogueEntry, ctx: &CallContext<'_>, args: &Record) -> Result<()> {
    let Ok(profile) = ctx.require_settings() else { return Ok(()) };
    let dirs = ctx.caller_dirs();
    find_twins(dirs, profile).await;

    match find_run_selection(entry, args, dirs) {
        Some((id, run)) if TwinOrigins::read(&dirs.state).differ(Some(&run.origin()), dirs.origin.as_deref()) => {
            let planned = escape_word(run.profile_name().unwrap_or(&run.addresses.join(",")));
            Err(RunOfTwin { id, planned, found: ctx.name_source() }.into())
        }
        _ => Ok(()),
    }
}

/// Records the cluster ID that a call has found, so that later calls at other addresses can compare theirs.
pub(super) fn remember_origin(ctx: &CallContext<'_>) {
    let Ok(used) = ctx.require_settings() else { return };
    let Some(selected) = (ctx.current_profile)() else { return };

    // Some operations connect by themselves.
    let remembered = || Some(read_remembered_members(&ctx.caller_dirs().state, used)?.cluster_id);
    if let Some(cluster_id) = ctx.cluster.as_ref().and_then(|cluster| cluster.cluster_id()).or_else(remembered) {
        record_origin(ctx.caller_dirs(), &selected, cluster_id);
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} was on {planned}; {found} has the same ID, but is another cluster")]
#[info(code = "cluster_mismatch", argument = "id", sent = SendState::Never)]
#[help("omit `--profile` and `--endpoints` to use the cluster of the run")]
struct RunOfTwin {
    id: String,
    planned: String,
    found: String,
}

/// Adds the selection of a call to the commands in everything that it says.
pub(super) struct CommandCompleter<'c> {
    /// A call without a cluster reads the settings only if it prints a command.
    options: LazyCell<SettingTexts, Box<dyn FnOnce() -> SettingTexts + 'c>>,
}

impl<'c> CommandCompleter<'c> {
    pub(super) fn new(call: &OperationCall<'c>) -> Self {
        let OperationCall { entry, dirs, current_profile, .. } = *call;
        let own = call.source.as_ref().and_then(DataSource::profile).map(Profile::list_options);
        let args = if own.is_none() { call.args.clone() } else { Record::new() };

        let list_options = move || {
            let of_run = || find_run_selection(entry, &args, dirs).map(|(_, selection)| selection.settings);
            own.or_else(of_run).or_else(|| Some(current_profile()?.list_options())).unwrap_or_default()
        };
        CommandCompleter { options: LazyCell::new(Box::new(list_options)) }
    }

    pub(super) fn complete_text(&self, text: &str) -> String {
        if text.contains('`') { complete_message(CATALOGUE, text, &self.options) } else { text.to_owned() }
    }

    pub(super) fn complete_result(&self, result: Result<OperationOutput>) -> Result<OperationOutput> {
        match result {
            Ok(OperationOutput::Value(value)) => {
                Ok(OperationOutput::Value(value.map_messages(&|text| self.complete_text(text))))
            }
            Ok(OperationOutput::Stream(rows)) => {
                let options = self.options.clone();
                Ok(OperationOutput::Stream(rows.map_error(move |error| complete_error(error, options.clone()))))
            }
            Err(error) => Err(complete_error(error, self.options.clone())),
        }
    }
}

pub(super) fn complete_error(error: Error, mut options: SettingTexts) -> Error {
    // The remedy of a denial is for an administrator, who has another login.
    if error.code() == codes::PERMISSION_DENIED {
        let login = if options.contains_key("user") { ["user", "password_file"] } else { ["cert", "key"] };
        options.retain(|name, _| !login.contains(&name.as_str()));
    }

    error.map_messages(Arc::new(move |text| complete_message(CATALOGUE, text, &options)))
}
