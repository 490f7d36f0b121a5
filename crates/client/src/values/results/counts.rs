//! The result of a step with items.

use serde::{Deserialize, Serialize};

/// The outcomes of the items of [`Steps::each`](crate::Steps::each), in all attempts together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counts {
    /// They have taken effect.
    pub done: u32,
    /// They were refused.
    pub declined: u32,
}
