//! A user of the product with separate directories, who runs operations through core.

use std::path::Path;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::context::{CancelToken, ClosureFn};
use etcdsh_core::data_source::{DataSource, DbFile};
use etcdsh_core::error::Result;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::{Profile, SettingLayers, resolve_profile};
use etcdsh_core::report::OperationOutput;
use etcdsh_core::value::{Record, Value};

use crate::cluster::{shared_runner, value_to_json};
use crate::home::TestHome;

/// A user of the product. The home directory is removed on drop.
pub struct TestCaller {
    /// The user's directories.
    pub dirs: CallerDirs,
    home: TestHome,
}

impl TestCaller {
    /// Creates a user without a configuration.
    pub fn new() -> Self {
        let home = TestHome::new();
        TestCaller { dirs: home.caller_dirs(), home }
    }

    /// Returns the user's home, which is also the current directory.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the profile that these flags set.
    ///
    /// # Errors
    /// A flag is invalid.
    pub fn profile(&self, flags: &[(&str, &str)]) -> Result<Profile> {
        let flags = flags.iter().map(|(name, value)| ((*name).to_owned(), Value::Text((*value).to_owned()))).collect();
        let mut profile = resolve_profile(SettingLayers { flags, env: &|_| None, shell: None }, &self.dirs)?;

        // It counts as the default profile, so that printed commands have no `--profile`.
        for setting in profile.settings.iter_mut().filter(|setting| setting.name == "profile") {
            setting.origin = etcdsh_core::profile::SettingOrigin::Stored;
        }
        Ok(profile)
    }

    /// Runs an operation through core, and returns its result as a value of core, which keeps the order of columns, and
    /// bytes. A stream is read to its end.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_for_value(&self, profile: &Profile, name: &str, args: Record) -> Result<Value> {
        self.call_for_value_with_events(profile, name, args, &|_| {})
    }

    /// Like [`call_for_value`](Self::call_for_value), with a function that gets the events.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_for_value_with_events(
        &self,
        profile: &Profile,
        name: &str,
        args: Record,
        events: &dyn Fn(&OperationEvent),
    ) -> Result<Value> {
        self.call_for_value_with_closures(profile, name, args, events, &[], CancelToken::new())
    }

    /// Like [`call_for_value_with_events`](Self::call_for_value_with_events), with closures for the arguments that
    /// refer to one, and with a token that stands for Ctrl-C.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_for_value_with_closures<'h>(
        &self,
        profile: &Profile,
        name: &str,
        args: Record,
        events: &dyn Fn(&OperationEvent),
        closures: &[ClosureFn<'h>],
        cancel: CancelToken,
    ) -> Result<Value> {
        let source = Some(DataSource::Cluster(profile.clone()));
        self.run_entry(name, |entry| OperationCall {
            source,
            closures,
            events,
            cancel,
            ..OperationCall::new(entry, args, &self.dirs)
        })
    }

    /// Runs an operation on a file in place of a cluster, and returns its result as JSON.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_on_file(&self, file: &Path, name: &str, args: serde_json::Value) -> Result<serde_json::Value> {
        let file = DbFile { path: file.to_owned(), skip_hash_check: false };
        let args = json_to_record(args);
        let source = Some(DataSource::File(file));
        let answer =
            self.run_entry(name, |entry| OperationCall { source, ..OperationCall::new(entry, args, &self.dirs) });
        answer.map(|value| value_to_json(&value))
    }

    fn run_entry<'c>(
        &self,
        name: &str,
        call: impl FnOnce(&'static CatalogueEntry) -> OperationCall<'c>,
    ) -> Result<Value> {
        let entry =
            etcdsh_core::catalogue::find_entry(name).unwrap_or_else(|| panic!("there is no operation {name:?}"));
        match shared_runner().run_call(call(entry))? {
            OperationOutput::Value(value) => Ok(value),
            OperationOutput::Stream(stream) => Ok(Value::List(stream.collect::<Result<Vec<_>>>()?)),
        }
    }

    /// Runs an operation through core, and returns its result as JSON.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call(&self, profile: &Profile, name: &str, args: serde_json::Value) -> Result<serde_json::Value> {
        self.call_for_value(profile, name, json_to_record(args)).map(|value| value_to_json(&value))
    }

    /// Returns the home, which runs programs as this user.
    pub fn test_home(&self) -> &TestHome {
        &self.home
    }
}

impl Default for TestCaller {
    fn default() -> Self {
        TestCaller::new()
    }
}

/// Converts a JSON object to arguments.
pub fn json_to_record(json: serde_json::Value) -> Record {
    let Value::Record(args) = json_to_value(json) else { panic!("arguments are a JSON object") };
    args
}

fn json_to_value(json: serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(flag) => Value::Bool(flag),
        serde_json::Value::Number(number) => Value::Int(number.as_i64().expect("a whole number")),
        serde_json::Value::String(text) => Value::Text(text),
        serde_json::Value::Array(items) => Value::List(items.into_iter().map(json_to_value).collect()),
        serde_json::Value::Object(fields) => {
            Value::Record(fields.into_iter().map(|(name, field)| (name, json_to_value(field))).collect::<Record>())
        }
    }
}
