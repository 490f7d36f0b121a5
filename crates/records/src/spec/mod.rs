//! Executable specification of the records: a small language for scenarios, and a world that runs them on the core. After
//! each line it checks every invariant and compares the core with the reference [`model`](super::model).
//!
//! In reading order: `line` the language · `world` runs lines · `answer` puts answers into words · `compare` asks the model ·
//! `scripts` the scenario files of `testscripts/` · `properties` random lines · `bytes` the formats · `tombstones` what
//! feature level 4 stores · `recovery` what levels 5 and 6 store · `revocations` what a lost history has revoked ·
//! `replay` the logs of earlier releases.

mod answer;
mod audit;
mod bytes;
mod compare;
mod line;
mod properties;
pub(crate) mod recovery;
mod replay;
mod revocations;
mod scripts;
mod tombstones;
pub(crate) mod world;
