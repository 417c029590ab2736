//! Applies the input of a pipeline to a call. Lists and bytes are used or refused. A single item is used only where it
//! is clearly meant, because a loop also passes its item to commands that do not want it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Cursor, Read};

use etcdsh_base::args::{Kind, Param};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, find_similar_name};
use etcdsh_base::report::OperationOutput;
use etcdsh_observe::call::context::{CallerInput, CancelToken};
use etcdsh_observe::call::data_source::DataSource;
use etcdsh_observe::call::operation::{CatalogueEntry, make_entry};
use etcdsh_observe::unreachable_cluster::observe_with_hosts;
use etcdsh_storage::format::bolt::has_database_header;

use crate::frontend::blocking::{OperationCall, OperationRunner};
use crate::frontend::standard_streams::StandardStreams;
use crate::ops::prelude::*;
use crate::output::multi_cluster::choose_shape;

/// The smallest part of a database.
const PAGE_SIZE: usize = 4096;
const NO_TEXT: &str = "the pipeline has no text";

/// Stands for the member of an empty selection, so that `--if-exists` reports it like any other that is gone.
const NO_MEMBER: &str = "(empty pipeline)";

/// The input of a call.
pub enum PipedData {
    /// A single item; null if there is no input.
    Item(Value),
    /// The null that a command such as `first` returns for an empty list.
    NoItem,
    /// A list or a table, which may never end.
    List(Box<dyn Iterator<Item = Result<Value>>>),
    Bytes(Box<dyn Read + Send>),
}

