//! Operations, and their entries in the catalogue.

use std::future::Future;
use std::pin::Pin;

use etcdsh_base::args::{Args, BadArgument, ColumnRole, DRY_RUN, Kind, Param, ParamList, complete_args};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::report::{OperationOutput, OperationReport, ReportShape};
use etcdsh_base::screen::ResultScreen;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::{Record, Value};
use itertools::Itertools;

use crate::call::context::CallContext;
use crate::call::spec::{Capability, OperationEffect, OperationSpec, OperationTarget, PipedInput};
use crate::file_source;

/// An operation of etcdsh.
pub trait Operation: 'static {
    /// Description of the operation.
    const SPEC: OperationSpec;
    /// Shortens the result for the human-readable table. Rows without columns get the envelope that other programs expect
    /// around them in one document.
    const CONDENSE: fn(Value) -> Value = std::convert::identity;
    /// Arguments.
    type Args: Args;
    type Report: OperationReport;

    /// Returns the capability of a call, if it differs from the one in the spec.
    fn find_capability(_dirs: &CallerDirs, _args: &Record) -> Option<Capability> {
        None
    }

    /// Returns a second capability that a call needs because of its arguments.
    fn find_extra_capability(_dirs: &CallerDirs, _args: &Record) -> Option<Capability> {
        None
    }

    fn run(ctx: &CallContext<'_>, args: Self::Args) -> impl Future<Output = Result<Self::Report>>;

    /// Returns the result for people, who otherwise see its columns. An operation that needs more than its report for
    /// that calls `ctx.show` instead.
    fn build_screen(_report: &Self::Report, _cluster: &str) -> Option<ResultScreen> {
        None
    }

    /// Removes from the report what only its screen has needed.
    fn finish_report(report: Self::Report) -> Self::Report {
        report
    }

    /// Fails a call whose report must not pass for a success in a script.
    fn check_report(_ctx: &CallContext<'_>, _report: &Self::Report) -> Result<()> {
        Ok(())
    }
}

etcdsh_base::args! {
    /// Arguments of every operation that can read a backup. `BackupParams` depends on their order.
    pub struct BackupOptions() {
        /// Read a continuous backup as of this point in time: 2027-01-03T14:05:00Z, a time of day in UTC such as 14:05,
        /// or a duration before now.
        at: Option<etcdsh_base::units::UtcTimestamp>,
        /// File with the private keys for an encrypted backup; defaults to ETCDSH_IDENTITY, then to `identity` in
        /// config.toml.
        identity: Option<std::path::PathBuf>,
        /// Read a continuous backup as of this revision.
        revision: Option<i64>,
    }
}

/// The same without `at` or `revision`, for an operation that has its own or does not support point-in-time reads.
struct BackupParams<const HAS_AT: bool, const HAS_REVISION: bool>;

impl<const HAS_AT: bool, const HAS_REVISION: bool> Args for BackupParams<HAS_AT, HAS_REVISION> {
    const PARAMS: &'static [Param] =
        BackupOptions::PARAMS.split_at(if HAS_REVISION { 3 } else { 2 }).0.split_at(if HAS_AT { 0 } else { 1 }).1;

    fn read(record: Record) -> Result<Self, BadArgument> {
        BackupOptions::read(record).map(|_| BackupParams)
    }

    fn fits(name: &str, value: Value) -> Result<(), BadArgument> {
        if has_param(Self::PARAMS, name) { BackupOptions::fits(name, value) } else { Ok(()) }
    }
}

const fn has_param(params: &[Param], name: &str) -> bool {
    match params {
        [] => false,
        [first, rest @ ..] => first.name.as_bytes().eq_ignore_ascii_case(name.as_bytes()) || has_param(rest, name),
    }
}

const fn build_param_list<O: Operation>() -> ParamList {
    if !O::SPEC.reads_backup && !matches!(O::SPEC.target, OperationTarget::ClusterOrFile) {
        return ParamList::for_args::<O::Args>();
    }

    let reads_past = !O::SPEC.read_at.is_empty();
    let adds_at = reads_past && !has_param(O::Args::PARAMS, "at");
    let adds_revision = reads_past && !has_param(O::Args::PARAMS, "revision");
    match (adds_at, adds_revision) {
        (false, false) => ParamList::for_both::<O::Args, BackupParams<false, false>>(),
        (false, true) => ParamList::for_both::<O::Args, BackupParams<false, true>>(),
        (true, false) => ParamList::for_both::<O::Args, BackupParams<true, false>>(),
        (true, true) => ParamList::for_both::<O::Args, BackupParams<true, true>>(),
    }
}

