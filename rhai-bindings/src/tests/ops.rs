//! Operations that show all features of the catalogue without a cluster.

use std::sync::atomic::{AtomicUsize, Ordering};

use etcdsh_core::args;
use etcdsh_core::args::BadArgument;
use etcdsh_core::context::CallContext;
use etcdsh_core::error::{ErrorInfo, Result};
use etcdsh_core::operation::{CatalogueEntry, Operation, make_entry};
use etcdsh_core::record;
use etcdsh_core::spec::{Capability, HostReading, OperationEffect, OperationSpec, OperationTarget};
use etcdsh_core::stream::RowStream;
use etcdsh_core::units::{ByteSize, ClosureId, ElapsedTime, KeyBytes, UtcTimestamp};
use etcdsh_core::value::Value;

pub(super) static ENTRIES: &[CatalogueEntry] = &[
    make_entry::<Kinds>(),
    make_entry::<Each>(),
    make_entry::<Count>(),
    make_entry::<Forever>(),
    make_entry::<Fails>(),
    make_entry::<Echo>(),
    make_entry::<Panics>(),
    make_entry::<Guarded>(),
];

const fn spec(name: &'static str, capability: Capability) -> OperationSpec {
    OperationSpec {
        name,
        summary: "Show a behaviour.",
        details: "",
        search: &[],
        effect: OperationEffect::Reads,
        capability,
        target: OperationTarget::Nothing,
        reads_backup: false,
        read_at: &[],
        checks_backup: false,
        runs_after_expiry: false,
        read_only_hosts: HostReading::Never,
        discovery: etcdsh_core::spec::DiscoveryUse::Always,
        examines_hosts: false,
        shows_prediction: false,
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
    }
}

args! {
    /// No arguments.
    pub struct Nothing() {}
}

record! {
    /// One value of each type.
    pub struct KindsRow {
        /// An ID too large for a signed number.
        id: etcdsh_core::id::MemberId,
        /// A size.
        size: ByteSize,
        /// A duration.
        span: ElapsedTime,
        /// A time.
        time: UtcTimestamp,
        /// Text.
        key: KeyBytes,
        /// Not text.
        value: KeyBytes,
        /// Null.
        none: Option<i64>,
        /// A list.
        list: Vec<String>,
    }
}

/// Returns one value of each type.
pub(super) struct Kinds;

impl Operation for Kinds {
    const SPEC: OperationSpec = spec("test kinds", Capability::Read);
    type Args = Nothing;
    type Report = KindsRow;

    async fn run(_: &CallContext<'_>, Nothing {}: Nothing) -> Result<KindsRow> {
        Ok(KindsRow {
            id: etcdsh_core::id::MemberId(0xffff_ffff_ffff_fffe),
            size: ByteSize(2048),
            span: ElapsedTime(1_500_000_000),
            time: UtcTimestamp(0),
            key: KeyBytes(b"/a".to_vec()),
            value: KeyBytes(vec![0xff, 0]),
            none: None,
            list: vec!["a".to_owned()],
        })
    }
}

args! {
    /// A list and a closure.
    pub struct EachArgs(
        /// The items.
        items: Vec<String>,
        /// Function to call for each item.
        with: ClosureId,
    ) {}
}

record! {
    /// Results of a closure.
    pub struct Returned {
        /// The values.
        values: Vec<Value>,
    }
}

record! {
    /// An item.
    pub struct Item {
        /// The item.
        item: String,
    }
}

/// Calls a closure for each item.
pub(super) struct Each;

impl Operation for Each {
    const SPEC: OperationSpec = spec("test each", Capability::Read);
    type Args = EachArgs;
    type Report = Returned;

    async fn run(ctx: &CallContext<'_>, args: EachArgs) -> Result<Returned> {
        let call = |item: String| ctx.call_closure(args.with, &Item { item });
        Ok(Returned { values: args.items.into_iter().map(call).collect::<Result<_>>()? })
    }
}

args! {
    /// Number of rows.
    pub struct CountArgs(
        /// Number of rows.
        rows: i64,
    ) {
        /// Fail after this number of rows.
        fail_after: Option<i64>,
    }
}

