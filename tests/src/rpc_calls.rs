//! Records the RPCs that core makes, from its log.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, Once, PoisonError};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// The calls that have begun. The ID of a span is the number of its call in this list.
static STARTED_CALLS: Mutex<Vec<RpcCall>> = Mutex::new(Vec::new());
/// The calls that have ended.
static ENDED_CALLS: Mutex<Vec<RpcCall>> = Mutex::new(Vec::new());

/// Logging stays off until the subscriber is installed. A call that another thread made in between would be disabled
/// for good.
static IS_INSTALLED: AtomicBool = AtomicBool::new(false);

/// An RPC that core made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RpcCall {
    method: String,
    endpoint: String,
}

/// Runs a function, and returns its result and the methods that it called on an endpoint, in the order in which the
/// calls ended.
///
/// # Panics
/// This process has another log subscriber.
pub fn record_rpc_calls<T>(endpoint: &str, run: impl FnOnce() -> T) -> (T, Vec<String>) {
    static SUBSCRIBE: Once = Once::new();
    SUBSCRIBE.call_once(|| {
        tracing::subscriber::set_global_default(CallSubscriber).expect("no other log subscriber");
        IS_INSTALLED.store(true, Ordering::SeqCst);
        tracing::callsite::rebuild_interest_cache();
    });
    let before = ENDED_CALLS.lock().unwrap_or_else(PoisonError::into_inner).len();
    let result = run();
    let calls = ENDED_CALLS.lock().unwrap_or_else(PoisonError::into_inner);
    let methods = calls.iter().skip(before).filter(|call| call.endpoint == endpoint).map(|call| call.method.clone());
    (result, methods.collect())
}

struct CallSubscriber;

impl Subscriber for CallSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "etcdsh_client::rpc::call"
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(if IS_INSTALLED.load(Ordering::SeqCst) { LevelFilter::DEBUG } else { LevelFilter::OFF })
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut call = RpcCall::default();
        span.record(&mut call);
        let mut started = STARTED_CALLS.lock().unwrap_or_else(PoisonError::into_inner);
        started.push(call);
        Id::from_u64(started.len() as u64)
    }

    fn event(&self, event: &Event<'_>) {
        let started = STARTED_CALLS.lock().unwrap_or_else(PoisonError::into_inner);
        // A call that began before the subscription has no span.
        let Some(id) = event.parent().map(Id::into_u64) else { return };
        let call = started.get(usize::try_from(id).expect("few calls") - 1).expect("a call begins before it ends");
        ENDED_CALLS.lock().unwrap_or_else(PoisonError::into_inner).push(call.clone());
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

impl Visit for RpcCall {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "method" {
            value.clone_into(&mut self.method);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "endpoint" {
            self.endpoint = format!("{value:?}");
        }
    }
}
