//! Which record a request names, which user it belongs to, and whether the caller may use that name.

pub(super) mod created_at;
pub(super) mod former;
pub(super) mod links;
pub(super) mod resolution;
pub mod step_names;
pub mod users;
pub(super) mod webhooks;
