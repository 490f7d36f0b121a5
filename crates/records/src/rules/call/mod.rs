//! Calls of durable functions, and their steps. They build on the rules of keys. Start at `claim`, `calls` and `steps`.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `claim`, `roles`, `notes`, `reports`, `verdicts` | What a claim, an owner's command and a verdict add to those of a key |
//! | `calls`, `attempts` | How an attempt at a call starts and ends |
//! | `steps`, `reads`, `checks`, `links`, `items`, `optional`, `released`, `late_step` | When each kind of step may run |
//! | `path`, `order`, `replays` | Keeping every attempt on the path of the earlier ones |
//! | `call_schedule`, `waits` | When a call is due |
//! | `held`, `steer`, `correction` | Why a call needs a person, and what an operator can change |
//! | `hooks` | All that the rules of keys use of these |

pub mod attempts;
pub mod call_schedule;
pub(super) mod calls;
pub(super) mod checks;
pub(super) mod claim;
pub mod correction;
pub mod held;
pub(super) mod hooks;
pub(crate) mod items;
pub(super) mod late_step;
pub mod links;
pub(super) mod notes;
pub(crate) mod optional;
pub mod order;
pub mod path;
pub mod reads;
pub mod released;
pub mod replays;
pub(crate) mod reports;
pub(super) mod roles;
pub mod steer;
pub mod steps;
pub(super) mod verdicts;
pub(crate) mod waits;
