//! The work budget under its names in release 0.1.0.

use semel_api::admission::work;
use semel_core::refusal::Refusal;

#[deprecated(note = "internal to the server")]
pub type Turn = work::Exclusive;

#[deprecated(note = "internal to the server")]
pub async fn turn() -> work::Exclusive {
    work::exclusive().await
}

#[deprecated(note = "internal to the server")]
pub async fn in_steps<T>(items: impl Iterator<Item = Result<T, Refusal>>) -> Result<Vec<T>, Refusal> {
    work::in_steps(items).await
}
