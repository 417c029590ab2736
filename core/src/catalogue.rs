//! List of all operations, one line each. Both front ends are built from it.

use etcdsh_base::report::{Column, Row};
use etcdsh_change::ChangeOperation;
use etcdsh_change::plan::hosts::{HostTask, RestartTask};
use etcdsh_observe::call::operation::{CatalogueEntry, OperationList, make_entry};

use crate::ops;

/// All operations, in the order of the reference pages.
pub static CATALOGUE: &[CatalogueEntry] = &[
    make_entry::<ops::status::StatusOperation>(),
    make_entry::<ops::status::HealthOperation>(),
    make_entry::<ops::status::QuorumOperation>(),
    make_entry::<ops::can::CanOperation>(),
    make_entry::<ops::doctor::DoctorOperation>(),
    make_entry::<ops::top::TopOperation>(),
    make_entry::<ops::top::members::TopMembers>(),
    make_entry::<ops::top::keys::TopKeys>(),
    make_entry::<ops::top::clients::TopClients>(),
    make_entry::<ops::top::requests::TopRequests>(),
    make_entry::<ops::metrics::MetricsOperation>(),
    make_entry::<ops::maintain::MaintainOperation>(),
    make_entry::<ops::report::ReportOperation<FullCatalogue>>(),
    make_entry::<ops::record::RecordOperation>(),
    make_entry::<ops::alarm::AlarmList>(),
    make_entry::<ChangeOperation<ops::alarm::AlarmDisarm>>(),
    make_entry::<ops::hash::HashOperation>(),
    make_entry::<ops::cert::issue::CertIssue>(),
    make_entry::<ops::cert::CertList>(),
    make_entry::<ops::cert::renew::CertRenew>(),
    make_entry::<ops::upgrade_check::UpgradeCheck>(),
    make_entry::<ops::downgrade::DowngradeStatus>(),
    make_entry::<ops::downgrade::DowngradeValidate>(),
    make_entry::<ChangeOperation<ops::downgrade::DowngradeEnable>>(),
    make_entry::<ChangeOperation<ops::downgrade::DowngradeCancel>>(),
    make_entry::<ops::keys::GetOperation>(),
    make_entry::<ops::keys::KeysOperation>(),
    make_entry::<ops::ls::LsOperation>(),
    make_entry::<ops::history::HistoryOperation>(),
    make_entry::<ops::watch::WatchOperation>(),
    make_entry::<ops::usage::UsageOperation>(),
    make_entry::<ops::kube::list::KubeList>(),
    make_entry::<ops::kube::get::KubeGet>(),
    make_entry::<ops::kube::export::KubeExport>(),
    make_entry::<ops::kube::list::KubeUsage>(),
    make_entry::<ChangeOperation<ops::kube::repair::KubeRepair>>(),
    make_entry::<ChangeOperation<ops::put::PutOperation>>(),
    make_entry::<ops::edit::EditOperation>(),
    make_entry::<ChangeOperation<ops::delete::DeleteOperation>>(),
    make_entry::<ChangeOperation<ops::undelete::UndeleteOperation>>(),
    make_entry::<ChangeOperation<ops::import::ImportOperation>>(),
    make_entry::<ChangeOperation<ops::txn::TxnOperation>>(),
    make_entry::<ops::lock::LockOperation>(),
    make_entry::<ops::lease::LeaseList>(),
    make_entry::<ChangeOperation<ops::lease::LeaseGrant>>(),
    make_entry::<ChangeOperation<ops::lease::LeaseRenew>>(),
    make_entry::<ChangeOperation<ops::lease::LeaseRevoke>>(),
    make_entry::<ops::auth::AuthStatus>(),
    make_entry::<ChangeOperation<ops::auth::AuthEnable>>(),
    make_entry::<ChangeOperation<ops::auth::AuthDisable>>(),
    make_entry::<ops::user::UserList>(),
    make_entry::<ChangeOperation<ops::user::UserAdd>>(),
    make_entry::<ChangeOperation<ops::user::UserPassword>>(),
    make_entry::<ChangeOperation<ops::user::UserGrant>>(),
    make_entry::<ChangeOperation<ops::user::UserRevoke>>(),
    make_entry::<ChangeOperation<ops::user::UserDelete>>(),
    make_entry::<ops::role::RoleList>(),
    make_entry::<ChangeOperation<ops::role::RoleAdd>>(),
    make_entry::<ChangeOperation<ops::role::RoleGrant>>(),
    make_entry::<ChangeOperation<ops::role::RoleRevoke>>(),
    make_entry::<ChangeOperation<ops::role::RoleDelete>>(),
    make_entry::<ops::disk::DiskTest>(),
    make_entry::<ops::wal::WalList>(),
    make_entry::<ops::data_dir::DataDirRepair>(),
    make_entry::<ops::snapshot::SnapshotSave>(),
    make_entry::<ops::snapshot::SnapshotStatus>(),
    make_entry::<ops::snapshot::verify::SnapshotVerify>(),
    make_entry::<ops::snapshot::diff::SnapshotDiff>(),
    make_entry::<ops::snapshot::diff::SnapshotDiffKeys>(),
    make_entry::<ops::snapshot::restore::SnapshotRestore>(),
    make_entry::<ops::snapshot::restore::plan::SnapshotRestorePlan>(),
    make_entry::<ops::snapshot::restore::plan::RestoreCluster>(),
    make_entry::<ops::snapshot::drill::SnapshotDrill>(),
    make_entry::<ops::backup::run::BackupRun>(),
    make_entry::<ops::backup::follow::BackupFollow>(),
    make_entry::<ops::backup::list::BackupList>(),
    make_entry::<ops::backup::copy::BackupCopyOperation>(),
    make_entry::<ops::backup::delete::BackupDelete>(),
    make_entry::<ops::backup::accept::BackupAccept>(),
    make_entry::<ops::backup::extract::BackupExtract>(),
    make_entry::<ops::member::MemberList>(),
    make_entry::<ChangeOperation<ops::member::MemberAdd>>(),
    make_entry::<ChangeOperation<ops::member::MemberPromote>>(),
    make_entry::<ChangeOperation<ops::member::MemberRemove>>(),
    make_entry::<ChangeOperation<ops::member::MemberUpdate>>(),
    make_entry::<ChangeOperation<ops::member::replace::MemberReplace>>(),
    make_entry::<ChangeOperation<ops::member::stop::MemberStop>>(),
    make_entry::<ChangeOperation<ops::member::start::MemberStart>>(),
    make_entry::<ChangeOperation<ops::member::start::MemberRestart>>(),
    make_entry::<ChangeOperation<ops::member::archive::MemberArchive>>(),
    make_entry::<ops::member::logs::MemberLogs>(),
    make_entry::<ops::member::exec::MemberExec>(),
    make_entry::<ops::member::put_file::MemberPutFile>(),
    make_entry::<ops::recover::ClusterRecover>(),
    make_entry::<ChangeOperation<ops::leader::LeaderMove>>(),
    make_entry::<ChangeOperation<ops::rolling_restart::RollingRestart>>(),
    make_entry::<ops::setting::list::SettingList>(),
    make_entry::<ops::setting::set::SettingSet>(),
    make_entry::<ops::setting::set::SettingUnset>(),
    make_entry::<ChangeOperation<ops::compact::CompactOperation>>(),
    make_entry::<ChangeOperation<ops::defrag::DefragOperation>>(),
    make_entry::<ChangeOperation<ops::space::SpaceRecover>>(),
    make_entry::<ops::change::ChangeList>(),
    make_entry::<ops::change::ChangeShow>(),
    make_entry::<ops::change::ChangeResume<FullCatalogue>>(),
    make_entry::<ops::change::abandon::ChangeAbandon>(),
    make_entry::<ops::change::undo::ChangeUndo>(),
    make_entry::<ops::change::lock::ChangeLockOperation>(),
    make_entry::<ops::profile_init::ProfileInit>(),
    make_entry::<ops::profile::ProfileList>(),
    make_entry::<ops::profile::ProfileUse>(),
    make_entry::<ops::profile::edit::ProfileSet>(),
    make_entry::<ops::profile::edit::ProfileUnset>(),
    make_entry::<ops::profile::ProfileShow>(),
    make_entry::<ops::profile::ProfileEnv>(),
    make_entry::<ops::sandbox::SandboxStart>(),
    make_entry::<ops::sandbox::SandboxList>(),
    make_entry::<ops::sandbox::SandboxStop>(),
    make_entry::<ops::sandbox::SandboxResume>(),
    make_entry::<ops::sandbox::SandboxRestart>(),
    make_entry::<ops::sandbox::SandboxBreak>(),
];

