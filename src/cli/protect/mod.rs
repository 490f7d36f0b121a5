//! "Protect an application": each command has a module of its name.

pub(super) mod crash_test;
pub(super) mod dev;
pub(super) mod proxy;
pub(super) mod run;
