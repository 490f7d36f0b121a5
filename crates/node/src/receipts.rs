//! The operator's statement after a restore that a missing receipt proves a new request.

use std::sync::Arc;

use semel_core::{json::Json, refusal::Refusal};
use semel_raft::{
    Consensus,
    restore::{RECEIPTS_TRUSTED, receipts_statement, receipts_trusted},
};
use semel_records::rules::{State, restore::quarantine::loss};
use semel_storage::encryption::{Field, Subject};

/// Records the statement, and answers with its text.
pub(super) async fn trust(consensus: &Consensus, actor: &str) -> Result<Json, Refusal> {
    consensus.require_level().await?;
    consensus.read_barrier().await?;
    let records = consensus.records();
    let (cipher, gap_start) = {
        let state = records.read();
        (consensus.keys().cipher(&*state, None)?, loss(&*state).start.or(state.gap_start()))
    };
    let actor = cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec());
    let detail = cipher.seal(Field::AuditDetail, Subject::Audit, RECEIPTS_TRUSTED.to_vec());
    let applied = consensus.propose(Arc::new(receipts_trusted(actor, detail))).await?;
    applied.answer?;
    Ok(Json::object([
        ("index", Json::u64_text(applied.index.0)),
        ("stated", Json::String(receipts_statement(gap_start))),
        ("result", "a request whose first step is a transaction that finds no receipt counts as new".into()),
    ]))
}
