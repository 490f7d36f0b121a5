// Package semel is the Go client of Semel, a replicated idempotency store. It makes retries safe: a request takes
// effect at most once, and every retry gets the first result.
//
// [Run] protects one effect, as do [Consume] for a message, [Import] for rows, and package semelhttp for a route. They
// need no worker. [Client.WithRecovery] says what their retry does after a failure.
//
// For several effects, [NewDurable] defines a durable function, which a retry or [Client.StartWorker] finishes after any
// failure. Put each of its effects in a step: [Resend], [Once], or the Transaction of package semelsql. [Retry] is the step
// for a read. [Later] and [Check] handle outcomes that arrive later.
//
// Package semeltest is the test kit.
//
// # Values
//
// An input or request counts as its JSON, and a result is stored as JSON, which every other Semel client can replay.
//
//   - A request is refused before the claim if JSON would drop some of its data: an unexported or shadowed field that is
//     set, a field beside an embedded time.Time, a string that is masked or not UTF-8, or a big.Int that is not behind a
//     pointer. A request's own MarshalJSON must cover all that matters.
//   - A result that would lose data goes to the first caller, and retries get [CodeNotStored]. So does a type that cannot
//     read what its own MarshalJSON or MarshalText writes. A big.Int that is not behind a pointer replays, except in a map.
//   - In an any, numbers, times, and slices and maps of them replay with the same types. A type of your own counts as its
//     JSON, and replays as a json.RawMessage.
//   - A mutex and a field tagged `json:"-"` are left out. A step or a durable function refuses a result type with such
//     an exported field. It does not store a result whose own MarshalJSON drops an exported field that is set.
//   - A replayed time has the same instant and offset. An empty slice or map under omitempty comes back as nil.
//   - A deploy may add a field to a request's struct: while it has its zero value, retries match in both directions. In a
//     map, nil and absent differ. FORMAT.md has the details.
//
// # Outages
//
// A claim rides out an election. Once the store has failed for 4 s, claims fail at once with [CodeUnavailable], while
// one at a time checks whether it is back. An outcome that the store does not take within [Config.RecordTimeout] waits
// in memory. Its caller gets [CodeUnrecorded], or from a durable function [CodePending]. Over HTTP all three are a 503.
//
// A committed receipt does not wait: after one try of at most 1 s its outcome is queued, and the caller gets the value
// without an error. The same goes for a route's status below 400, if the request has such a receipt and its [OnFailure]
// lets a retry run. A step always waits.
package semel
