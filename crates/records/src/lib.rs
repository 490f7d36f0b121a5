//! The replicated state machine, which decides every answer.
//!
//! Internal to Semel: depend on the `semel` crate instead.
//!
//! A **record** ties one request to one outcome. It is absent, in progress (owned, with a lease and a fence),
//! indeterminate (nobody knows whether the effect happened), completed (its outcome is replayed), expired (the outcome
//! is gone, but the key is remembered) or cancelled. Every replica must reach the same state from the same log, so
//! nothing in this crate does I/O, reads a clock, draws randomness, or can fail.
//!
//! A record is stored as a **head**, beside its history rows. The head holds the state, the **grant** (the lease of the
//! latest attempt) and the **terms** (what is carried from one attempt to the next, such as its steps).
//!
//! The terms give the record its [**role**](data::Role): a plain key, a step, a **call** of a durable function, or an
//! **unqueued request**, whose effects are steps too but which no worker takes. Only earlier releases have stored one. The rules
//! for calls are in `rules/call`, and those for unqueued requests in `rules/replay`.
//!
//! | Layer | Job |
//! | --- | --- |
//! | [`data`] | Typed commands, records and answers, and the table of [features](data::Feature) by level |
//! | [`codec`] | Their stored form (FORMAT.md), which no other layer sees |
//! | [`rules`] | What each command does, in folders by subject |
//! | [`driver`] | Applies log entries |
//!
//! A layer imports only those listed before it, and no files import each other in a cycle; `tests/tidy.rs` checks both.
//! `model` is an independent reference for tests, and `spec` runs the scenarios in `testscripts`.
//!
//! To start reading, follow the guide in [`rules::key`], which explains why a key can't run twice. Then follow a step's
//! claim: `codec/flat.rs` tells its [kind](data::Kind), `rules/call/claim.rs` decides and grants it, `rules/call/steps.rs`
//! checks and updates its call, and `rules/index/change.rs` writes both records.
//!
//! # Invariants
//!
//! The invariants are the manual's eight guarantees. Numbered rules make them precise, and assertions, tests and the
//! simulation cite those numbers. Each rule stands at the top of the module that decides it: search for `- R15 `.
//! It states what the highest feature level does. [`data::Feature`] lists the level at which each began.
//!
//! 1. **One owner.** A key has at most one current owner, and a different request with that key is refused.
//!    R1, R3, R7, R11, R22 to R24 and R30.
//! 2. **No unsafe retry.** An effect that may have begun runs again only as its first attempt declared, or after a check
//!    or a verdict has found that nothing happened. R5, R6, R13, R15 to R20, R26, R27, R31, R60, R63, R67, R75, R76, R78, R79 and R94.
//!    After a restore, also R21, R29, R35, R42, R43, R51, R65, R66, R86 and R87.
//! 3. **One code path.** All attempts of a durable call together have the effects of one run of its function.
//!    R32 to R34, R44 to R48, R50, R52, R54, R55, R64, R77, R92, R93, R95 and R96.
//! 4. **Progress.** While a worker runs, its steps return and no quota is used up, each call finishes or is held for a
//!    stated reason. R49, R53, R56 to R59, R61, R62, R68, R69 and R80 to R82.
//! 5. **Final answers.** A recorded outcome never changes, except for a verdict's value on which nothing rests yet. No effect
//!    begins under a cancelled key. R4, R25, R36, R37, R40, R41, R70, R71 and R89 to R91.
//! 6. **User isolation.** A call reaches only the requests of the principal that it names. R9, R28 and R39.
//! 7. **Linearizability.** A write is synced on a majority of the nodes before it is acknowledged, and every later answer
//!    reflects it. Raft provides that, and this crate gives every replica the same state: R2 and R10.
//! 8. **Fail closed.** Without a majority or without disk space, claims fail. Raft refuses those, and this crate refuses
//!    a claim beyond a quota: R8.
//!
//! R12, R14 and R38 keep the indexes in step with the records, and delete what has expired.

#![warn(unreachable_pub)]
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod codec;
pub mod data;
pub mod driver;
#[cfg(any(test, feature = "model"))]
pub mod model;
pub mod rules;
#[cfg(test)]
mod spec;
