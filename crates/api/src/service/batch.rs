//! Runs a batch of commands in order. Each behaves as it would alone and sees the earlier ones. A batch is not atomic.
//!
//! Consecutive items that change nothing share one read barrier, and those that may write share one proposal.

use std::{sync::Arc, time::Duration};

use semel_core::{
    id::{Position, Uuid},
    limits,
    refusal::{Code, Obstacle, Refusal},
};
use semel_records::{self, codec::Logged, data::Applied};
use tokio::{task::yield_now, time::Instant};

use super::{
    answer::{BatchAnswer, ItemAnswer},
    claim::{
        Claims,
        decide::{Decided, Look},
        prepare::Address,
    },
    command::owner_command::{changed, owner_command},
    durable::detached,
    identity::links::authorize_record,
    owner::lost_report::complete_with_claim,
    read,
    replica::{Passed, Target, at, log::Log, no_record},
    request::{BatchRequest, ClaimRequest, Command, OwnerKind},
    view::{call::with_held, obstacle::explain_obstacle},
};
use crate::auth::{Caller, Method, caller::unauthenticated};

/// What is known of an item before the log answers.
enum Item {
    /// Proposed; what its answer is made with.
    Claim(Box<ClaimRequest>, Target, Uuid),
    /// Proposed.
    Owner(OwnerKind, Target),
}

/// What becomes of an item when it is its turn.
#[allow(clippy::large_enum_variant, reason = "one at a time, and taken apart at once")]
enum Step {
    Answer(ItemAnswer),
    Propose(Item, Logged),
}

/// A batch under way.
pub(super) struct Batch<'a, L> {
    claims: &'a Claims<L>,
    caller: &'a Caller,
    began: Instant,
    /// Of the items so far; none for those in `waiting`.
    answers: Vec<Option<Result<ItemAnswer, Refusal>>>,
    /// What is to be proposed together, each with its place among the answers.
    waiting: Vec<(usize, Item, Arc<Logged>)>,
    /// Since it last proposed.
    passed: Passed,
}

