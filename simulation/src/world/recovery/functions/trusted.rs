//! The operator's statement that the calls of a backup stood still in the gap (R86). The log tells whether it is true.

use std::{cell::Cell, collections::BTreeSet};

use semel_records::data::{Answer, Applied, Command, Kind, OnFailure, OwnerAction, RecordRef, Request};

use super::{Case, Functions};
use crate::{
    invariants::granted,
    log::Log,
    world::{host::ADMIN_PORT, operator, trace},
};

/// What the operator has found out and stated.
pub struct Statement {
    log: Log,
    /// Whether it was found to be false of any gap.
    is_refuted: Cell<bool>,
    /// After how many losses the cluster last accepted it.
    accepted_after: Cell<u64>,
}

impl Statement {
    pub fn new(log: Log) -> Self {
        Self { log, is_refuted: Cell::default(), accepted_after: Cell::default() }
    }

    /// Makes it at some time after a restore, if it is true.
    pub async fn consider(&self, functions: &Functions) {
        let Functions { shop, shelf, .. } = functions;
        let losses = shelf.losses.get();
        let is_open = losses > 0 && !self.is_refuted.get() && self.accepted_after.get() != losses;
        if !(shop.setting.options.trust_calls && is_open && !shelf.is_waiting.get() && shop.one_in(2)) {
            return;
        }
        if self.log.restores().into_iter().any(|(first, backup)| self.has_any_gone_on(backup, first)) {
            return self.is_refuted.set(true);
        }
        let Some(node) = shop.node.get() else { return };
        let address = format!("n{node}:{ADMIN_PORT}");
        let answer = operator::ask(&shop.net, &address, "POST /v1/admin/trust_calls", "{}").await;
        trace::tell(|| format!("the backup's calls are trusted: {answer:?}"));
        if answer.is_ok_and(|answer| answer.is_ok()) {
            self.accepted_after.set(losses);
        }
    }

    /// Whether a call that a backup has was steered, has finished or could send a step before the restore's first position.
    fn has_any_gone_on(&self, backup: u64, first: u64) -> bool {
        let mut calls = BTreeSet::new();
        self.any_command(|command, applied| {
            // The items of such a call count as the call itself, and so does their step.
            let claim = command.request().filter(|claim| owner_of(claim).is_some_and(|of| calls.contains(&of)));
            calls.extend(claim.map(|claim| claim.claim.record.clone()));
            if applied.index.0 > backup {
                return applied.index.0 < first && going_on(command, applied).is_some_and(|call| calls.contains(&call));
            }
            let call = command.request().filter(|request| request.kind.call().is_some());
            calls.extend(call.map(|call| call.claim.record.clone()));
            false
        })
    }

    /// Whether the statement must release this call: it was promised in the only backup, and no step was still running.
    pub fn releases(&self, functions: &Functions, case: &Case) -> bool {
        let [backup] = functions.shelf.backups_left.borrow()[..] else { return false };
        let call = case.call.borrow();
        if self.accepted_after.get() != 1 || call.promises.iter().all(|at| *at > backup) {
            return false;
        }
        let is_own = |fence: u64| call.journals.iter().any(|journal| journal.granted_at == fence);
        !self.any_command(|command, _| {
            matches!(command, Command::LateReport(step, _) if step.kind.step_of().is_some_and(|of| is_own(of.fence.0)))
        })
    }

    fn any_command(&self, mut test: impl FnMut(&Command<'_>, &Applied) -> bool) -> bool {
        let steps = self.log.steps();
        steps.iter().flat_map(|step| &step.commands).any(|(logged, applied)| test(&logged.command(), applied))
    }
}

/// The step of an item, or the call of a step with items.
fn owner_of(claim: &Request<'_>) -> Option<RecordRef> {
    let name = match claim.kind {
        Kind::Item(item) => item.step,
        Kind::Each(step) => step.of.request,
        _ => return None,
    };
    Some(name.within(&claim.claim.record.tenant))
}

/// The request for which a command contradicts the statement. Freeing a key is not part of it, and neither is a read.
fn going_on(command: &Command<'_>, applied: &Applied) -> Option<RecordRef> {
    match (command, applied.answer.as_ref().ok()?) {
        (Command::Claim(item), _) if item.kind.item().is_some() => granted(applied).map(|_| item.claim.record.clone()),
        (Command::Claim(step), Answer::Claim(_)) => {
            let of = step.kind.step_of().filter(|_| granted(applied).is_some())?;
            let is_read = step.options.on_failure == Some(OnFailure::Retry) && step.kind.link().is_none();
            (!is_read).then(|| of.request.within(&step.claim.record.tenant))
        }
        (Command::Owner(owner, _), _) if matches!(owner.action, OwnerAction::Begin(_) | OwnerAction::Complete(_)) => {
            Some(owner.record.clone())
        }
        (Command::Cancel(request, _), _) => Some(request.claim.record.clone()),
        (Command::Resolve(decision, ..) | Command::Steer(decision, _), _) => Some(decision.record.clone()),
        _ => None,
    }
}
