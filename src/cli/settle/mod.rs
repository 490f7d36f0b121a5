//! "Find and settle requests".
//!
//! | module | commands |
//! | --- | --- |
//! | `support` | `find`, `status`, `cancel` |
//! | `records` | `list`, `get`, `history` |
//! | `steer` | `continue`, `stop` |
//! | `resolve`, `wake`, `reconcile`, `forget` | the command of that name |
//!
//! The other modules find the record that a person means (`subject`), filter a listing (`queue`), print one request
//! (`view`) or many (`requests`), and confirm a decision (`confirm`).

pub(super) mod confirm;
pub(super) mod forget;
mod queue;
pub(super) mod reconcile;
pub(super) mod records;
pub(super) mod requests;
pub(super) mod resolve;
pub(super) mod steer;
pub(super) mod subject;
pub(super) mod support;
pub(super) mod view;
pub(super) mod wake;
