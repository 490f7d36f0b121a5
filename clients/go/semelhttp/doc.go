// Package semelhttp is net/http middleware for the Idempotency-Key header. It answers as semel proxy does, by the rules
// in docs/reference/http-contract.md.
//
// A flushed response streams while it is recorded, also after its client has left. A request with a key cannot hijack
// its connection, and its Accept-Encoding is narrowed to gzip so that any retry can read the replay. Request bodies in br
// or zstd are compared byte for byte.
//
// Without [Options.Principal] a whole client certificate counts, so a retry with a renewed one, or through the proxy,
// gets 422. A principal function returns "" for a guest, because an id such as "0" makes all guests one user.
//
// A route that calls a durable function gets no middleware. The function has its own record, and the middleware would
// hold the key after an answer such as "pending".
//
// # Other middleware
//
//   - Authentication, rate limits, CORS and tracing go outside, so that they see replays. Tracing sees the Pattern that a
//     ServeMux chose; for a replay, only if this middleware wraps the mux or the route directly.
//   - Panic recovery goes outside, where it never frees a key. Inside, its deferred function frees one only with one of
//     [Options.ReleaseStatuses], or by asking a guest to sign in. A response that it writes later counts as the handler's
//     own. If it writes into a response that has begun, the key is indeterminate. If it writes nothing, the panic goes unnoticed.
//   - After a 503 from a wrapped [http.TimeoutHandler], the handler counts as still running. Have other time-outs answer 504.
//   - Middleware that reads the body must restore r.Body, except after ParseForm or ParseMultipartForm, or the request gets
//     500. That check cannot see a partial read behind a decompressor or another reader with its own buffer.
//   - Of two instances, the outer one protects the key. The inner answers 500 if it has another [semel.Recovery], a rename
//     or any [Option], except credential headers and in-flight statuses that the outer one names too.
//
// # gin and echo
//
// Use semelgin, semelecho or semelecho5. Under echo.WrapMiddleware, a handler that returns without writing, as with any
// error, leaves its key indeterminate.
//
// With an adapter, compression can be on either side of Record, and a corrected request can keep its key after a 4xx from
// middleware. An error or a panic after a success was written, such as a failed commit, leaves the key indeterminate, and
// the client gets a 502 or a broken stream. So middleware that commits must pass its error on, unless the writes have a
// receipt under [Step].
package semelhttp
