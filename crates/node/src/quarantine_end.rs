//! Ends a quarantine, and tells the operator what stays held.

use std::{borrow::Cow, sync::Arc};

use semel_core::{id::Time, json::Json, refusal::Refusal};
use semel_raft::Consensus;
use semel_records::{
    codec::Logged,
    data::{Command, Deed, Noted, QuarantineEnded},
    rules::{
        State,
        restore::quarantine::{Gap, loss},
    },
};
use semel_storage::encryption::{Field, Subject};

/// With `is_all_recorded`, it also stores the statement of R65. A repeat changes nothing.
pub(super) async fn end(consensus: &Consensus, actor: &str, is_all_recorded: bool) -> Result<Json, Refusal> {
    // A member that has diverged also keeps the level from rising, and upgrading it would not help.
    consensus.check_no_member_diverged()?;
    consensus.require_level().await?;
    let records = consensus.records();
    let cipher = consensus.keys().cipher(&*records.read(), None)?;
    let actor = cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec());
    let ended = QuarantineEnded { actor: actor.clone() };
    let mut applied = consensus.propose(Arc::new(Logged::from(Command::QuarantineEnded(&ended)))).await?;
    if is_all_recorded && applied.answer.is_ok() {
        let detail = cipher.seal(Field::AuditDetail, Subject::Audit, br#"{"all_recorded":true}"#.to_vec());
        // The command ignores the deed.
        let noted = Noted { deed: Deed::BackupMade, actor, detail };
        applied = consensus.propose(Arc::new(Logged::from(Command::AllRecorded(Cow::Owned(noted))))).await?;
    }
    applied.answer?;
    // The rest is read from the local state, and a follower may be behind.
    consensus.read_barrier().await?;
    let state = records.read();
    let held = state.globals().total.indeterminate;
    let next_step = match (held, loss(&*state).is_all_recorded) {
        (0, _) => "None: nothing is indeterminate, and other unknown keys run again.",
        (_, true) => {
            "Unknown keys run again, and the calls that waited for their first effect go on within a minute. Settle what \
             `semel list --needs-person` shows, with `semel reconcile` or `semel resolve`."
        }
        (_, false) => {
            "Unknown keys run again, but indeterminate ones stay held. List each tenant's with `semel list \
             --needs-person`, and settle them with `semel reconcile` or `semel resolve`. Calls that wait for their first \
             effect go on if you record every lost request, and repeat this command with --all-recorded."
        }
    };
    let loss = loss(&*state);
    let calls = match held > 0 && loss.intact_from.is_some() && !loss.are_calls_trusted {
        true => {
            " If no call of the backup has acted, finished or been cancelled in the gap, `semel cluster trust-calls` lets those go on."
        }
        false => "",
    };
    Ok(Json::object([
        ("index", Json::u64_text(applied.index.0)),
        ("indeterminate", Json::u64_text(held)),
        ("next_step", Json::String(format!("{next_step}{calls}"))),
        ("still_held", still_held(&*state, consensus.now()).map_or(Json::Null, Json::String)),
    ]))
}

/// R66: which unknown requests are held although the quarantine has ended. A window of more than a day is left out
/// once the day is over.
pub(super) fn still_held(state: &impl State, now: Time) -> Option<String> {
    let gap = Gap::ended(state)?;
    let [since, until] =
        [gap.new_after.unwrap_or(gap.end), gap.retried_until()].map(|at| gap.lengthened(state.globals(), at));
    if now >= until {
        return None;
    }
    let (since, until) = (since.text(), until.text());
    let renamed = if loss(state).is_all_recorded {
        "that comes from old code under a name which is being changed"
    } else {
        "whose operation or principal is being renamed"
    };
    Some(format!(
        "An unknown request that has a duplicate window is held until that window has passed since {since}. One {renamed} \
         is held until {until}."
    ))
}