record! {
    /// A number.
    pub struct Number {
        /// The number.
        number: i64,
    }
}

/// Number of produced pages.
pub(super) static PRODUCED: AtomicUsize = AtomicUsize::new(0);

/// Streams numbers, ten per page.
pub(super) struct Count;

impl Operation for Count {
    const SPEC: OperationSpec = spec("test count", Capability::Read);
    type Args = CountArgs;
    type Report = RowStream<Number>;

    async fn run(ctx: &CallContext<'_>, args: CountArgs) -> Result<RowStream<Number>> {
        ctx.stream_rows(move |pages| async move {
            for start in (0..args.rows).step_by(10) {
                if args.fail_after.is_some_and(|limit| start >= limit) {
                    return Err(Broken.into());
                }
                PRODUCED.fetch_add(1, Ordering::SeqCst);
                pages.send_page((start..args.rows.min(start + 10)).map(|number| Number { number }).collect()).await?;
            }
            Ok(())
        })
        .await
    }
}

/// Never returns.
pub(super) struct Forever;

impl Operation for Forever {
    const SPEC: OperationSpec = spec("test forever", Capability::Read);
    type Args = Nothing;
    type Report = Number;

    async fn run(_: &CallContext<'_>, Nothing {}: Nothing) -> Result<Number> {
        std::future::pending().await
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the stream broke")]
#[info(code = "connection_lost", member = "infra1".to_owned(), retryable)]
#[help("mend it")]
struct Broken;

/// Fails with an error that has all details.
pub(super) struct Fails;

impl Operation for Fails {
    const SPEC: OperationSpec = spec("test fails", Capability::Read);
    type Args = Nothing;
    type Report = Number;

    async fn run(_: &CallContext<'_>, Nothing {}: Nothing) -> Result<Number> {
        Err(etcdsh_core::Error::from(Broken).at_endpoint("http://a:1").for_argument("number"))
    }
}

args! {
    /// Arguments of several types.
    pub struct EchoArgs(
        /// Any text.
        text: String,
        /// A size.
        size: ByteSize = "1MiB",
    ) {
        /// A duration.
        wait: ElapsedTime = "30s",
        /// Any key.
        key: Option<KeyBytes>,
        /// A switch.
        on: bool,
    }
}

record! {
    /// The received arguments.
    pub struct Given {
        /// The text.
        text: String,
        /// The size.
        size: ByteSize,
        /// The duration.
        wait: ElapsedTime,
        /// The key's bytes.
        key: Vec<i64>,
        /// The switch.
        on: bool,
    }
}

/// Returns its arguments.
pub(super) struct Echo;

impl Operation for Echo {
    const SPEC: OperationSpec = spec("test echo", Capability::Read);
    type Args = EchoArgs;
    type Report = Given;

    async fn run(_: &CallContext<'_>, args: EchoArgs) -> Result<Given> {
        if args.text.is_empty() {
            return Err(BadArgument::invalid("text", "is empty", "say something").into());
        }
        let key = args.key.map(|key| key.0.into_iter().map(i64::from).collect()).unwrap_or_default();
        Ok(Given { text: args.text, size: args.size, wait: args.wait, key, on: args.on })
    }
}

/// Panics.
pub(super) struct Panics;

impl Operation for Panics {
    const SPEC: OperationSpec = spec("test panics", Capability::Read);
    type Args = Nothing;
    type Report = Number;

    async fn run(_: &CallContext<'_>, Nothing {}: Nothing) -> Result<Number> {
        panic!("on purpose")
    }
}

args! {
    /// Arguments of a change.
    pub struct GuardedArgs() {
        /// Make no changes.
        dry_run: bool,
    }
}

/// Needs a capability.
pub(super) struct Guarded;

impl Operation for Guarded {
    const SPEC: OperationSpec = spec("test guarded", Capability::Maintain);
    type Args = GuardedArgs;
    type Report = Number;

    async fn run(_: &CallContext<'_>, args: GuardedArgs) -> Result<Number> {
        Ok(Number { number: if args.dry_run { 0 } else { 1 } })
    }
}
