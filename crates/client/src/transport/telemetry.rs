//! The event hook, spans and W3C trace context.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use semel_runtime::traces;
use tokio::time::Instant;
use tracing::{Instrument, Span, field::Empty};

tokio::task_local! {
    static TRACEPARENT: Option<String>;
}

/// What an [`Event`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// A call to the store, with its retries. The result is `ok` or an error code.
    Call,
    /// A claim, with its handler and report. The result is `ran`, `replayed`, `no_effect`, `failed`, `unrecorded`,
    /// `waiting`, `conflict`, `in_progress`, `indeterminate`, `expired` or an error code.
    Run,
    /// A change in the background queue. The result is `queued`, `recorded`, `refused` or `dropped`.
    Report,
}

/// What [`Builder::on_event`](crate::Builder::on_event) receives. It has no key, principal, body or error text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What it is about.
    pub kind: EventKind,
    /// The store call, or `run`.
    pub name: &'static str,
    /// The operation, or empty. One such as `POST /users/7` is given as `POST`.
    pub operation: String,
    /// See [`EventKind`]. It is `cancelled` if a future was dropped while it waited for the store.
    pub result: &'static str,
    /// How long it took.
    pub duration: Duration,
}

type Hook = Arc<dyn Fn(&Event) + Send + Sync>;
type TraceSource = Arc<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct Telemetry {
    pub(crate) hooks: Vec<Hook>,
    /// The first that has a valid `traceparent` counts.
    pub(crate) trace_sources: Vec<TraceSource>,
    pub(crate) has_spans: bool,
}

impl Telemetry {
    pub(crate) fn start(&self, kind: EventKind, name: &'static str, operation: &str) -> Measurement {
        if self.hooks.is_empty() && !self.has_spans {
            return Measurement::default();
        }
        let operation = without_path(operation);
        let span = match kind {
            EventKind::Run if self.has_spans => {
                tracing::info_span!("semel.run", semel.operation = operation, semel.result = Empty)
            }
            EventKind::Call if self.has_spans => tracing::info_span!(
                "semel.call",
                otel.name = format!("semel.{name}"),
                otel.kind = "client",
                semel.call = name,
                semel.operation = operation,
                semel.result = Empty
            ),
            _ => Span::none(),
        };
        let event =
            Event { kind, name, operation: operation.to_owned(), result: "cancelled", duration: Duration::ZERO };
        Measurement(Some(Box::new(Active { event, span, started: Instant::now(), hooks: self.hooks.clone() })))
    }

    pub(crate) fn traceparent(&self) -> Option<String> {
        let configured = self.trace_sources.iter().filter_map(|source| guarded(&**source).flatten());
        configured.chain(traces::own()).chain(inherited()).find(|text| is_traceparent(text))
    }
}

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Telemetry")
    }
}

/// Emits its event when it is dropped. Without hooks and spans it is empty.
#[derive(Default)]
pub(crate) struct Measurement(Option<Box<Active>>);

struct Active {
    event: Event,
    span: Span,
    started: Instant,
    hooks: Vec<Hook>,
}

impl Measurement {
    pub(crate) fn span(&self) -> Span {
        self.0.as_ref().map_or_else(Span::none, |active| active.span.clone())
    }

    pub(crate) fn set_result(&mut self, result: &'static str) {
        if let Some(active) = &mut self.0 {
            active.event.result = result;
        }
    }

    /// Emits the event now. Later results are ignored.
    pub(crate) fn end(&mut self, result: &'static str) {
        self.set_result(result);
        self.0 = None;
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.event.duration = self.started.elapsed();
        self.span.record("semel.result", self.event.result);
        for hook in &self.hooks {
            guarded(|| hook(&self.event));
        }
    }
}

fn guarded<T>(hook: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(hook)).inspect_err(|_| tracing::warn!("a telemetry hook panicked")).ok()
}

/// Gives the future's store calls this `traceparent`, such as a message's, unless the client has one of its own.
/// An invalid value is ignored.
pub fn with_traceparent<F: Future>(traceparent: Option<String>, future: F) -> impl Future<Output = F::Output> {
    TRACEPARENT.scope(traceparent.or_else(inherited), future.in_current_span())
}

fn inherited() -> Option<String> {
    TRACEPARENT.try_with(Clone::clone).ok().flatten()
}

fn is_traceparent(text: &str) -> bool {
    text.split('-').map(str::len).eq([2, 32, 16, 2])
        && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

/// A path may hold ids, and would give a metric unbounded cardinality.
fn without_path(operation: &str) -> &str {
    operation.split_once(" /").map_or(operation, |(method, _)| method)
}
