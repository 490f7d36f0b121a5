//! Ends a quarantine, and tells the operator what stays held.

use std::{borrow::Cow, sync::Arc, time::Duration};

use semel_core::{
    id::Time,
    json::Json,
    limits,
    records::{
        codec::pack,
        data::{Command, Deed, DoubtEnded, Feature, Noted},
        rules::{
            State,
            quarantine::{Gap, loss},
        },
    },
    refusal::{Code, Refusal},
};
use semel_raft::Consensus;
use semel_storage::seal::{Field, Subject};
use tokio::time::{Instant, sleep};

/// How long it waits for a restored cluster to raise its feature level, which takes a few hellos.
const LEVEL_WAIT: Duration = Duration::from_millis(5 * limits::HELLO_MS);
const LEVEL_POLL: Duration = Duration::from_millis(50);

/// With `is_all_recorded`, it also stores the statement of R65. A repeat changes nothing.
pub(super) async fn end(consensus: &Consensus, actor: &str, is_all_recorded: bool) -> Result<Json, Refusal> {
    wait_for_feature_level(consensus, is_all_recorded).await?;
    let records = consensus.records();
    let cipher = consensus.keys().cipher(&*records.read(), None)?;
    let actor = cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec());
    let ended = DoubtEnded { actor: actor.clone() };
    let mut applied = consensus.propose(Arc::new(pack(Command::DoubtEnded(&ended)))).await?;
    if is_all_recorded && applied.answer.is_ok() {
        let detail = cipher.seal(Field::AuditDetail, Subject::Audit, br#"{"all_recorded":true}"#.to_vec());
        // The command ignores the deed.
        let noted = Noted { deed: Deed::BackupMade, actor, detail };
        applied = consensus.propose(Arc::new(pack(Command::AllRecorded(Cow::Owned(noted))))).await?;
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
    Ok(Json::object([
        ("index", Json::u64_text(applied.index.0)),
        ("indeterminate", Json::u64_text(held)),
        ("next_step", next_step.into()),
        ("still_held", still_held(&*state, consensus.now()).map_or(Json::Null, Json::String)),
    ]))
}

/// R66: which unknown requests are held although the quarantine has ended. A window of more than a day is left out
/// once the day is over.
pub(super) fn still_held(state: &impl State, now: Time) -> Option<String> {
    let gap = Gap::ended(state).filter(|gap| now < gap.retried_until())?;
    let (since, until) = (gap.new_after.unwrap_or(gap.end).text(), gap.retried_until().text());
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

/// A restored cluster starts at its backup's feature level, and stays there while a voter runs an older release. Below
/// level 8, R66 and perhaps R21 would end with the quarantine, so that must last until they would be over.
async fn wait_for_feature_level(consensus: &Consensus, needs_level: bool) -> Result<(), Refusal> {
    let (records, started) = (consensus.records(), Instant::now());
    let lacks_level = || !Feature::SafeRestores.is_on(records.read().globals());
    let held_until = || Gap::of(&*records.read()).map(Gap::retried_until).filter(|until| consensus.now() < *until);
    while lacks_level() && (needs_level || held_until().is_some()) {
        // Such a node keeps the level from rising, and upgrading it would not help.
        consensus.check_no_member_diverged()?;
        if started.elapsed() > LEVEL_WAIT {
            let or_wait =
                held_until().filter(|_| !needs_level).map(|until| format!(", or wait until {}", until.text()));
            let detail = format!(
                "not every node has reported release 0.6.0 or later, and an older one would let a lost request run again \
                 after the quarantine; start and upgrade every node{}",
                or_wait.unwrap_or_default()
            );
            return Err(Refusal::new(Code::Unavailable, detail));
        }
        sleep(LEVEL_POLL).await;
    }
    Ok(())
}
