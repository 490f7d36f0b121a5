//! OpenTelemetry spans and W3C Trace Context propagation, for the `otel` feature.

use futures_util::future::BoxFuture;
use http::HeaderMap;
use opentelemetry::{
    Context,
    trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState},
};
use tracing::{Instrument, Span, field::Empty};
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// The target of all spans.
pub const TARGET: &str = "semel::traces";
/// The W3C Trace Context header that carries the caller's span.
const TRACEPARENT: &str = "traceparent";

/// A request's parent trace context, if it has one.
#[derive(Clone, Debug)]
pub struct Parent(Option<Context>);

/// Extracts the parent context from request headers. There must be exactly one `traceparent`, of version 00.
pub fn parent(fields: &HeaderMap) -> Parent {
    let mut lines = fields.get_all(TRACEPARENT).iter();
    let line = lines.next().filter(|_| lines.next().is_none()).and_then(|line| line.to_str().ok());
    Parent(line.and_then(context))
}

fn context(line: &str) -> Option<Context> {
    let mut parts = line.split('-');
    let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    let is_whole = version == "00" && (trace.len(), span.len(), flags.len()) == (32, 16, 2) && parts.next().is_none();
    if !is_whole {
        return None;
    }
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let context = SpanContext::new(trace, span, flags, true, TraceState::default());
    context.is_valid().then(|| Context::new().with_remote_span_context(context))
}

/// Parses a `traceparent` value. An invalid one gives no parent.
pub fn named(line: Option<&str>) -> Parent {
    Parent(line.and_then(context))
}

/// The current span as a `traceparent` value for outgoing requests, or `None` if it isn't being traced.
pub fn own() -> Option<String> {
    let context = Span::current().context();
    let span = context.span().span_context().clone();
    let flags = span.trace_flags().to_u8();
    span.is_valid().then(|| format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id()))
}

/// Injects the current span into outgoing headers.
pub fn pass_on(fields: &mut HeaderMap) {
    if let Some(own) = own().and_then(|own| own.parse().ok()) {
        fields.insert(TRACEPARENT, own);
    }
}

/// Attaches `future` to the current span, so that it stays in the trace when it is spawned.
pub fn here<F: Future>(future: F) -> impl Future<Output = F::Output> {
    future.in_current_span()
}

/// Runs `future` in a new span if there is a parent context, and without a span otherwise.
pub fn part_of<'a, T: 'a>(parent: Parent, name: &'static str, future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    if parent.0.is_some() { Box::pin(within(name, parent, future)) } else { future }
}

/// Runs `future` in a new span called `name`.
pub fn within<F: Future>(name: &'static str, parent: Parent, future: F) -> impl Future<Output = F::Output> {
    let span = tracing::info_span!(
        target: TARGET,
        "call",
        otel.name = name,
        otel.kind = "server",
        record = Empty,
        answer = Empty
    );
    if let Parent(Some(parent)) = parent {
        // This fails only if the span isn't being collected, and then it needs no parent.
        let _ = span.set_parent(parent);
    }
    future.instrument(span)
}

/// Sets the current span's `record` attribute to the record's keyed hash.
pub fn record(hash: &[u8]) {
    let text = semel_core::id::hex(hash);
    Span::current().record("record", text.as_str());
}

/// Sets the current span's `answer` attribute, which takes the same values as the metric label.
pub fn answered(word: &'static str) {
    Span::current().record("answer", word);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request passes through a proxy and then a node. Each has its own span, within the caller's trace.
    #[test]
    fn spans_are_linked_from_one_to_the_next() {
        use futures_util::{FutureExt, future::ready};
        use opentelemetry::trace::TracerProvider;
        use tracing_subscriber::layer::SubscriberExt;

        let provider = opentelemetry_sdk::trace::SdkTracerProvider::builder().build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        let caller = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            assert_eq!(own(), None);
            let ask = |parent: Parent| part_of(parent, "call", async { own() }.boxed()).now_or_never().unwrap();
            let server = ask(named(Some(caller))).unwrap();
            let node = ask(named(Some(&server))).unwrap();
            for (one, other) in [(caller, &server), (server.as_str(), &node)] {
                assert_eq!((&one[..36], &one[52..]), (&other[..36], &other[52..]), "one trace");
                assert_ne!(one[36..52], other[36..52], "another span");
            }
            assert_eq!(ask(named(None)), None, "a request without a parent gets no span");
            let mut fields = HeaderMap::new();
            within("door", named(Some(caller)), ready(()).map(|()| pass_on(&mut fields))).now_or_never();
            assert_eq!(fields[TRACEPARENT].to_str().unwrap()[..36], caller[..36]);
        });
    }

    #[test]
    fn only_a_single_valid_traceparent_is_accepted() {
        let of = |lines: &[&str]| {
            let fields = lines.iter().map(|line| (TRACEPARENT.parse().unwrap(), line.parse().unwrap())).collect();
            parent(&fields).0.map(|context| context.span().span_context().trace_id().to_string())
        };
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(of(&[good]).as_deref(), Some("0af7651916cd43dd8448eb211c80319c"));
        let zeros = good.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32));
        for bad in ["", "00", &good[..54], &zeros, &good.replacen("00", "ff", 1), &format!("{good}-00")] {
            assert_eq!(of(&[bad]), None, "{bad}");
        }
        assert_eq!(of(&[good, good]), None);
        assert_eq!(of(&[]), None);
    }
}
