//! "Find and settle requests".
//!
//! | module | commands |
//! | --- | --- |
//! | `support` | `find`, `status`, `cancel` |
//! | `records` | `list`, `get`, `history` |
//! | `steer` | `continue`, `stop` |
//! | `resolve`, `wake`, `reconcile`, `forget` | the command of that name |
//!
//! The other modules find the record that a person means (`subject`), filter a listing (`queue`), and print one request
//! (`view`) or many (`requests`).

pub(super) mod forget;
mod queue;
pub(super) mod reconcile;
pub(super) mod records;
pub(super) mod requests;
pub(super) mod resolve;
pub(super) mod steer;
mod subject;
pub(super) mod support;
mod view;
pub(super) mod wake;