type RunFn = for<'c> fn(&'c CallContext<'_>, Record) -> Pin<Box<dyn Future<Output = Result<OperationOutput>> + 'c>>;

/// The switch with which the caller says that a program only reads. The dry run of a script then runs it.
pub const READ_ONLY: &str = "read_only";

/// An operation without its Rust types, as the catalogue holds it.
pub struct CatalogueEntry {
    /// Description of the operation.
    pub spec: OperationSpec,
    /// Parameters, including those that it shares with other operations.
    pub param_list: ParamList,
    /// Columns of its result.
    pub shape: ReportShape,
    /// Shortens its result for the human-readable table.
    pub condense: fn(Value) -> Value,
    find_capability: fn(&CallerDirs, &Record) -> Option<Capability>,
    find_extra_capability: fn(&CallerDirs, &Record) -> Option<Capability>,
    run: RunFn,
}

/// Creates the catalogue entry of an operation. A catalogue with a spec that is incomplete or unsafe does not compile.
pub const fn make_entry<O: Operation>() -> CatalogueEntry {
    assert!(!O::SPEC.name.is_empty() && !O::SPEC.summary.is_empty(), "a spec needs a name and a summary");
    assert!(
        matches!(O::SPEC.effect, OperationEffect::Reads) || !matches!(O::SPEC.capability, Capability::Read),
        "every script has the capability `read`, so a change needs another one"
    );

    CatalogueEntry {
        spec: O::SPEC,
        param_list: build_param_list::<O>().with_omitted_by_null(O::SPEC.omitted_by_null),
        shape: O::Report::SHAPE,
        condense: O::CONDENSE,
        find_capability: O::find_capability,
        find_extra_capability: O::find_extra_capability,
        run: |ctx, record| {
            Box::pin(async move {
                let args = O::Args::read(record).map_err(|error| error.with_words_of(O::SPEC.name))?;
                let report = O::run(ctx, args).await?;
                if let Some(screen) = O::build_screen(&report, &ctx.name_source()) {
                    ctx.show(screen);
                }
                let report = O::finish_report(report);
                O::check_report(ctx, &report)?;
                report.into_output()
            })
        },
    }
}

/// The list of all operations, for those that run or quote others.
pub trait OperationList: 'static {
    fn entries() -> &'static [CatalogueEntry];

    /// Finds an operation by its name.
    fn find_entry(name: &str) -> Option<&'static CatalogueEntry>;
}

