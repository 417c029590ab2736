//! The names that nearly every operation needs, and the shorthands for its `OperationSpec`.
//!
//! A spec ends with `..READS`, `..changes(capability)` or `..destroys(capability)`. There is no default for the effect
//! or the capability, so neither can be forgotten.

pub(crate) use std::collections::BTreeMap;
pub(crate) use std::path::{Path, PathBuf};
pub(crate) use std::sync::Arc;
pub(crate) use std::time::{Duration, Instant};

pub(crate) use crate::args::{BadArgument, NoArgs};
pub(crate) use crate::change::actions::SaveSnapshot;
pub(crate) use crate::change::observe_keys::observe_keys;
pub(crate) use crate::change::{ChangeAction, ChangePlan, ClusterChange};
pub(crate) use crate::context::{CallContext, ReadSource};
pub(crate) use crate::error::{Error, ErrorInfo, Result, SendState};
pub(crate) use crate::event::OperationEvent;
pub(crate) use crate::format::bolt::BoltFile;
pub(crate) use crate::format::schema::ClusterRecords;
pub(crate) use crate::id::{ClusterId, LeaseId, MemberId, Revision};
pub(crate) use crate::member::{Member, MemberRef};
pub(crate) use crate::observe::keys::KeySelection;
pub(crate) use crate::observe::revision_samples::resolve_revision;
pub(crate) use crate::observe::view::MemberView;
pub(crate) use crate::observe::{ClusterView, ObserveDepth, observe_cluster, observe_members};
pub(crate) use crate::operation::Operation;
pub(crate) use crate::rpc::{Cluster, KeySink, KeyValue, Node, RangeQuery, ReadConsistency, find_reader, read_keys};
pub(crate) use crate::spec::{Capability, ClusterPace, OperationSpec, OperationTarget, PipedInput};
use crate::spec::{ExampleValue, MultiCluster, OperationEffect};
pub(crate) use crate::stream::RowStream;
pub(crate) use crate::units::{ByteSize, ElapsedTime, KeyBytes, UtcTimestamp, escape_word};
pub(crate) use crate::value::{Record, Value};
pub(crate) use crate::version::{Version, VersionSpec};
pub(crate) use crate::{args, choice, file_source, record};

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
    runs_until_stopped: false,
    multi_cluster: None,
    examples: &[],
    listed_by: &[],
    input: None,
};

/// The remaining spec fields of an operation that changes a running cluster.
pub(crate) const fn changes(capability: Capability) -> OperationSpec {
    OperationSpec { effect: OperationEffect::Changes, capability, ..READS }
}

/// The remaining spec fields of an operation that deletes something permanently.
pub(crate) const fn destroys(capability: Capability) -> OperationSpec {
    OperationSpec { effect: OperationEffect::Destroys, capability, ..READS }
}

/// The field `many` of a spec: the concurrency, and the arguments that name a directory.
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
        $crate::spec::OperationExample {
            about: $about,
            args: &[$((stringify!($name), $crate::ops::prelude::ExampleLiteral($value).into_value())),*],
        }
    };
}
pub(crate) use example;

pub(crate) const CLOSURE: ExampleValue = ExampleValue::Closure;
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
