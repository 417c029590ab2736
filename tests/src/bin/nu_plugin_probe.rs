//! A Nushell plugin with test operations that need no cluster: every kind of argument and column, closures, streams
//! that end with an error, and panics. It uses the same adapter and command prefix as the real plugin.

use std::path::PathBuf;

use etcdsh_core::args::BadArgument;
use etcdsh_core::context::CallContext;
use etcdsh_core::error::{Error, Result};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::member::MemberRef;
use etcdsh_core::operation::{CatalogueEntry, Operation, make_entry};
use etcdsh_core::spec::{Capability, DiscoveryUse, HostReading, OperationEffect, OperationSpec, OperationTarget};
use etcdsh_core::stream::RowStream;
use etcdsh_core::units::{ByteSize, ClosureId, ElapsedTime, KeyBytes, UtcTimestamp};
use etcdsh_core::value::Value;
use etcdsh_core::{args, choice, record};

static OPERATIONS: &[CatalogueEntry] = &[
    make_entry::<EchoOperation>(),
    make_entry::<AskOperation>(),
    make_entry::<CountOperation>(),
    make_entry::<FinishOperation>(),
    make_entry::<PanicOperation>(),
];

fn main() -> std::process::ExitCode {
    nu_plugin_etcd::run_plugin(OPERATIONS)
}

const fn spec(name: &'static str) -> OperationSpec {
    OperationSpec {
        name,
        summary: "Test the adapter.",
        details: "",
        search: &[],
        effect: OperationEffect::Reads,
        capability: Capability::Read,
        target: OperationTarget::Nothing,
        reads_backup: false,
        read_at: &[],
        checks_backup: false,
        runs_after_expiry: false,
        discovery: DiscoveryUse::Never,
        read_only_hosts: HostReading::Never,
        examines_hosts: false,
        shows_prediction: false,
        omitted_by_null: &[],
        real_run_columns: &[],
        runs_until_stopped: false,
        multi_cluster: None,
        examples: &[],
        listed_by: &[],
        suggested: &[],
        value_names: &[],
        row_noun: "results",
        raw_column: None,
        input: None,
    }
}

choice! {
    /// A choice of two words.
    pub enum Flavour {
        /// The first word.
        Sweet = "sweet",
        /// The second word.
        Sour = "sour",
    }
}

args! {
    /// One parameter of each kind.
    pub struct EchoArgs(
        /// Text or bytes.
        octets: KeyBytes,
    ) {
        /// A switch.
        switch: bool,
        /// A whole number.
        int: Option<i64>,
        /// A number.
        float: Option<f64>,
        /// Text.
        text: Option<String>,
        /// A size.
        size: Option<ByteSize>,
        /// A span.
        span: ElapsedTime = "90s",
        /// A time.
        at: Option<UtcTimestamp>,
        /// A path.
        path: Option<PathBuf>,
        /// A member.
        member: Option<MemberRef>,
        /// A word.
        flavour: Flavour = "sour",
        /// Several texts.
        texts: Vec<String>,
    }
}

record! {
    /// The values of all parameters.
    pub struct EchoRow {
        /// Text or bytes.
        octets: KeyBytes,
        /// A switch.
        switch: bool,
        /// A whole number.
        int: Option<i64>,
        /// A number.
        float: Option<f64>,
        /// Text.
        text: Option<String>,
        /// A size.
        size: Option<ByteSize>,
        /// A span.
        span: ElapsedTime,
        /// A time.
        at: Option<UtcTimestamp>,
        /// A path.
        path: Option<PathBuf>,
        /// A word.
        flavour: Flavour,
        /// Several texts.
        texts: Vec<String>,
    }
}

struct EchoOperation;

impl Operation for EchoOperation {
    const SPEC: OperationSpec = spec("echo");
    type Args = EchoArgs;
    type Report = EchoRow;

    async fn run(_ctx: &CallContext<'_>, args: EchoArgs) -> Result<EchoRow> {
        let EchoArgs { octets, switch, int, float, text, size, span, at, path, flavour, texts, member: _ } = args;
        Ok(EchoRow { octets, switch, int, float, text, size, span, at, path, flavour, texts })
    }
}

args! {
    /// The closure to call.
    pub struct AskArgs() {
        /// The closure.
        hook: ClosureId,
        /// Number of calls.
        times: i64 = 1,
    }
}

record! {
    /// The result of one call.
    pub struct Answered {
        /// Number of the call.
        number: i64,
        /// Value that the closure returned.
        answer: Option<Value>,
    }
}

struct AskOperation;

impl Operation for AskOperation {
    const SPEC: OperationSpec = spec("ask");
    type Args = AskArgs;
    type Report = Vec<Answered>;

    async fn run(ctx: &CallContext<'_>, AskArgs { hook, times }: AskArgs) -> Result<Vec<Answered>> {
        let ask = |number| {
            ctx.send_event(&OperationEvent::Warning {
                message: "a log gets this where there is no terminal".to_owned(),
            });
            let answer = ctx.call_closure(hook, &Answered { number, answer: None })?;
            Ok(Answered { number, answer: Some(answer) })
        };
        (1..=times).map(ask).collect()
    }
}

args! {
    /// The rows to return.
    pub struct CountArgs(
        /// Number of rows.
        rows: i64,
    ) {
        /// Number of rows sent at once.
        page: i64 = 100,
        /// Fail after the last row.
        fail: bool,
        /// Panic after the last row.
        panic: bool,
        /// Do not end after the last row.
        hang: bool,
    }
}

record! {
    /// A numbered row.
    pub struct Numbered {
        /// Its number.
        number: i64,
    }
}

struct CountOperation;

impl Operation for CountOperation {
    const SPEC: OperationSpec = spec("count");
    type Args = CountArgs;
    type Report = RowStream<Numbered>;

    async fn run(ctx: &CallContext<'_>, args: CountArgs) -> Result<RowStream<Numbered>> {
        ctx.stream_rows(move |pages| async move {
            let mut next = 1;
            while next <= args.rows {
                let last = args.rows.min(next + args.page - 1);
                pages.send_page((next..=last).map(|number| Numbered { number }).collect()).await?;
                next = last + 1;
            }
            if args.fail {
                return Err(BadArgument::invalid("rows", "is too far", "count less far").into());
            }
            if args.panic {
                panic!("a panic on purpose");
            }
            if args.hang {
                std::future::pending::<()>().await;
            }
            Ok(())
        })
        .await
    }
}

args! {
    /// The file that marks the start.
    pub struct FinishArgs(
        /// File to create at the start.
        begun: PathBuf,
    ) {}
}

/// A change that is interrupted after its last step, and still returns its report.
struct FinishOperation;

impl Operation for FinishOperation {
    const SPEC: OperationSpec =
        OperationSpec { effect: OperationEffect::Changes, capability: Capability::Maintain, ..spec("finish") };
    type Args = FinishArgs;
    type Report = Numbered;

    async fn run(ctx: &CallContext<'_>, FinishArgs { begun }: FinishArgs) -> Result<Numbered> {
        std::fs::write(begun, "").map_err(Error::internal)?;
        ctx.cancel_token().cancelled().await;
        Ok(Numbered { number: 42 })
    }
}

args! {
    /// No parameters.
    pub struct PanicArgs() {}
}

struct PanicOperation;

impl Operation for PanicOperation {
    const SPEC: OperationSpec = spec("panic");
    type Args = PanicArgs;
    type Report = Vec<Numbered>;

    async fn run(_ctx: &CallContext<'_>, PanicArgs {}: PanicArgs) -> Result<Vec<Numbered>> {
        panic!("a panic on purpose")
    }
}
