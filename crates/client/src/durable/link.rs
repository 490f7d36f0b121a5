//! A call inside a call is a step of the outer one, called a link. See `conformance/durable.md`.

use std::time::Duration;

use semel_proto::v1;

use super::attempt::{Attempt, CURRENT, LINK, Runner, Turn};
use crate::{
    CallError, Error, Later, OnFailure, Outcome, StepError,
    attempt::{
        Id, Owner,
        protocol::{Ending, Kind},
    },
    stored::item_ids::ItemIds,
    transport::link::Link,
};

/// The store makes a call due when its inner call ends. This is for one in another tenant or cluster.
pub(super) const INNER_WAIT: Duration = Duration::from_secs(60);

tokio::task_local! {
    static IN_TRANSACTION: ();
}

/// Marks the work of a transaction step, in which no call may start.
#[cfg(feature = "postgres")]
pub(crate) fn in_transaction<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IN_TRANSACTION.scope((), work)
}

/// Makes the call, as a step if the running code belongs to an attempt. `names` and `claim` are those of this call.
pub(super) async fn call_as_step<F>(
    link: &Link,
    names: &[String],
    claim: v1::ClaimRequest,
    call: impl FnOnce(v1::ClaimRequest, Runner) -> F,
) -> Result<Outcome, CallError>
where
    F: Future<Output = Result<Outcome, CallError>>,
{
    let refused = |error| CallError::Other(StepError::semel(&names[0], error));
    if IN_TRANSACTION.try_with(|()| ()).is_ok() {
        let problem = "a rollback would not undo a durable function; call it outside the transaction step";
        return Err(refused(Error::setting("durable", problem)));
    }
    let current = CURRENT.try_with(Clone::clone).ok();
    // A call inside a step is part of that step, which a worker finishes before it hands over.
    let runner = current.as_ref().filter(|(_, step)| step.is_none()).map_or(Runner::Caller, |(outer, _)| outer.runner);
    let linked =
        current.as_ref().and_then(|(outer, step)| Some((outer, *step, outer.link_claim(*step, link, names, &claim)?)));
    let Some((outer, enclosing, link_claim)) = linked else {
        if current.is_none() {
            link.open().map_err(refused)?;
        }
        return call(claim, runner).await;
    };
    let mut step = outer.begin(&names[0], link_claim, Kind::Link).map_err(CallError::Other)?;
    let (mut turn, mut own_error) = (step.next().await, None);
    if let Turn::Run = turn {
        match call(claim, runner).await {
            Ok(outcome) => drop(step.ended(Ok(outcome))),
            Err(CallError::Pending(pending)) if pending.waits_until().is_some() => {
                let later = Later::new(INNER_WAIT).data(pending.data());
                if let Some(enclosing) = enclosing {
                    outer.lock().lanes[enclosing].inner_wait = Some(later.clone());
                }
                step.wait(later);
                own_error = Some(CallError::Pending(pending));
            }
            Err(error) => {
                let ending = if matches!(error, CallError::Pending(_)) { Ending::Error } else { Ending::NoEffect };
                // A conflict or an expiry of the inner key must not look like one of the outer key.
                let copy = match &error {
                    CallError::Other(StepError::Semel { source, .. }) => StepError::semel(&names[0], source.clone()),
                    CallError::Other(StepError::NoOutcome { done, .. }) => StepError::misuse(
                        &names[0],
                        format!("the answer for the inner call's key is `{}`", done.label()),
                    ),
                    error => StepError::Failed { name: names[0].clone(), source: error.to_string().into() },
                };
                step.ended(Err((ending, copy)));
                own_error = Some(error);
            }
        }
        turn = step.next().await;
    }
    let Turn::Give(given) = turn else { unreachable!("a link runs once in an attempt") };
    let outcome = step.outcome(given, None).map_err(|error| own_error.unwrap_or_else(|| CallError::pending(error)))?;
    Ok(outcome.expect("a link is never optional"))
}

impl Attempt {
    fn link_claim(
        &self,
        enclosing: Option<Id>,
        inner: &Link,
        names: &[String],
        call: &v1::ClaimRequest,
    ) -> Option<v1::ClaimRequest> {
        let (state, grant, record) = (self.lock(), &self.call.grant, call.record.as_ref()?);
        let inside = enclosing.and_then(|id| state.lanes[id].record());
        let place = inside.as_ref().map(|step| format!("{} {}", step.operation, step.key)).unwrap_or_default();
        let key_for = |name: &String| {
            let parts = [name, record.tenant(), record.principal(), &record.key, &place].into_iter();
            parts
                .chain(call.start().then_some("start"))
                .fold(ItemIds::default(), ItemIds::and)
                .key(self.downstream_key())
        };
        let earlier = || grant.order.iter().chain(&grant.earlier_steps).filter(|step| step.operation == LINK);
        // A link of an earlier attempt may have one of the inner function's former names.
        let known = names.iter().map(key_for).find(|key| earlier().any(|step| step.key == *key));
        let key = known.unwrap_or_else(|| key_for(&names[0]));
        let id = state.ids.get(&(LINK.to_owned(), key.clone())).copied().unwrap_or(state.lanes.len());
        if !state.machine.protocol.takes_link(id, enclosing) {
            return None;
        }
        // A worker's claim spells out the tenant that its client leaves to the token.
        let mut own_tenant = None;
        self.link.options.name_tenant(&mut own_tenant);
        let is_near = inner.cluster.known().is_none_or(|id| Some(id) == self.link.cluster.known())
            && [&self.call.claim.record.as_ref()?.tenant, &own_tenant].contains(&&record.tenant);
        let call = (is_near && !call.start()).then(|| record.clone());
        let mut claim = self.step_claim(LINK, key, OnFailure::Retry);
        claim.step_of.get_or_insert_default().link = Some(v1::Link { call, inside });
        Some(claim)
    }
}
