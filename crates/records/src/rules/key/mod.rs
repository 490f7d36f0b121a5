//! The commands on one record, and the decisions that they share. A step and a call are records too.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `claim`, `owner`, `late_report`, `cancel`, `reconcile`, `forget` | The commands |
//! | `names`, `method`, `repeat`, `in_flight`, `quota` | Which record answers, and whether an attempt may start |
//! | `completion`, `details` | Recording an outcome |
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
