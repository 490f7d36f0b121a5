//! Serves the commands that a record's owner sends with its fence, such as renew, complete and release.

pub(super) mod lost_report;

use semel_core::refusal::Refusal;

use super::{
    answer::OwnerAnswer,
    command::{
        owner_command::{changed, owner_command},
        piggyback::Piggyback,
    },
    identity::links::authorize_record,
    replica::{Replica, at, log::Log, no_record},
    request::OwnerRequest,
    view::{call::with_held, obstacle::explain_obstacle},
};
use crate::auth::Caller;

/// Runs an owner's command. One that can only meet an absent record costs no log entry.
pub(crate) async fn owner(
    replica: &Replica<impl Log>,
    caller: &Caller,
    mut request: Box<OwnerRequest>,
) -> Result<OwnerAnswer, Refusal> {
    let id = authorize_record(replica, caller, request.action.kind().method(), request.record.clone()).await?;
    let Some(target) = replica.known_target(id).await? else { return Err(at(replica.position(), no_record())) };
    if !replica.is_known(&target) {
        Box::pin(replica.log.barrier()).await?;
        replica.judge(caller, Some(&target.record.tenant))?;
        if !replica.is_known(&target) {
            return Err(at(replica.position(), no_record()));
        }
    }
    let applied = if request.has_piggyback() {
        // Boxed to keep the future of every other command small.
        Box::pin(async {
            let piggyback = Piggyback::of_owner(replica, caller, &target, &mut request).await?;
            piggyback.propose(replica, caller, owner_command(replica, caller, &target, *request).await?).await
        })
        .await?
    } else {
        let command = owner_command(replica, caller, &target, *request).await?;
        replica.propose_by(caller, command).await?
    };
    let answer = changed(applied).map_err(|refusal| explain_obstacle(replica, caller, &target, refusal))?;
    Ok(with_held(replica, caller, &target, answer).await)
}
