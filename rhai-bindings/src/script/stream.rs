//! Streamed rows in scripts. They are read once, by a loop or a function. `map`, `filter` and `select` work on each row
//! when it is read, so that a stream of any length needs little memory.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use etcdsh_core::error::{Error, ErrorInfo};
use etcdsh_core::stream::ValueStream;
use etcdsh_core::value::Value;
use parking_lot::Mutex;
use rhai::{Array, Dynamic, Engine, EvalAltResult, FnPtr, FuncRegistration, INT, NativeCallContext};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::ScriptSession;
use crate::script::tables::ColumnChoice;
use crate::script::value::{from_dynamic, to_dynamic};

/// Converts a row, or drops it.
type RowStep = Arc<dyn Fn(Dynamic) -> EngineResult<Option<Dynamic>> + Send + Sync>;

/// Handle of a stream. Clones share the rows, and so do the results of `map`, `filter` and `select`.
#[derive(Clone)]
pub struct Rows {
    source: Arc<RowSource>,
    steps: Vec<RowStep>,
}

struct RowSource {
    session: Arc<ScriptSession>,
    operation: &'static str,
    is_live: bool,
    /// `None` after a loop or `len` has taken the stream.
    unread: Mutex<Option<UnreadRows>>,
}

struct UnreadRows {
    /// Rows that `is_empty` has looked at.
    seen: VecDeque<Value>,
    stream: ValueStream,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum RowsError {
    #[error("the rows of {0} were already read by a loop or by len")]
    #[info(code = "stream_taken")]
    #[help("a stream can be read only once; keep its rows with .to_array(), or call the operation again")]
    Taken(&'static str),
    #[error("cannot take {0} rows from a stream")]
    #[info(code = "invalid_argument")]
    #[help("pass a number that is not negative")]
    Negative(INT),
    #[error("the closure passed to filter returned {0} instead of a boolean")]
    #[info(code = "invalid_argument")]
    #[help("return true or false, as a comparison does")]
    NoBoolean(&'static str),
}

impl RowSource {
    fn fail(&self, error: impl Into<Error>) -> Box<EvalAltResult> {
        to_engine_error(error.into(), &self.session, None)
    }

    /// Reads one row. No lock is held afterwards, because a closure may read rows too.
    fn next_row(&self) -> EngineResult<Option<Value>> {
        let mut unread = self.unread.lock();
        let unread = unread.as_mut().ok_or_else(|| self.fail(RowsError::Taken(self.operation)))?;

        if let Some(row) = unread.seen.pop_front() {
            return Ok(Some(row));
        }
        unread.stream.next().transpose().map_err(|error| self.fail(error))
    }
}

impl Rows {
    /// Creates the handle of a stream.
    pub fn new(session: &Arc<ScriptSession>, operation: &'static str, stream: ValueStream) -> Self {
        let session = Arc::clone(session);
        let is_live = stream.is_live();
        let unread = Mutex::new(Some(UnreadRows { seen: VecDeque::new(), stream }));
        Rows { source: Arc::new(RowSource { session, operation, is_live, unread }), steps: Vec::new() }
    }

    /// Reads up to `limit` more rows.
    ///
    /// # Errors
    /// The stream failed, or a loop has taken the rows.
    pub fn take(&self, limit: usize) -> EngineResult<Array> {
        std::iter::from_fn(|| self.next_row().transpose()).take(limit).collect()
    }

    /// Reports whether the rows arrive when something happens.
    pub fn is_live(&self) -> bool {
        self.source.is_live
    }

    /// Returns the name of the operation.
    pub fn operation(&self) -> &'static str {
        self.source.operation
    }

    /// Takes the remaining rows, as values of core. Dropping the iterator stops the producer.
    pub fn into_values(self) -> impl Iterator<Item = EngineResult<Value>> {
        let rows = self.detach();
        read_until_error(move || {
            if rows.steps.is_empty() { rows.source.next_row() } else { Ok(rows.next_row()?.as_ref().map(from_dynamic)) }
        })
    }

    /// Returns the rows with only these columns.
    pub(crate) fn select(&self, choice: ColumnChoice) -> Rows {
        let session = Arc::clone(&self.source.session);
        self.with_step(Arc::new(move |row| {
            Ok(choice.select(&[row]).map_err(|bad| to_engine_error(bad.into(), &session, None))?.pop())
        }))
    }

    fn with_step(&self, step: RowStep) -> Rows {
        let mut rows = self.clone();
        rows.steps.push(step);
        rows
    }

    /// Moves the stream into a handle of its own.
    fn detach(self) -> Rows {
        let RowSource { session, operation, is_live, .. } = &*self.source;
        let unread = Mutex::new(self.source.unread.lock().take());
        let source = Arc::new(RowSource { session: Arc::clone(session), operation, is_live: *is_live, unread });
        Rows { source, steps: self.steps }
    }

    fn apply_steps(&self, row: Value) -> EngineResult<Option<Dynamic>> {
        // The engine does not check for interrupts while a function reads rows.
        if let Some(stop) = self.source.session.stop_reason() {
            return Err(stop.into_error());
        }

        let mut row = to_dynamic(row);
        for step in &self.steps {
            let Some(kept) = step(row)? else { return Ok(None) };
            row = kept;
        }
        Ok(Some(row))
    }

    fn next_row(&self) -> EngineResult<Option<Dynamic>> {
        while let Some(row) = self.source.next_row()? {
            if let Some(row) = self.apply_steps(row)? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Reports whether no row is left. The next one can still be read.
    fn is_empty(&self) -> EngineResult<bool> {
        while let Some(row) = self.source.next_row()? {
            if self.apply_steps(row.clone())?.is_some() {
                if let Some(unread) = self.source.unread.lock().as_mut() {
                    unread.seen.push_front(row);
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn take_count(&self, count: INT) -> EngineResult<Array> {
        self.take(usize::try_from(count).map_err(|_| self.source.fail(RowsError::Negative(count)))?)
    }

    fn count(&self) -> EngineResult<INT> {
        self.clone().into_iter().try_fold(0, |count, row| row.map(|_| count + 1))
    }
}

fn read_until_error<T>(mut next: impl FnMut() -> EngineResult<Option<T>>) -> impl Iterator<Item = EngineResult<T>> {
    let mut has_failed = false;
    std::iter::from_fn(move || {
        let item = if has_failed { None } else { next().transpose() };
        has_failed |= matches!(item, Some(Err(_)));
        item
    })
}

impl IntoIterator for Rows {
    type Item = EngineResult<Dynamic>;
    type IntoIter = Box<dyn Iterator<Item = EngineResult<Dynamic>>>;

    fn into_iter(self) -> Self::IntoIter {
        let rows = self.detach();
        Box::new(read_until_error(move || rows.next_row()))
    }
}

/// The engine, once it is complete.
pub(crate) type FinishedEngine = Arc<OnceLock<Weak<Engine>>>;

/// Returns a function that calls a closure after the call that passed it has ended.
pub(super) fn keep_closure(
    engine: &FinishedEngine,
    ctx: &NativeCallContext<'_>,
    closure: FnPtr,
) -> impl Fn(Array) -> EngineResult<Dynamic> + Send + Sync + use<> {
    let engine = engine.get().cloned().unwrap_or_default();
    let context = ctx.store_data();
    move |args| {
        let engine = engine.upgrade().ok_or("the script that defined this closure has ended")?;
        closure.call_within_context(&context.create_context(&engine), args)
    }
}

/// Registers the type and its functions.
pub(crate) fn register_rows(engine: &mut Engine, finished: &FinishedEngine) {
    engine.register_type_with_name::<Rows>("Rows");
    engine.register_iterator_result::<Rows, Dynamic>();
    let show = |rows: &mut Rows| format!("rows of {} (loop over them, or .take(n), or .to_array())", rows.operation());
    engine.register_fn("to_string", show).register_fn("to_debug", show);

    let describe = |name: &str, params: &[&str], help: &str| {
        let params = std::iter::once(&"rows: Rows").chain(params);
        FuncRegistration::new(name)
            .with_params_info(params)
            .with_comments([format!("/// {help}")])
            .with_volatility(true)
    };

    describe("to_array", &["array"], "Reads all remaining rows into an array.")
        .register_into_engine(engine, |rows: &mut Rows| rows.take(usize::MAX));
    describe(
        "take",
        &["count: int", "array"],
        "Reads up to `count` rows into an array. The rows after them can still be read.",
    )
    .register_into_engine(engine, |rows: &mut Rows, count: INT| rows.take_count(count));
    describe("first", &["any"], "Reads the next row; `()` if there is none.")
        .register_into_engine(engine, |rows: &mut Rows| rows.next_row().map(Option::unwrap_or_default));
    describe("is_empty", &["bool"], "Returns whether no row is left. The next row can still be read.")
        .register_into_engine(engine, |rows: &mut Rows| rows.is_empty());
    for name in ["len", "get$len"] {
        describe(name, &["int"], "Counts the remaining rows. They cannot be read afterwards.")
            .register_into_engine(engine, |rows: &mut Rows| rows.count());
    }

    let shared = Arc::clone(finished);
    describe(
        "map",
        &["convert: closure", "Rows"],
        "Returns a stream of the closure's results. The closure is called as each row is read.",
    )
    .register_into_engine(engine, move |ctx: NativeCallContext<'_>, rows: &mut Rows, convert: FnPtr| {
        let convert = keep_closure(&shared, &ctx, convert);
        rows.with_step(Arc::new(move |row| convert(vec![row]).map(Some)))
    });

    let shared = Arc::clone(finished);
    describe("filter", &["keep: closure", "Rows"], "Returns a stream of the rows for which the closure returns true.")
        .register_into_engine(engine, move |ctx: NativeCallContext<'_>, rows: &mut Rows, keep: FnPtr| {
            let keep = keep_closure(&shared, &ctx, keep);
            let session = Arc::clone(&rows.source.session);
            rows.with_step(Arc::new(move |row| {
                let fail = |found| to_engine_error(RowsError::NoBoolean(found).into(), &session, None);
                let is_kept = keep(vec![row.clone()])?.as_bool().map_err(fail)?;
                Ok(is_kept.then_some(row))
            }))
        });
}