/// Access to [`CATALOGUE`] for operations, which cannot import it.
struct FullCatalogue;

impl OperationList for FullCatalogue {
    fn entries() -> &'static [CatalogueEntry] {
        CATALOGUE
    }

    fn find_entry(name: &str) -> Option<&'static CatalogueEntry> {
        find_entry(name)
    }
}

/// Functions that one front end defines itself, because they belong to its language and not to etcd: the name there,
/// and the reason. The parity test allows exactly these besides the catalogue.
pub const HAND_WRITTEN: &[(&str, &str)] = &[
    ("nu: etcd", "shows the help of all subcommands, which is not an operation on a cluster"),
    ("nu: etcd display", "formats a result for the hook, as the other front ends do by themselves"),
    ("nu: etcd display-hook", "lets Nushell show results as the command line does"),
    ("nu: etcd with", "runs a block; a Rhai script has its connection and its dry run already"),
    ("rhai: ask", "prompts the user; Nushell has `input`"),
    ("rhai: assert", "is part of the script testing API"),
    ("rhai: assert_eq", "is part of the script testing API"),
    ("rhai: assert_throws", "is part of the script testing API"),
    ("rhai: assume_alarm", "is part of the script testing API"),
    ("rhai: assume_answer", "is part of the script testing API"),
    ("rhai: assume_backup_age", "is part of the script testing API"),
    ("rhai: assume_cluster", "is part of the script testing API"),
    ("rhai: assume_disk_full", "is part of the script testing API"),
    ("rhai: assume_down", "is part of the script testing API"),
    ("rhai: assume_no_quorum", "is part of the script testing API"),
    ("rhai: assume_up", "is part of the script testing API"),
    ("rhai: dedup", "reports the errors of its closure, which Rhai's own ignores"),
    ("rhai: effects", "is part of the script testing API"),
    ("rhai: order", "reports the errors of its closure, which Rhai's own ignores"),
    ("rhai: order_by", "reports the errors of its closure, which Rhai's own ignores"),
    ("rhai: run_script", "is part of the script testing API"),
    ("rhai: base64_decode", "decodes base64; Nushell has `decode base64`"),
    ("rhai: base64_encode", "encodes base64; Nushell has `encode base64`"),
    ("rhai: blob", "refuses a length that would exhaust the memory, unlike Rhai's own"),
    ("rhai: confirm", "prompts the user; Nushell has `input`"),
    ("rhai: connect", "returns a cluster handle, which only Rhai has"),
    ("rhai: create_dir", "creates a directory; Nushell has `mkdir`"),
    ("rhai: defer", "runs a closure when the script ends; Nushell has `finally`"),
    ("rhai: delete_file", "deletes a file; Nushell has `rm`"),
    ("rhai: env", "reads a variable; Nushell has `$env`"),
    ("rhai: exit", "sets the exit code, unlike Rhai's own"),
    ("rhai: file_exists", "looks for a file; Nushell has `path exists`"),
    ("rhai: filter", "filters a stream; Nushell has `where`"),
    ("rhai: first", "reads one row; Nushell has `first`"),
    ("rhai: format_duration", "writes a duration, for which Nushell has a type"),
    ("rhai: format_size", "writes a size, for which Nushell has a type"),
    ("rhai: format_time", "writes a time; Nushell has `format date`"),
    ("rhai: group_by", "groups rows; Nushell has `group-by`"),
    ("rhai: is_empty", "looks ahead in a stream; Nushell has `is-empty`"),
    ("rhai: join", "joins strings; Nushell has `str join`"),
    ("rhai: last", "reads one row; Nushell has `last`"),
    ("rhai: len", "counts a stream; Nushell has `length`"),
    ("rhai: list_dir", "lists a directory; Nushell has `ls`"),
    ("rhai: map", "converts a stream; Nushell has `each`"),
    ("rhai: max", "keeps the unit of a number, unlike Rhai's own"),
    ("rhai: min", "keeps the unit of a number, unlike Rhai's own"),
    ("rhai: max", "finds the largest value; Nushell has `math max`"),
    ("rhai: min", "finds the smallest value; Nushell has `math min`"),
    ("rhai: now", "returns the time; Nushell has `date now`"),
    ("rhai: open_db", "returns a file handle, which only Rhai has; Nushell has `--db`"),
    ("rhai: options", "reads the options of a script; Nushell has the parameters of `main`"),
    ("rhai: pad", "refuses a length that would exhaust the memory, unlike Rhai's own"),
    ("rhai: parse_duration", "reads a duration, for which Nushell has a type"),
    ("rhai: parse_json", "keeps all digits of an ID, which Rhai's own rounds"),
    ("rhai: parse_size", "reads a size, for which Nushell has a type"),
    ("rhai: read_file", "reads a file; Nushell has `open`"),
    ("rhai: regex_captures", "uses a regular expression; Nushell has `parse --regex`"),
    ("rhai: regex_find_all", "uses a regular expression; Nushell has `parse --regex`"),
    ("rhai: regex_match", "uses a regular expression; Nushell has `=~`"),
    ("rhai: regex_replace", "uses a regular expression; Nushell has `str replace --regex`"),
    ("rhai: run", "starts a program; Nushell needs no command for that"),
    ("rhai: select", "chooses columns; Nushell has `select`"),
    ("rhai: sleep", "stops on Ctrl-C, unlike Rhai's own"),
    ("rhai: sort", "reports the errors of its closure, which Rhai's own ignores"),
    ("rhai: sort_by", "sorts by a column; Nushell has `sort-by`"),
    ("rhai: sum", "adds numbers; Nushell has `math sum`"),
    ("rhai: table", "formats rows; Nushell has `table`"),
    ("rhai: take", "reads part of a stream, which only Rhai has as a value"),
    ("rhai: to_array", "reads the rest of a stream, which only Rhai has as a value"),
    ("rhai: to_csv", "formats rows; Nushell has `to csv`"),
    ("rhai: to_float", "reads a number; Nushell has `into float`"),
    ("rhai: to_int", "reads a number; Nushell has `into int`"),
    ("rhai: to_json", "formats a value; Nushell has `to json`"),
    ("rhai: wait_until", "waits for a closure, and stops on Ctrl-C"),
    ("rhai: webhook", "sends a request; Nushell has `http post`"),
    ("rhai: with_settings", "derives a cluster handle; Nushell has `etcd with`"),
    ("rhai: write_file", "writes a file; Nushell has `save`"),
];

