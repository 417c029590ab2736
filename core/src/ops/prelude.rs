//! The names that nearly every operation needs, and the shorthands for its `OperationSpec`.
//!
//! A spec ends with `..READS`, `..changes(capability)` or `..destroys(capability)`. There is no default for the effect
//! or the capability, so neither can be forgotten.

pub(crate) use std::collections::BTreeMap;
pub(crate) use std::path::{Path, PathBuf};
pub(crate) use std::sync::Arc;
pub(crate) use std::time::{Duration, Instant};

pub(crate) use etcdsh_base::args::{BadArgument, NoArgs};
pub(crate) use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
pub(crate) use etcdsh_base::event::OperationEvent;
pub(crate) use etcdsh_base::id::{ClusterId, LeaseId, MemberId, Revision};
pub(crate) use etcdsh_base::member::{Member, MemberRef};
pub(crate) use etcdsh_base::screen::{ResultScreen, ScreenItem, ScreenPart, format_count};
pub(crate) use etcdsh_base::stream::RowStream;
pub(crate) use etcdsh_base::units::{
    ByteSize, ElapsedTime, KeyBytes, UtcTimestamp, ValueBytes, escape_line, escape_word,
};
pub(crate) use etcdsh_base::value::{Record, Value};
pub(crate) use etcdsh_base::version::{Version, VersionSpec};
pub(crate) use etcdsh_base::{args, choice, record};
pub(crate) use etcdsh_change::actions::SaveSnapshot;
pub(crate) use etcdsh_change::plan::keys::observe_keys;
pub(crate) use etcdsh_change::{ChangeAction, ChangePlan, ClusterChange};
pub(crate) use etcdsh_client::rpc::{
    Cluster, KeySink, KeyValue, Node, RangeQuery, ReadConsistency, find_reader, read_keys,
};
pub(crate) use etcdsh_observe::call::context::{CallContext, ReadSource};
pub(crate) use etcdsh_observe::call::operation::Operation;
pub(crate) use etcdsh_observe::call::spec::{
    Capability, ClusterPace, DiscoveryUse, HostReading, OperationSpec, OperationTarget, PipedInput,
};
use etcdsh_observe::call::spec::{ExampleValue, MultiCluster, OperationEffect};
pub(crate) use etcdsh_observe::file_source;
pub(crate) use etcdsh_observe::keys::KeySelection;
pub(crate) use etcdsh_observe::past_revision::{find_recorded_revision, resolve_revision};
pub(crate) use etcdsh_observe::view::MemberView;
pub(crate) use etcdsh_observe::{ClusterView, ObserveDepth, observe_cluster, observe_members};
pub(crate) use etcdsh_storage::format::bolt::BoltFile;
pub(crate) use etcdsh_storage::format::schema::ClusterRecords;

/// The remaining spec fields of an operation that only reads a running cluster.
pub(crate) const READS: OperationSpec = OperationSpec {
    name: "",
    summary: "",
    details: "",
    search: &[],
    effect: OperationEffect::Reads,
    capability: Capability::Read,
    target: OperationTarget::Cluster,
    reads_backup: false,
    read_at: &[],
    checks_backup: false,
    runs_after_expiry: false,
    examines_hosts: false,
    shows_prediction: false,
    read_only_hosts: HostReading::Never,
    discovery: DiscoveryUse::Always,
    runs_until_stopped: false,
    multi_cluster: None,
    examples: &[],
    listed_by: &[],
    suggested: &[],
    value_names: &[],
    row_noun: "results",
    raw_column: None,
    input: None,
    omitted_by_null: &[],
    real_run_columns: &[],
};

/// The remaining spec fields of an operation that changes a running cluster.
pub(crate) const fn changes(capability: Capability) -> OperationSpec {
    OperationSpec { effect: OperationEffect::Changes, capability, ..READS }
}

/// The remaining spec fields of an operation that deletes something permanently.
pub(crate) const fn destroys(capability: Capability) -> OperationSpec {
    OperationSpec { effect: OperationEffect::Destroys, capability, ..READS }
}

/// The field `multi_cluster` of a spec: the concurrency, and the arguments that name a directory.
pub(crate) const fn on_multiple_clusters(
    pace: ClusterPace,
    directories: &'static [&'static str],
) -> Option<MultiCluster> {
    Some(MultiCluster { pace, directories, single_switch: None })
}

/// An example in a spec: `example!("Keep the last revisions", keep = 1000, dry_run = true)`. A value is a string, an
/// integer, `true`, a list of strings as `&["a", "b"]`, or `CLOSURE`.
macro_rules! example {
    ($about:expr $(, $name:ident = $value:expr)* $(,)?) => {
        etcdsh_observe::call::spec::OperationExample {
            about: $about,
            args: &[$((stringify!($name), $crate::ops::prelude::ExampleLiteral($value).into_value())),*],
        }
    };
}
pub(crate) use example;

pub(crate) const CLOSURE: ExampleValue = ExampleValue::Closure;
pub(crate) const RESTART_CLOSURE: ExampleValue = ExampleValue::RestartClosure;
pub(crate) const PATCH_CLOSURE: ExampleValue = ExampleValue::PatchClosure;
pub(crate) const HOST_CLOSURE: ExampleValue = ExampleValue::HostClosure;

/// Chooses the kind of an example's value by its type. A trait cannot do that in a constant.
pub(crate) struct ExampleLiteral<T>(pub T);

impl ExampleLiteral<&'static str> {
    pub(crate) const fn into_value(self) -> ExampleValue {
        ExampleValue::Text(self.0)
    }
}

impl ExampleLiteral<i64> {
    pub(crate) const fn into_value(self) -> ExampleValue {
        ExampleValue::Int(self.0)
    }
}

impl ExampleLiteral<bool> {
    pub(crate) const fn into_value(self) -> ExampleValue {
        assert!(self.0, "omit a switch that is off from the example");
        ExampleValue::On
    }
}

impl<const N: usize> ExampleLiteral<&'static [&'static str; N]> {
    pub(crate) const fn into_value(self) -> ExampleValue {
        ExampleValue::List(self.0)
    }
}

impl ExampleLiteral<ExampleValue> {
    pub(crate) const fn into_value(self) -> ExampleValue {
        self.0
    }
}