/// The arguments of a call after its input was applied, and what remains of that input.
pub struct PipedCall {
    entry: &'static CatalogueEntry,
    pub args: Record,
    /// The connection settings.
    pub settings: Record,
    /// Holds the copy of a piped file.
    pub streams: StandardStreams,
    /// Bytes that the operation reads itself, as standard input or as a secret.
    bytes: RefCell<Option<Box<dyn Read + Send>>>,
    /// True if a text or a binary value may have been meant for a program.
    has_unused_item: bool,
    /// A single item that selects a member if the cluster has one of this name.
    possible_member: Option<String>,
    /// The backups for each of which the operation runs.
    backups: Vec<Value>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_input", sent = SendState::Never)]
enum InputRefused {
    #[error("`{operation}` cannot use the {what} from the pipeline")]
    #[help(if let Some(accepted) = accepted, "it takes {accepted}; to discard the input, put `null |` before the command")]
    #[help("to discard the input, put `null |` before the command")]
    Unusable { operation: &'static str, what: &'static str, accepted: Option<&'static str> },
    #[error("`{operation}` has the argument {argument}, so it cannot also use the {what} from the pipeline")]
    #[info(argument = *argument)]
    #[help("omit the argument to use the input, or put `null |` before the command to discard the input")]
    Conflict { operation: &'static str, what: &'static str, argument: &'static str },
    #[error("`{operation}` takes a piped string as the password only with `--stdin`")]
    #[help("add `--stdin`, or put `null |` before the command to discard the string")]
    Password { operation: &'static str },
    #[error("the pipeline has no bytes, as after a program that has failed")]
    #[help("to write an empty value, pass an empty string or `--stdin`")]
    Empty,
    #[error("the input of `{operation}` is null, so it names no member")]
    #[help("after a filter, use `first 1` in place of `first`; to discard the input, put `null |` before the command")]
    NoMember { operation: &'static str },
    #[error("{item} from the pipeline names no member, so `{operation}` would take all members")]
    #[help("`member list` shows the names; to take all members, put `null |` before the command")]
    NotMember { operation: &'static str, item: String },
    #[error("cannot read the pipeline")]
    #[help("check the command before this one")]
    Unreadable(#[source] std::io::Error),
    #[error("an item from the pipeline names no {what}")]
    #[help("pass {accepted}")]
    Item { what: &'static str, accepted: &'static str },
    #[error("`{operation}` takes {limit} one {what}, but the pipeline has {count}")]
    #[help("check the filter before the command")]
    Count { operation: &'static str, limit: &'static str, what: &'static str, count: usize },
}

fn is_given(args: &Record, name: &str) -> bool {
    args.get(name).is_some_and(|value| *value != Value::Bool(false))
}

impl PipedCall {
    /// Applies the input to the arguments and the connection settings.
    ///
    /// # Errors
    /// The call cannot use a list or bytes, or they cannot be read.
    pub fn new(
        entry: &'static CatalogueEntry,
        (args, settings): (Record, Record),
        input: PipedData,
        dirs: &CallerDirs,
    ) -> Result<Self> {
        let mut call = PipedCall {
            entry,
            args,
            settings,
            streams: StandardStreams::default(),
            bytes: RefCell::default(),
            has_unused_item: false,
            possible_member: None,
            backups: Vec::new(),
        };
        call.use_input(input, dirs)?;
        Ok(call)
    }

    fn use_input(&mut self, input: PipedData, dirs: &CallerDirs) -> Result<()> {
        match input {
            PipedData::NoItem if self.open_input() == Some(PipedInput::Members) => {
                if is_given(&self.args, "if_exists") {
                    return self.set_members(Vec::new());
                }
                Err(InputRefused::NoMember { operation: self.entry.spec.name }.into())
            }
            PipedData::NoItem => Ok(()),
            PipedData::Bytes(bytes) => {
                let mut bytes = BufReader::new(bytes);
                if self.takes_value_implicitly() && bytes.fill_buf().map_err(InputRefused::Unreadable)?.is_empty() {
                    return Err(InputRefused::Empty.into());
                }
                self.use_bytes(Box::new(bytes), dirs)
            }
            PipedData::Item(Value::Text(_) | Value::Blob(_))
                if self.needs_secret() && !is_given(&self.args, "stdin") =>
            {
                Err(InputRefused::Password { operation: self.entry.spec.name }.into())
            }
            // A text or a binary value may be the content of a file or of standard input.
            PipedData::Item(Value::Text(text)) if self.reads_bytes() || self.open_input() == Some(PipedInput::Rows) => {
                self.use_bytes(Box::new(Cursor::new(text)), dirs)
            }
            PipedData::Item(Value::Blob(bytes)) if self.reads_bytes() || self.is_meant_as_file(&bytes) => {
                self.use_bytes(Box::new(Cursor::new(bytes)), dirs)
            }
            PipedData::Item(item) => self.use_item(item),
            PipedData::List(items) => self.use_list(items),
        }
    }

    /// Returns whether the input becomes the value of a key, although the call has no `--stdin`.
    fn takes_value_implicitly(&self) -> bool {
        self.open_input() == Some(PipedInput::Value) && !is_given(&self.args, "stdin")
    }

    /// Lists the targets: the parameters that the input can stand for.
    fn list_targets(&self) -> Vec<&'static Param> {
        self.entry.spec.input.map(|input| input.list_targets(self.entry)).unwrap_or_default()
    }

    fn given_target(&self) -> Option<&'static str> {
        self.list_targets().iter().map(|param| param.name).find(|name| is_given(&self.args, name))
    }

    /// Returns the kind of input that the call takes, unless its arguments name a target.
    fn open_input(&self) -> Option<PipedInput> {
        if self.given_target().is_some() { None } else { self.entry.spec.input }
    }

    /// Returns whether the operation reads text or bytes itself.
    fn reads_bytes(&self) -> bool {
        self.open_input() == Some(PipedInput::Value) || is_given(&self.args, "stdin") || self.needs_secret()
    }

    /// Returns whether the operation asks for a secret that the arguments neither supply nor waive.
    fn needs_secret(&self) -> bool {
        let mut alternatives =
            self.entry.all_params().filter(|param| param.kind == Kind::SecretFile || param.name == "no_password");
        self.entry.asks_for_secret() && !alternatives.any(|param| is_given(&self.args, param.name))
    }

    /// Returns whether a binary value is a file, also a corrupt or empty one, and not the key or value of a loop.
    fn is_meant_as_file(&self, bytes: &[u8]) -> bool {
        if self.file_argument().is_none() {
            return has_database_header(bytes) && self.given_source().is_some();
        }
        if has_database_header(bytes) {
            return true;
        }

        let has_file_size = bytes.is_empty() || bytes.len() >= PAGE_SIZE;
        has_file_size && !self.list_named_items().iter().any(|items| items.contains(bytes))
    }

    /// Returns the argument or setting for which a copy of piped bytes can stand.
    fn file_argument(&self) -> Option<&'static str> {
        if matches!(self.open_input(), Some(PipedInput::Rows | PipedInput::Backup)) {
            self.list_targets().first().map(|param| param.name)
        } else if self.entry.spec.target == OperationTarget::ClusterOrFile && self.given_source().is_none() {
            Some("db")
        } else {
            None
        }
    }

    /// Returns a setting that selects the data, if the operation could also read them from a file.
    fn given_source(&self) -> Option<&'static str> {
        if self.entry.spec.target != OperationTarget::ClusterOrFile {
            return None;
        }

        let mut names = self.entry.spec.source_params().map(|param| param.name);
        names.find(|name| *name != "skip_hash_check" && is_given(&self.settings, name))
    }

    fn use_bytes(&mut self, mut bytes: Box<dyn Read + Send>, dirs: &CallerDirs) -> Result<()> {
        if self.reads_bytes() {
            if self.takes_value_implicitly() {
                self.args.insert("stdin", true);
            }
            self.bytes = RefCell::new(Some(bytes));
            return Ok(());
        }

        let name = self
            .file_argument()
            .ok_or_else(|| self.refuse_input("bytes", self.given_target().or(self.given_source())))?;
        let copy = self.streams.copy_input(dirs, &mut bytes)?;
        let record = if name == "db" { &mut self.settings } else { &mut self.args };
        record.insert(name, copy);
        Ok(())
    }

    fn use_item(&mut self, item: Value) -> Result<()> {
        let field = |name| item.as_record().and_then(|row| row.get(name));
        match self.open_input() {
            Some(PipedInput::Members) if field("member_id").is_some() => {
                return self.set_members(vec![read_member(&item)?]);
            }
            Some(PipedInput::Members) => {
                self.possible_member = read_member(&item).ok();
                if self.possible_member.is_none() && item != Value::Null && self.takes_members() {
                    let operation = self.entry.spec.name;
                    return Err(InputRefused::NotMember { operation, item: "the item".to_owned() }.into());
                }
            }
            // The last two fields are those of etcdctl's output.
            Some(PipedInput::Keys | PipedInput::Rows)
                if ["key", "kvs", "header"].into_iter().any(|name| field(name).is_some()) =>
            {
                self.args.insert("rows", Value::List(vec![item]));
            }
            Some(PipedInput::Backup) if field("path").is_some() => self.set_target(read_backup(&item)?),
            Some(PipedInput::Stream) if matches!(item, Value::Text(_) | Value::Blob(_)) => {
                // The item of a loop is usually among the arguments.
                let item = identify_item(&item);
                self.has_unused_item = !self.list_named_items().iter().any(|items| items.contains(&item));
            }
            Some(PipedInput::Value) if let Value::Int(number) = item => self.set_target(number.to_string().into()),
            Some(PipedInput::Value) if let Value::Float(number) = item => self.set_target(format!("{number:?}").into()),
            Some(PipedInput::Value) if item != Value::Null => self.set_target(item),
            _ => {}
        }
        Ok(())
    }

    fn use_list(&mut self, items: impl Iterator<Item = Result<Value>>) -> Result<()> {
        let operation = self.entry.spec.name;
        match self.open_input() {
            None | Some(PipedInput::Value | PipedInput::Stream) => self.check_same_items(items)?,
            Some(PipedInput::Members) => {
                let items: Vec<_> = items.collect::<Result<_>>()?;
                // A loop may pass the list that selects the clusters.
                let is_profiles = |name| self.settings.get(name) == Some(&Value::List(items.clone()));
                if !["profiles", "label"].into_iter().any(is_profiles) {
                    self.set_members(items.iter().map(read_member).collect::<Result<_>>()?)?;
                }
            }
            Some(input @ (PipedInput::Keys | PipedInput::Rows)) => {
                let items: Vec<_> = items.collect::<Result<_>>()?;
                let has_rows = input == PipedInput::Rows || items.iter().any(|item| item.as_record().is_some());
                self.args.insert(if has_rows { "rows" } else { "keys" }, Value::List(items));
            }
            Some(PipedInput::Backup) => {
                let mut backups: Vec<_> = items.map(|item| read_backup(&item?)).collect::<Result<_>>()?;
                let takes_many = self.entry.runs_for_each_backup();
                let count = backups.len();

                if takes_many && count > 0 {
                    self.backups = backups;
                } else if count == 1 {
                    self.set_target(backups.remove(0));
                } else {
                    let limit = if takes_many { "at least" } else { "exactly" };
                    return Err(InputRefused::Count { operation, limit, what: "backup", count }.into());
                }
            }
        }
        Ok(())
    }

    fn set_target(&mut self, value: Value) {
        if let Some(param) = self.list_targets().first() {
            self.args.insert(param.name, value);
        }
    }

    /// Returns whether the target is a list of members, and not a single one.
    fn takes_members(&self) -> bool {
        self.list_targets().first().is_some_and(|param| param.kind != Kind::Member)
    }

    fn set_members(&mut self, mut members: Vec<String>) -> Result<()> {
        let mut seen = BTreeSet::new();
        members.retain(|member| seen.insert(member.clone()));

        if self.takes_members() {
            self.args.insert("allow_empty", true);
            self.set_target(Value::List(members.into_iter().map(Value::Text).collect()));
        } else if members.len() == 1 {
            self.set_target(members.remove(0).into());
        } else if members.is_empty() && is_given(&self.args, "if_exists") {
            self.set_target(NO_MEMBER.into());
        } else {
            let operation = self.entry.spec.name;
            return Err(
                InputRefused::Count { operation, limit: "exactly", what: "member", count: members.len() }.into()
            );
        }
        Ok(())
    }

    /// Accepts a list that the call cannot use if its items, or one of its columns, are those of an argument.
    fn check_same_items(&self, items: impl Iterator<Item = Result<Value>>) -> Result<()> {
        let named = self.list_named_items();
        if !named.is_empty() && repeats_argument(items, &named)? {
            return Ok(());
        }
        Err(self.refuse_input("list", self.given_target()))
    }

    /// Returns the items of each argument that a list may repeat, and those of all positional ones together. If the
    /// call names a target, only that counts. A prefix stands for other keys than itself.
    fn list_named_items(&self) -> Vec<ItemSet> {
        let mut target = self.given_target();
        if target.is_none() && is_given(&self.args, "prefix") {
            target = Some("prefix");
        }
        let is_counted = |name: &str| name != "prefix" && target.is_none_or(|target| name == target);

        let given = self.args.iter().chain(self.settings.iter());
        let mut named: Vec<_> =
            given.filter(|(name, _)| is_counted(name)).map(|(_, value)| identify_items(value)).collect();

        let positional = self.entry.positional_params().filter_map(|param| self.args.get(param.name));
        if let Some(together) = positional.map(identify_items).reduce(|all, items| &all | &items) {
            named.push(together);
        }
        named
    }

    fn refuse_input(&self, what: &'static str, conflicting: Option<&'static str>) -> Error {
        let operation = self.entry.spec.name;
        let accepted = self.entry.spec.input.map(PipedInput::describe);

        match conflicting {
            Some(argument) => InputRefused::Conflict { operation, what, argument }.into(),
            None => InputRefused::Unusable { operation, what, accepted }.into(),
        }
    }

    /// Reads the piped text or bytes up to a limit, if the operation takes them.
    pub fn read_bytes(&self, limit: usize) -> Option<std::io::Result<Vec<u8>>> {
        let mut content = Vec::new();
        let read = self.bytes.borrow_mut().as_mut()?.take(limit as u64).read_to_end(&mut content);
        Some(read.map(|_| content))
    }

    /// Makes a single item the target if it names a member of the cluster. So does a misspelled name, which the
    /// operation then refuses.
    ///
    /// # Errors
    /// The members are not known, or the call would take all of them in place of the item.
    pub fn select_member(
        &mut self,
        runner: &OperationRunner,
        source: Option<&DataSource>,
        dirs: &CallerDirs,
        cancel: &CancelToken,
    ) -> Result<()> {
        static FIND_MEMBER: CatalogueEntry = make_entry::<FindMember>();
        let Some(member) = self.possible_member.take() else { return Ok(()) };

        let args = [("member", Value::from(member.as_str()))].into_iter().collect();
        let call = OperationCall {
            source: source.cloned(),
            cancel: cancel.clone(),
            ..OperationCall::new(&FIND_MEMBER, args, dirs)
        };
        let OperationOutput::Value(Value::List(rows)) = runner.run_call(call)? else { return Ok(()) };
        let is_true =
            |column| rows.iter().filter_map(Value::as_record).any(|row| row.get(column) == Some(&Value::Bool(true)));

        // A loop over profiles passes their names, with which those of the members often begin.
        let is_profile = match source {
            Some(DataSource::Cluster(profile)) => profile.name.as_ref() == Some(&member),
            Some(DataSource::Clusters(selected)) => selected.iter().any(|profile| profile.name == member),
            _ => false,
        };

        let is_misspelled = is_true("similar") && !is_profile;
        if is_true("found") || is_misspelled {
            return self.set_members(vec![member]);
        }
        if self.takes_members() && !is_profile {
            return Err(InputRefused::NotMember { operation: self.entry.spec.name, item: format!("{member:?}") }.into());
        }
        Ok(())
    }

    /// Runs the call: once, or once for each piped backup. A backup whose run fails gets a warning, and a row that is
    /// not `ok`.
    ///
    /// # Errors
    /// All runs failed, or one was interrupted.
    pub fn run_operation(
        &self,
        run: impl Fn(Record) -> Result<OperationOutput>,
        warn: impl Fn(String),
    ) -> Result<OperationOutput> {
        if !self.backups.is_empty()
            && let Some(param) = self.list_targets().first()
        {
            return self.run_for_each_backup(param, run, warn);
        }
        match run(self.args.clone())? {
            OperationOutput::Value(value) => Ok(OperationOutput::Value(self.streams.hide_copy_in(value))),
            stream => Ok(stream),
        }
    }

    fn run_for_each_backup(
        &self,
        param: &Param,
        run: impl Fn(Record) -> Result<OperationOutput>,
        warn: impl Fn(String),
    ) -> Result<OperationOutput> {
        let mut results: Vec<Result<Value>> = Vec::new();
        for backup in &self.backups {
            let mut args = self.args.clone();
            args.insert(param.name, backup.clone());
            match run(args) {
                Ok(OperationOutput::Value(report)) => results.push(Ok(report)),
                Ok(OperationOutput::Stream(_)) => {
                    return Err(Error::internal("an operation on a backup returned a stream"));
                }
                Err(error) if error.code() == CallInterrupted::CODE => return Err(error),
                Err(error) => results.push(Err(error)),
            }
        }

        let has_report = results.iter().any(Result::is_ok);
        let mut rows = Vec::new();
        for (result, backup) in results.into_iter().zip(&self.backups) {
            match result {
                Ok(report) => rows.push(report),
                Err(error) if has_report => {
                    warn(error.to_single_line());
                    let columns = choose_shape(self.entry, false).columns().iter();
                    let mut row: Record = columns.map(|column| (column.name, Value::Null)).collect();
                    row.insert("ok", false);
                    row.insert("path", backup.clone());
                    rows.push(Value::Record(row));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(OperationOutput::Value(Value::List(rows)))
    }
}

impl CallerInput for PipedCall {
    fn read_up_to(&self, limit: usize) -> std::io::Result<Vec<u8>> {
        self.read_bytes(limit).ok_or_else(|| std::io::Error::other(NO_TEXT))?
    }

    fn take_stream(&self) -> std::io::Result<Box<dyn Read + Send>> {
        self.bytes.take().ok_or_else(|| std::io::Error::other(NO_TEXT))
    }

    fn is_waiting(&self) -> bool {
        self.has_unused_item
    }
}

/// The items of an argument or a column, as `identify_item` returns them.
type ItemSet = BTreeSet<Vec<u8>>;

/// A column of a piped list that may repeat an argument.
struct CandidateColumn {
    /// None for the items themselves.
    name: Option<String>,
    cells: ItemSet,
}

impl CandidateColumn {
    /// Adds the cell of an item. Returns false if no argument has that cell, which rules the column out.
    fn add_cell(&mut self, item: &Value, arguments: &[ItemSet]) -> bool {
        let cell = match &self.name {
            Some(name) => item.as_record().and_then(|row| row.get(name)),
            None => Some(item),
        };
        let Some(cell) = cell.map(identify_item) else { return false };
        if !arguments.iter().any(|items| items.contains(&cell)) {
            return false;
        }

        self.cells.insert(cell);
        true
    }
}

/// Returns whether a list, or one of its columns, has exactly the items of one argument. The list may never end, so it
/// is read only while that is still possible.
fn repeats_argument(mut items: impl Iterator<Item = Result<Value>>, arguments: &[ItemSet]) -> Result<bool> {
    let Some(first) = items.next().transpose()? else { return Ok(arguments.contains(&ItemSet::new())) };

    let mut candidates = vec![CandidateColumn { name: None, cells: ItemSet::new() }];
    for (name, _) in first.as_record().into_iter().flat_map(Record::iter) {
        candidates.push(CandidateColumn { name: Some(name.to_owned()), cells: ItemSet::new() });
    }

    for item in std::iter::once(Ok(first)).chain(items) {
        let item = item?;
        candidates.retain_mut(|column| column.add_cell(&item, arguments));
        if candidates.is_empty() {
            return Ok(false);
        }
    }
    Ok(candidates.iter().any(|column| arguments.contains(&column.cells)))
}

fn identify_items(value: &Value) -> ItemSet {
    match value {
        Value::List(items) => items.iter().map(identify_item).collect(),
        item => BTreeSet::from([identify_item(item)]),
    }
}

/// Returns the same bytes for a text, its bytes, and the number that it spells.
fn identify_item(item: &Value) -> Vec<u8> {
    match item {
        Value::Text(text) => text.clone().into_bytes(),
        Value::Blob(bytes) => bytes.clone(),
        Value::Int(number) => number.to_string().into_bytes(),
        other => format!("{other:?}").into_bytes(),
    }
}

/// Returns the member that an item names.
fn read_member(item: &Value) -> Result<String> {
    let member = match item.as_record() {
        Some(row) => MemberRef::from_row(row).map(|member| member.0),
        None => item.as_text().map(str::to_owned),
    };
    Ok(member.ok_or(InputRefused::Item { what: "member", accepted: PipedInput::Members.describe() })?)
}

fn read_backup(item: &Value) -> Result<Value> {
    let path = match item.as_record() {
        Some(row) => row.get("path").and_then(Value::as_text),
        None => item.as_text(),
    };
    Ok(path.ok_or(InputRefused::Item { what: "backup", accepted: PipedInput::Backup.describe() })?.into())
}

args! {
    pub struct FindMemberArgs(
        /// Name, ID or URL.
        member: MemberRef,
    ) {}
}

record! {
    pub struct MemberMatch {
        /// True if at least one member matches.
        found: bool,
        /// True if it may be the misspelled name or the old ID of a member.
        similar: bool,
    }
}

/// Looks for a member, also on the hosts of a cluster that is down.
struct FindMember;

impl Operation for FindMember {
    const SPEC: OperationSpec = OperationSpec {
        name: "member list",
        summary: "Look for a member.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        ..READS
    };
    type Args = FindMemberArgs;
    type Report = Vec<MemberMatch>;

    async fn run(ctx: &CallContext<'_>, args: FindMemberArgs) -> Result<Vec<MemberMatch>> {
        let view = observe_with_hosts(ctx, ObserveDepth::Status).await?;
        let is_unknown = view.select_member(&args.member).is_err_and(|error| error.code() == codes::MEMBER_NOT_FOUND);
        let similar = view.members.iter().any(|known| resembles_member(&args.member.0, &known.member.name));
        Ok(vec![MemberMatch { found: !is_unknown, similar }])
    }
}

fn resembles_member(text: &str, name: &str) -> bool {
    let text = text.trim().to_lowercase();
    let name = name.to_lowercase();
    let letters = |word: &str| word.replace(|letter: char| !letter.is_alphabetic(), "");

    let is_id = text.len() >= 12 && text.parse::<MemberId>().is_ok();
    let is_similar = letters(&text) == letters(&name) || find_similar_name(&text, &[&name]).is_some();
    is_id || (!name.is_empty() && is_similar)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("infra9", "infra1", true)]
    #[case("INFAR1", "infra1", true)]
    #[case("infra1,infra2", "infra1", true)]
    #[case("m12", "m1", true)]
    #[case("8e9e05c52164694d", "infra1", true)]
    #[case("prod", "infra1", false)]
    #[case("7", "", false)]
    fn misspelled_members_are_recognised(#[case] text: &str, #[case] name: &str, #[case] expected: bool) {
        assert_eq!(resembles_member(text, name), expected);
    }
}