impl<'a, L: Log> Batch<'a, L> {
    /// Refuses to go on without a quorum: each item would wait for one anew, and the batch last for minutes.
    fn may_go_on(&self) -> Result<(), Refusal> {
        let is_undecided = |answer: &Result<_, Refusal>| {
            matches!(answer, Err(Refusal { code: Code::Unavailable | Code::ResultUnknown, index: None, .. }))
        };
        let has_waited = self.began.elapsed() >= Duration::from_millis(limits::BATCH_UNDECIDED_MS);
        if has_waited && self.answers.iter().flatten().any(is_undecided) {
            let detail = "this item was skipped because the cluster could not process an earlier one; retry it";
            return Err(Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS));
        }
        Ok(())
    }

    pub(super) async fn run(
        claims: &'a Claims<L>,
        caller: &'a Caller,
        request: BatchRequest,
    ) -> Result<BatchAnswer, Refusal> {
        caller.permit(Method::Batch)?;
        let answers = Vec::with_capacity(request.items.len());
        let mut batch =
            Self { claims, caller, began: Instant::now(), answers, waiting: Vec::new(), passed: Passed::default() };
        for (place, item) in request.items.into_iter().enumerate() {
            let answer = match batch.item(item).await {
                Ok(Step::Propose(item, command)) => {
                    batch.waiting.push((place, item, Arc::new(caller.commands(command))));
                    None
                }
                Ok(Step::Answer(answer)) => Some(Ok(answer)),
                Err(refusal) => Some(Err(refusal)),
            };
            batch.answers.push(answer);
            // Reads behind one barrier wait for nothing else.
            if batch.waiting.is_empty() && batch.answers.len().is_multiple_of(limits::BATCH_STEP_ITEMS) {
                yield_now().await;
            }
        }
        batch.propose_items().await;
        let items: Vec<_> = batch.answers.into_iter().flatten().collect();
        let index = items.iter().filter_map(index_of).max().unwrap_or_else(|| claims.replica.position());
        Ok(BatchAnswer { items, index })
    }

    async fn item(&mut self, item: Result<Command, Refusal>) -> Result<Step, Refusal> {
        let command = item?;
        let runs_alone = match &command {
            Command::Get(_) => true,
            Command::Claim(claim) => claim.has_piggyback() || claim.recovery.kind.is_detached(),
            Command::Owner(owner) => owner.claim.is_some() || owner.has_piggyback(),
        };
        if runs_alone {
            // It sees those before it: they are proposed and answered first.
            self.propose_items().await;
        }
        self.may_go_on()?;
        match command {
            Command::Get(get) => {
                let record = read::get(&self.claims.replica, self.caller, get, &mut self.passed).await?;
                Ok(Step::Answer(ItemAnswer::Get(Box::new(record))))
            }
            Command::Claim(request) if request.recovery.kind.is_detached() => {
                let answer = Box::pin(detached::start(self.claims, self.caller, &request)).await;
                self.passed = Passed::default();
                Ok(Step::Answer(ItemAnswer::Claim(answer?)))
            }
            Command::Claim(request) if runs_alone => {
                let (target, draft) = self.claims.prepare(self.caller, &request, Address::AsNamed).await?;
                let attempt_id = draft.attempt_id();
                let decided = Box::pin(self.claims.decider(self.caller).with_piggyback(&request, &target, draft)).await;
                self.passed = Passed::default();
                self.claim_answer(&request, &target, attempt_id, decided).await.map(Step::Answer)
            }
            Command::Claim(claim) => self.claim_item(claim).await,
            Command::Owner(owner) if runs_alone => {
                let kind = owner.action.kind();
                let answer = Box::pin(complete_with_claim(&self.claims.replica, self.caller, owner)).await;
                self.passed = Passed::default();
                Ok(Step::Answer(ItemAnswer::Owner(kind, answer?)))
            }
            Command::Owner(owner) => self.owner_item(owner).await,
        }
    }

    /// A claim of a batch: answered from the state where it changes nothing, and no item before it is still to.
    async fn claim_item(&mut self, request: Box<ClaimRequest>) -> Result<Step, Refusal> {
        let (target, draft) = self.claims.prepare(self.caller, &request, Address::AsNamed).await?;
        let attempt_id = draft.attempt_id();
        let decider = self.claims.decider(self.caller);
        let is_read = self.waiting.is_empty() && !decider.seems_new(&draft);
        let looked = if is_read { decider.look(&draft, &mut self.passed).await } else { Ok(Look::Propose) };
        let decided = match looked {
            Ok(Look::Propose) => {
                let command = draft.into_command(self.caller, &target);
                return Ok(Step::Propose(Item::Claim(request, target, attempt_id), command));
            }
            Ok(Look::Answer(decided)) => Ok(decided),
            Err(refusal) => Err(refusal),
        };
        self.claim_answer(&request, &target, attempt_id, decided).await.map(Step::Answer)
    }

    async fn claim_answer(
        &self,
        request: &ClaimRequest,
        target: &Target,
        attempt_id: Uuid,
        decided: Result<Decided, Refusal>,
    ) -> Result<ItemAnswer, Refusal> {
        if decided.as_ref().is_err_and(|refusal| refusal.is(Obstacle::Moved)) {
            self.may_go_on()?;
            let request = ClaimRequest { wait_ms: 0, ..request.clone() };
            return Box::pin(self.claims.follow(self.caller, &request, self.began)).await.map(ItemAnswer::Claim);
        }
        self.claims.reply(self.caller, request, target, attempt_id, decided).await.map(ItemAnswer::Claim)
    }

    /// An owner's command of a batch: proposed even where nothing is recorded yet, since an item before it may claim.
    async fn owner_item(&self, request: Box<super::request::OwnerRequest>) -> Result<Step, Refusal> {
        let kind = request.action.kind();
        let id = authorize_record(&self.claims.replica, self.caller, kind.method(), request.record.clone()).await?;
        let Some(target) = self.claims.replica.known_target(id).await? else {
            return Err(at(self.claims.replica.position(), no_record()));
        };
        let command = owner_command(&self.claims.replica, self.caller, &target, *request).await?;
        Ok(Step::Propose(Item::Owner(kind, target), command))
    }

    async fn propose_items(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let (items, commands): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).map(|(place, item, command)| ((place, item), command)).unzip();
        let applied = match self.may_go_on() {
            Ok(()) => self.claims.replica.log.propose(commands).await,
            Err(refusal) => vec![Err(refusal); commands.len()],
        };
        // A follower that is far behind answers before it has applied them.
        self.passed = Passed::default();
        for ((place, item), applied) in items.into_iter().zip(applied) {
            self.answers[place] = Some(self.item_answer(item, applied).await);
        }
    }

    async fn item_answer(&self, item: Item, applied: Result<Applied, Refusal>) -> Result<ItemAnswer, Refusal> {
        if let Ok(Applied { answer: Err(refusal), .. }) = &applied
            && refusal.code == Code::Unauthenticated
        {
            return Err(unauthenticated());
        }
        match item {
            Item::Claim(request, target, attempt_id) => {
                self.claim_answer(&request, &target, attempt_id, applied.and_then(Decided::of)).await
            }
            Item::Owner(kind, target) => match applied.and_then(changed) {
                Ok(answer) => {
                    Ok(ItemAnswer::Owner(kind, with_held(&self.claims.replica, self.caller, &target, answer).await))
                }
                Err(refusal) => Err(explain_obstacle(&self.claims.replica, self.caller, &target, refusal)),
            },
        }
    }
}

fn index_of(item: &Result<ItemAnswer, Refusal>) -> Option<Position> {
    match item {
        Ok(ItemAnswer::Claim(answer)) => Some(answer.index),
        Ok(ItemAnswer::Owner(_, answer)) => Some(answer.index),
        Ok(ItemAnswer::Get(record)) => Some(record.index),
        Err(refusal) => refusal.index,
    }
}
