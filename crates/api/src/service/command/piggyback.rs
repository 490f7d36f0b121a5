//! Writes that travel with another call of their request: the steps that it has `reached`, the completion of a step (`after`),
//! `reads` and new labels.
//!
//! They are queued together with the call's own command and ahead of it, so they share a log entry unless that is full.
//! Only their order matters, because the state machine checks what each command depends on.

use std::{borrow::Cow, sync::Arc};

use semel_core::{
    id::Fence,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{self, Applied, CallEnding, Command, Kind, Name, OwnerCommand, OwnerOption, StepClaim, StepOf, Stored},
    rules::State,
};
use semel_storage::encryption::Field;

use super::{
    draft::Draft,
    owner_command::{changed, owner_command},
    terms::early_labels,
};
use crate::{
    auth::{Caller, Method, caller::unauthenticated},
    service::{
        identity::{
            links::authorize_record,
            step_names::{forbidden_step, is_step_name, may_see, request_target},
        },
        replica::{Replica, Target, log::Log},
        request::{ClaimRequest, Labels, OwnerAction, OwnerRequest, ReadEnd, RecordName, Statement, StepRead},
    },
};

/// The commands that go ahead of a call's own.
#[derive(Default)]
pub(crate) struct Piggyback {
    reached: Option<Logged>,
    /// The completion and the reads, in their order.
    results: Vec<Logged>,
    /// How many of them fail the call if they are refused. No effect follows the reads of a result.
    required: usize,
    /// The name and fence of the last one, which the next command depends on.
    last: Option<(Name, Fence)>,
    labels: Option<Logged>,
}

impl Piggyback {
    pub(crate) async fn of_owner(
        replica: &Replica<impl Log>,
        caller: &Caller,
        request: &Target,
        call: &mut OwnerRequest,
    ) -> Result<Self, Refusal> {
        let request = (request, call.fence);
        let mut piggyback = Self::prepare(
            replica,
            caller,
            request,
            call.after.as_deref(),
            (call.early_labels(), &call.replaced_labels),
        )
        .await?;
        piggyback.required = piggyback.results.len();
        piggyback.reached = reached(caller, request, &call.reached)?;
        match call.reads.iter().try_for_each(|read| piggyback.add_read(replica, caller, request, read)) {
            // The attempt must end all the same. It has failed, so the next one claims its reads.
            Err(refusal) if call.ending == Some(CallEnding::Wait) => {
                let reason = Statement::parse("reason", refusal.detail.to_string()).ok();
                (call.action, call.ending, call.data) =
                    (OwnerAction::SuspendInFlight { reason }, Some(CallEnding::Keep), None);
                Ok(piggyback)
            }
            // An SDK would queue a forbidden result until its token changes. This code ends the attempt with the reason.
            Err(refusal) if refusal.code == Code::Forbidden => Err(Refusal::new(Code::WrongState, refusal.detail)),
            added => added.map(|()| piggyback),
        }
    }

    /// What travels with the claim of a step.
    pub(crate) async fn of_step(
        replica: &Replica<impl Log>,
        caller: &Caller,
        step: &Target,
        claim: &ClaimRequest,
    ) -> Result<Self, Refusal> {
        let Some(of) = claim.recovery.kind.step() else { return Ok(Self::default()) };
        let request = (&request_target(of, step), of.fence);
        let mut piggyback =
            Self::prepare(replica, caller, request, claim.after(), (Some(&of.labels), &of.replaced_labels)).await?;
        of.reads.iter().try_for_each(|read| piggyback.add_read(replica, caller, request, read))?;
        Ok(Self { required: piggyback.results.len(), reached: reached(caller, request, &of.reached)?, ..piggyback })
    }

    /// The result that the call's own command depends on.
    pub(crate) fn last(&self) -> Option<(Name, Fence)> {
        self.last
    }

    async fn prepare(
        replica: &Replica<impl Log>,
        caller: &Caller,
        (request, fence): (&Target, Fence),
        after: Option<&OwnerRequest>,
        (labels, replaced): (Option<&Labels>, &[Labels]),
    ) -> Result<Self, Refusal> {
        let mut piggyback = Self::default();
        let labels = labels.cloned().unwrap_or_default();
        if !(labels.is_empty() && replaced.is_empty())
            && let Some(details) = early_labels(replica, request, &labels, replaced, fence.0).await?
        {
            piggyback.labels = Some(renewal(caller, (request, fence), OwnerOption::Details(details)));
        }
        let Some(after) = after else { return Ok(piggyback) };
        let id = authorize_record(replica, caller, Method::Complete, after.record.clone()).await?;
        if !is_step_name(&request.names, &request.id, &id) {
            return Err(Refusal::invalid(
                "after must name a step of the same request; complete other records separately",
            ));
        }
        let step = Target::under(request.names.clone(), id);
        let command = owner_command(replica, caller, &step, after.clone()).await?;
        if is_running(replica, &step, after.fence) {
            piggyback.results.push(command);
            piggyback.last = Some((Name::of(&step.record), after.fence));
        } else {
            // A verdict may have given the step another result. The call's own command must not be applied then.
            changed(replica.propose_by(caller, command).await?)?;
        }
        Ok(piggyback)
    }

