//! "Find and settle requests".
//!
//! | module | commands |
//! | --- | --- |
//! | `support` | `find`, `status`, `cancel` |
//! | `records` | `list`, `get`, `history` |
//! | `reconcile` | `resolve`, `reconcile`, `forget` |
//! | `steer` | `continue`, `stop` |
//! | `wake` | `wake` |
//!
//! The other modules find the record that a person means (`subject`, `stored_name`), filter a listing (`queue`), and
//! print one request (`view`) or many (`requests`).

mod queue;
pub(super) mod reconcile;
pub(super) mod records;
mod requests;
pub(super) mod steer;
mod stored_name;
mod subject;
pub(super) mod support;
mod view;
pub(super) mod wake;