/// The parameters that take a closure, and the columns of the record that it gets.
pub const CLOSURE_RECORDS: &[(&str, &[Column])] = &[
    ("host", HostTask::COLUMNS),
    ("restart", RestartTask::COLUMNS),
    ("before", RestartTask::COLUMNS),
    ("while_stopped", RestartTask::COLUMNS),
    ("after", RestartTask::COLUMNS),
    (COMMAND_PARAM, ops::lock::HeldLock::COLUMNS),
];
/// The parameter for a closure that is the caller's own work, and not a part of a change. It needs no parameter.
pub const COMMAND_PARAM: &str = "command";
/// The column with what that closure has returned.
pub const COMMAND_RESULT: &str = "result";
/// The environment variables of a program in place of that closure, and their columns.
pub const COMMAND_VARIABLES: [(&str, &str); 2] = [("ETCD_LOCK_KEY", "key"), ("ETCD_LOCK_REV", "revision")];

/// Finds an operation by its name.
pub fn find_entry(name: &str) -> Option<&'static CatalogueEntry> {
    CATALOGUE.iter().find(|entry| entry.spec.name == name)
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::call::spec::OperationEffect;

    use super::*;

    #[test]
    fn every_change_says_whether_it_has_changed_anything() {
        for entry in CATALOGUE.iter().filter(|entry| entry.has_dry_run()) {
            for name in ["changed", "would_change", "ok"] {
                assert!(entry.shape.columns().iter().any(|column| column.name == name), "{}: {name}", entry.spec.name);
            }
            let needs_yes = entry.spec.effect == OperationEffect::Destroys;
            assert!(!needs_yes || entry.has_param(crate::confirmation::YES), "{}", entry.spec.name);
        }
    }

    #[test]
    fn value_names_belong_to_parameters() {
        for entry in CATALOGUE {
            for (name, _) in entry.spec.value_names {
                assert!(entry.all_params().any(|param| param.name == *name), "{}: {name}", entry.spec.name);
            }
        }
    }
}
