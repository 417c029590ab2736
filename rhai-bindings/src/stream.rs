//! Streamed rows in scripts. A loop reads them once; functions read some or all of them.

use std::sync::{Arc, Mutex, PoisonError};

use etcdsh_core::error::ErrorInfo;
use etcdsh_core::stream::ValueStream;
use etcdsh_core::value::Value;
use rhai::{Array, Dynamic, Engine, FuncRegistration, INT};

use crate::error::{EngineResult, to_engine_error};
use crate::session::ScriptSession;
use crate::value::to_dynamic;

/// Handle of a stream. Clones share the rows.
#[derive(Clone)]
pub struct Rows(Arc<RowsState>);

struct RowsState {
    session: Arc<ScriptSession>,
    operation: &'static str,
    /// `None` after a loop has taken the stream.
    stream: Mutex<Option<ValueStream>>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum RowsError {
    #[error("the rows of {0} were already read by a loop")]
    #[info(code = "stream_taken")]
    #[help("rows can be read once; keep them with .to_array(), or call the operation again")]
    Taken(&'static str),
    #[error("cannot take {0} rows")]
    #[info(code = "invalid_argument")]
    #[help("pass a number that is not negative")]
    Negative(INT),
}

impl Rows {
    /// Creates the handle of a stream.
    pub fn new(session: &Arc<ScriptSession>, operation: &'static str, stream: ValueStream) -> Self {
        Rows(Arc::new(RowsState { session: Arc::clone(session), operation, stream: Mutex::new(Some(stream)) }))
    }

    /// Reads up to `limit` more rows.
    ///
    /// # Errors
    /// The stream failed, or a loop has taken the rows.
    pub fn take(&self, limit: usize) -> EngineResult<Array> {
        let mut stream = self.0.stream.lock().unwrap_or_else(PoisonError::into_inner);
        let stream = stream.as_mut().ok_or_else(|| self.rows_taken_error())?;
        let rows = stream.by_ref().take(limit);
        // The engine does not check for interrupts while this function runs.
        rows.map(|row| match self.0.session.find_stop_reason() {
            Some(stop) => Err(stop.into_error()),
            None => row.map(to_dynamic).map_err(|error| to_engine_error(error, &self.0.session, None)),
        })
        .collect()
    }

    /// Reports whether the rows arrive when something happens.
    pub fn is_live(&self) -> bool {
        let stream = self.0.stream.lock().unwrap_or_else(PoisonError::into_inner);
        stream.as_ref().is_some_and(ValueStream::is_live)
    }

    /// Returns the name of the operation.
    pub fn operation(&self) -> &'static str {
        self.0.operation
    }

    fn rows_taken_error(&self) -> Box<rhai::EvalAltResult> {
        to_engine_error(RowsError::Taken(self.0.operation).into(), &self.0.session, None)
    }

    fn take_count(&self, count: INT) -> EngineResult<Array> {
        let limit = usize::try_from(count);
        self.take(limit.map_err(|_| to_engine_error(RowsError::Negative(count).into(), &self.0.session, None))?)
    }

    /// Takes the remaining rows, as values of core. Dropping the iterator stops the producer.
    pub fn into_values(self) -> impl Iterator<Item = EngineResult<Value>> {
        let stream = self.0.stream.lock().unwrap_or_else(PoisonError::into_inner).take();
        let refused = stream.is_none().then(|| self.rows_taken_error());
        let session = Arc::clone(&self.0.session);
        let rows =
            stream.into_iter().flatten().map(move |row| row.map_err(|error| to_engine_error(error, &session, None)));
        refused.map(Err).into_iter().chain(rows)
    }
}

impl IntoIterator for Rows {
    type Item = EngineResult<Dynamic>;
    type IntoIter = Box<dyn Iterator<Item = EngineResult<Dynamic>>>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.into_values().map(|row| row.map(to_dynamic)))
    }
}

/// Registers the type and its functions.
pub fn register_rows(engine: &mut Engine) {
    engine.register_type_with_name::<Rows>("Rows");
    engine.register_iterator_result::<Rows, Dynamic>();
    let describe =
        |rows: &mut Rows| format!("rows of {} (loop over them, or .take(n), or .to_array())", rows.operation());
    engine.register_fn("to_string", describe).register_fn("to_debug", describe);
    FuncRegistration::new("to_array")
        .with_params_info(["rows: Rows", "array"])
        .with_comments(["/// Reads all remaining rows into an array."])
        .with_volatility(true)
        .register_into_engine(engine, |rows: &mut Rows| rows.take(usize::MAX));
    FuncRegistration::new("take")
        .with_params_info(["rows: Rows", "count: int", "array"])
        .with_comments(["/// Reads up to `count` rows into an array. The rows after them can still be read."])
        .with_volatility(true)
        .register_into_engine(engine, |rows: &mut Rows, count: INT| rows.take_count(count));
}