impl CatalogueEntry {
    /// Returns all parameters: first positional, then named, then shared ones.
    pub fn all_params(&self) -> impl Iterator<Item = &'static Param> {
        self.param_list.all_params()
    }

    /// Returns true if the operation is a planned change, which has a dry run and can be resumed.
    pub fn is_change(&self) -> bool {
        self.param_list.params.last().is_some_and(|shared| shared.iter().any(|param| param.name == DRY_RUN))
    }

    /// Returns true if `at` or `revision` has a meaning of its own for the operation, besides a state of a backup.
    pub fn has_own_param(&self, name: &str) -> bool {
        let [own, ..] = self.param_list.params;
        has_param(own, name)
    }

    /// Returns true if the operation may ask the user for a secret.
    pub fn asks_for_secret(&self) -> bool {
        self.all_params().any(|param| param.kind == Kind::SecretFile)
    }

    /// Returns true if the operation has a dry run.
    pub fn has_dry_run(&self) -> bool {
        self.has_param(DRY_RUN)
    }

    /// Returns true if the dry run of a script makes this call a dry run too.
    pub fn is_held_back(&self, args: &Record) -> bool {
        self.has_dry_run() && !self.is_switched_on(args, READ_ONLY)
    }

    /// Lists the columns of a report that only the real run would know.
    pub fn list_unknown_columns(&self, report: &Value) -> &'static [&'static str] {
        let is_null = |name: &&str| report.as_record().and_then(|fields| fields.get(name)) == Some(&Value::Null);
        if self.spec.real_run_columns.iter().all(is_null) { self.spec.real_run_columns } else { &[] }
    }

    /// Returns true if the result has a column that says whether something is wrong.
    pub fn has_verdict(&self) -> bool {
        self.shape.columns().iter().any(|column| column.role == ColumnRole::Verdict)
    }

    pub fn has_param(&self, name: &str) -> bool {
        self.all_params().any(|param| param.name == name)
    }

    /// Returns true if the operation has a switch, and a call has turned it on.
    pub fn is_switched_on(&self, args: &Record, name: &str) -> bool {
        self.has_param(name) && args.get(name) == Some(&Value::Bool(true))
    }

    /// Returns the capability that a script needs for a call with these arguments. A dry run changes nothing and runs
    /// no closure, so it only needs `read`.
    pub fn required_capability(&self, dirs: &CallerDirs, args: &Record) -> Capability {
        let is_dry = self.is_switched_on(args, DRY_RUN);
        if is_dry { Capability::Read } else { (self.find_capability)(dirs, args).unwrap_or(self.spec.capability) }
    }

    /// Returns the capability that such a call needs besides that one.
    pub fn extra_capability(&self, dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        if self.is_switched_on(args, DRY_RUN) { None } else { (self.find_extra_capability)(dirs, args) }
    }

    /// Returns whether the input of a pipeline can stand for this parameter.
    pub fn accepts_piped(&self, param: &Param) -> bool {
        self.spec.input.is_some_and(|input| input.list_targets(self).iter().any(|target| target.name == param.name))
    }

    /// Returns whether the operation runs once for each piped backup, and returns a table of the results.
    pub fn runs_for_each_backup(&self) -> bool {
        self.spec.input == Some(PipedInput::Backup) && self.spec.capability != Capability::Restore
    }

    /// Returns the positional parameters in order.
    pub fn positional_params(&self) -> impl Iterator<Item = &'static Param> {
        self.param_list.positional_params()
    }

    /// Says what a call with an empty result has not found, with the keys or names that it was given.
    pub fn describe_absence(&self, args: &Record) -> String {
        let selecting = self.all_params().filter(|param| param.positional || param.name == "prefix");
        let subject = selecting.filter_map(|param| args.get(param.name)?.as_text()).map(escape_word).join(" ");

        let noun = self.spec.row_noun;
        if subject.is_empty() { format!("no {noun} found") } else { format!("no {noun} found for {subject}") }
    }

    /// Merges positional and named arguments into one record.
    ///
    /// # Errors
    /// There are more values than positional parameters, or a parameter is given twice.
    pub fn merge_args(&self, positional: Vec<Value>, named: Record) -> Result<Record> {
        Ok(self.param_list.merge_args(self.spec.name, positional, named)?)
    }

    /// Completes the arguments and runs the operation.
    pub async fn run(&self, ctx: &CallContext<'_>, given: Record) -> Result<OperationOutput> {
        let is_given = |name: &&str| given.get(name).is_some_and(|value| *value != Value::Null);
        ctx.given.get_or_init(|| self.all_params().map(|param| param.name).filter(is_given).collect());
        let needed = self.required_capability(ctx.caller_dirs(), &given);
        ctx.hosts.may_create.store(needed.may_replace_data(), std::sync::atomic::Ordering::Relaxed);

        let mut record = complete_args(&self.param_list.params, given, &|path| ctx.caller_dirs().absolute_path(path))?;
        if let Some(allow) = record.get("allow") {
            let texts = allow.as_list().unwrap_or(std::slice::from_ref(allow)).iter().filter_map(Value::as_text);
            for code in texts.flat_map(|text| text.split(',')) {
                ctx.hosts.overrides.insert(code.trim());
            }
        }

        let [_, backup_params, _] = self.param_list.params;
        let options = backup_params.iter().filter_map(|param| Some((param.name, record.remove(param.name)?)));
        if let Some(path) = BackupOptions::read(options.collect())?.identity {
            ctx.identity.get_or_init(|| path);
        }

        if let Some(file) = &ctx.file {
            file_source::warn_of_unapplied(ctx, &file.path).await;
        }
        (self.run)(ctx, record).await
    }
}

impl PipedInput {
    /// Returns the parameters that the input stands for. It fills the first one.
    pub fn list_targets(self, entry: &CatalogueEntry) -> Vec<&'static Param> {
        let is_target = |param: &&Param| match self {
            PipedInput::Keys => ["key", "prefix", "keys", "file", "rows", "rows_file"].contains(&param.name),
            PipedInput::Rows => ["file", "rows"].contains(&param.name),
            PipedInput::Value | PipedInput::Stream => ["value", "file"].contains(&param.name),
            PipedInput::Members => matches!(param.kind, Kind::Member | Kind::List(Kind::Member)),
            PipedInput::Backup => param.positional,
        };
        entry.all_params().filter(is_target).collect()
    }
}
