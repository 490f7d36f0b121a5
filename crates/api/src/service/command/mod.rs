//! Builds the commands that go into the log. Several families of calls propose the same ones.

pub(super) mod draft;
pub(super) mod owner_command;
pub(super) mod piggyback;
pub mod terms;