    fn add_read(
        &mut self,
        replica: &Replica<impl Log>,
        caller: &Caller,
        (request, fence): (&Target, Fence),
        read: &StepRead,
    ) -> Result<(), Refusal> {
        caller.permit(Method::Complete)?;
        let id = replica.authorize(caller, Method::Claim, read.claim.record.clone());
        let id = id.map_err(|refusal| forbidden_step(&read.claim, refusal))?;
        if !is_step_name(&request.names, &request.id, &id) {
            return Err(Refusal::invalid("reads must name steps of the same request; claim other records separately"));
        }
        let step = Target::under(request.names.clone(), id);
        let of = StepOf { request: Name::of(&request.record), fence, is_optional: false };
        let own = StepClaim { of, after: self.last.replace((Name::of(&step.record), fence)) };
        let draft = Draft::of(&step, Vec::new(), &read.claim, None, None);
        let (mut claim, kind) = match &read.end {
            ReadEnd::Result(outcome) => (
                draft.sealed(caller, &step),
                Kind::ReadResult(own, step.names.outcome(&step.record, fence, outcome).into(), outcome.is_refusal()),
            ),
            // Its actor is that of a release too, so it is not part of a bundle.
            ReadEnd::Later(ms) => (draft.sealed_as(caller, &step, false), Kind::ReadWait(own, *ms)),
        };
        claim.kind = kind;
        claim.options.service =
            replica.records.read().load(&request.record).and_then(|head| head.terms.service.clone());
        self.results.push(Logged::from(Command::Claim(claim)));
        Ok(())
    }

    /// Proposes them and then `command`. Refused labels don't fail the call, and a refused report of reached steps comes from an
    /// attempt that can't go on anyway.
    pub(crate) async fn propose(
        self,
        replica: &Replica<impl Log>,
        caller: &Caller,
        command: Logged,
    ) -> Result<Applied, Refusal> {
        let has_reached = self.reached.is_some();
        let commands = self.reached.into_iter().chain(self.results).chain(self.labels).chain([command]);
        let commands = commands.map(|command| Arc::new(caller.commands(command))).collect();
        let mut results = replica.log.propose(commands).await.into_iter().map(|result| match result {
            Ok(Applied { answer: Err(refusal), .. }) if refusal.code == Code::Unauthenticated => Err(unauthenticated()),
            result => result,
        });
        // The call's own failure comes first, because it tells whether the call may have been applied.
        let own = results
            .next_back()
            .unwrap_or_else(|| Err(Refusal::new(Code::Internal, "the replicated log returned no result")))?;
        // An SDK reports a step once. If the log has lost that, the call must be sent again, or it would seem to diverge.
        has_reached.then(|| results.next()).flatten().transpose()?;
        for result in results.take(self.required) {
            result?.answer?;
        }
        Ok(own)
    }
}

/// R92: the command that reports these steps. One that the caller may not claim stays unreached.
fn reached(caller: &Caller, (call, fence): (&Target, Fence), steps: &[RecordName]) -> Result<Option<Logged>, Refusal> {
    if steps.is_empty() {
        return Ok(None);
    }
    caller.permit(Method::Claim)?;
    // The state machine looks only for the call's own steps.
    let ids = steps.iter().map(|step| step.clone().within(call.id.tenant.clone()));
    let names = ids.filter(|id| may_see(caller, call, id)).map(|id| Name::of(&call.names.record(&id).0));
    Ok(Some(renewal(caller, (call, fence), OwnerOption::Reached(names.collect()))))
}

fn renewal(caller: &Caller, (request, fence): (&Target, Fence), option: OwnerOption) -> Logged {
    let actor = request.names.text(Field::Actor, &request.record, caller.actor(None));
    let renew = OwnerCommand { record: request.record.clone(), fence, action: data::OwnerAction::Renew(None), actor };
    Command::Owner(Cow::Owned(renew), Some(option)).into()
}

/// Whether this fence owns the step and its lease runs, as far as this node knows.
fn is_running(replica: &Replica<impl Log>, step: &Target, fence: Fence) -> bool {
    let (now, head) = (replica.log.now(), replica.records.read().load(&step.record));
    head.is_some_and(
        |head| matches!(&head.stored, Stored::InProgress(grant) if grant.fence() == fence && now < grant.deadline),
    )
}
