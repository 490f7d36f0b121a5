//! The operator's statement after a restore that the calls of the backup stood still in the gap.

use std::sync::Arc;

use semel_core::{json::Json, refusal::Refusal};
use semel_raft::Consensus;
use semel_records::data::{CallsTrusted, Command};
use semel_storage::encryption::{Field, Subject};

const STATEMENT: &str = "no call that is open in the backup has acted, finished or been cancelled in the gap";

/// Records the statement, and answers with its text. A repeat changes nothing.
pub(super) async fn trust(consensus: &Consensus, actor: &str) -> Result<Json, Refusal> {
    consensus.require_level().await?;
    let cipher = consensus.keys().cipher(&*consensus.records().read(), None)?;
    let stated = CallsTrusted {
        actor: cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec()),
        detail: cipher.seal(Field::AuditDetail, Subject::Audit, br#"{"calls_trusted":true}"#.to_vec()),
    };
    let applied = consensus.propose(Arc::new(Command::CallsTrusted(&stated).into())).await?;
    applied.answer?;
    Ok(Json::object([
        ("index", Json::u64_text(applied.index.0)),
        ("stated", STATEMENT.into()),
        ("result", "those calls go on; settle what `semel list --needs-person` still shows".into()),
    ]))
}
