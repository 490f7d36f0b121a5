//! The rules: what each command does to the [`State`].
//!
//! | Modules | Job |
//! | --- | --- |
//! | `claim`, `owner`, `late_report`, `cancel`, `reconcile`, `steer`, `forget` | The commands on a record |
//! | `cluster`, `tenant`, `policy`, `restore`, `token`, `sealing`, `rekey`, `reseal`, `closing` | The administrative commands |
//! | `names`, `method`, `repeat`, `quarantine`, `other_names`, `in_flight`, `clocks`, `quota`, `completion` | Decisions that several commands share |
//! | `calls`, `call_path`, `call_schedule`, `attempts`, `links`, `order`, `notes`, `reads`, `queue`, `checks`, `waits`, `wait_events`, `optional`, `first_effect` | Calls of durable functions |
//! | `request_outcome`, `request_path`, `fallbacks` | Unqueued requests: those with steps that are not calls |
//! | `steps`, `reach`, `losses` | What both share |
//! | `path`, `held` | The choice between the two, by the record's [role](super::data::Role) |
//! | `change`, `index`, `history`, `reservation`, `marks`, `search`, `details`, `late_step`, `receipts`, `audit` | Writes |
//! | `sweep`, `expiry` | What happens when a deadline passes |
//! | `read`, `timeline`, `answers` | Reads and common answers |

mod answers;
pub mod attempts;
pub mod audit;
mod call_path;
pub mod call_schedule;
mod calls;
pub mod cancel;
mod change;
mod checks;
pub mod claim;
pub mod clocks;
pub mod closing;
pub(crate) mod cluster;
mod completion;
mod details;
pub(crate) mod expiry;
mod fallbacks;
mod first_effect;
pub mod forget;
pub mod held;
mod history;
pub mod in_flight;
pub(crate) mod index;
pub mod late_report;
mod late_step;
pub mod links;
pub mod losses;
pub mod marks;
mod method;
pub mod names;
mod notes;
pub(crate) mod optional;
pub mod order;
pub mod other_names;
pub(crate) mod owner;
pub mod path;
pub mod policy;
pub mod quarantine;
pub mod queue;
mod quota;
mod reach;
pub mod read;
pub mod reads;
mod receipts;
pub(crate) mod reconcile;
pub(crate) mod rekey;
pub mod repeat;
mod request_outcome;
mod request_path;
pub mod reseal;
mod reservation;
pub mod restore;
pub(crate) mod sealing;
pub mod search;
mod state;
pub mod steer;
pub mod steps;
pub(crate) mod sweep;
pub(crate) mod tenant;
pub mod timeline;
pub mod token;
pub(crate) mod wait_events;
mod waits;

pub use state::{State, unpacked};
