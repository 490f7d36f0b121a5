//! The commands on one record, and the decisions that they share.
//!
//! # Why a key can't run twice
//!
//! A handler may act only after its claim was granted. So the question is when a key gets a second grant.
//!
//! 1. **Claims are decided one at a time.** Each is a command in the replicated log, and a grant is answered only once it
//!    is committed. Of two claims for a new key, the first in the log is granted. If the leader then crashes, the next one
//!    has the same log, and so the same record (R2 and R10, in `driver/apply.rs`).
//! 2. **While the lease runs, others wait.** `by_state` in `claim.rs` has an arm for each state of a record, and is the
//!    place to start reading (R1). `attempt.rs` stores the grant. Its position in the log is its *fence*.
//! 3. **Only the current fence counts.** `owner.rs` refuses a command with any other (R3).
//! 4. **An outcome is final.** `completion.rs` records it (R4), and later claims get it replayed. Once it is deleted, the
//!    key is refused until its evidence window ends (R5).
//! 5. **A lapsed lease doesn't free the key.** If the effect may have begun, the record reads as *indeterminate*, without
//!    any command (`data/standing.rs`). `repeat.rs` allows another attempt only if the first declared a repeat safe (R15).
//! 6. **Otherwise somebody must state that nothing happened**: the owner by a release (R16), or a person or a resolver by
//!    the verdict `no_effect` in `reconcile.rs` (R6). That verdict waits while a request may still be on its way (R19).
//!
//! Two things could get around this. A deploy can change a request's name, so `names.rs` looks under all of them (R22). A
//! restore can lose a grant, so every grant first passes `restore/lost_attempt.rs` (R21).
//!
//! Calls, steps and items are records too. What they add is behind `hooks::`, which you can skip for a plain key.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `claim`, `owner`, `late_report`, `cancel`, `reconcile`, `forget` | The commands |
//! | `names`, `method`, `repeat`, `sender`, `in_flight`, `quota` | Which record answers, and whether an attempt may start |
//! | `attempt`, `completion`, `details` | Storing a grant, and an outcome |
//! | `read`, `timeline` | Reads |

pub(super) mod attempt;
pub mod cancel;
pub(super) mod claim;
pub(super) mod completion;
pub(super) mod details;
pub mod forget;
pub mod in_flight;
pub mod late_report;
pub(super) mod method;
pub mod names;
pub(crate) mod owner;
pub(super) mod quota;
pub mod read;
pub(crate) mod reconcile;
pub mod repeat;
pub(super) mod sender;
pub mod timeline;
