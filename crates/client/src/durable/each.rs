//! A step that runs an import. The store fences, keeps and counts its items. See `conformance/durable.md`.

use std::{sync::Arc, time::Duration};

use futures_util::future::{OptionFuture, join, join_all};
use semel_core::limits::{BATCH_ITEMS_MAX, LABEL_VALUE_BYTES_MAX};
use semel_proto::v1::{self, item::Command, item_answer::Answer};
use semel_runtime::entropy;
use serde::{Deserialize, Serialize};

use super::{
    StepName,
    attempt::{Attempt, Turn},
    calls,
    step::Step,
};
use crate::{
    Claim, Client, Error, IntoFailure, Later, NeedsPerson, NoEffect, OnFailure, Outcome, StepError, StepFailure,
    attempt::{
        Clocks,
        protocol::{Ending, Kind},
    },
    stored::item_ids::ItemIds,
    values::{
        results::{self, watching_refusals},
        value::lossless_json,
    },
};

const LEVEL: u32 = 9;
/// The longest `Retry-After` that is slept through, because a further attempt reads all items again.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// How long the step waits for items that another attempt still has.
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// The same for held items. A verdict wakes it.
const HELD_WAIT: Duration = Duration::from_hours(1);

/// The outcomes of the items of [`Steps::each`](crate::Steps::each), in all attempts together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counts {
    /// They have taken effect.
    pub done: u32,
    /// They were refused.
    pub declined: u32,
}

impl Attempt {
    /// `items` have their ids. With a `window`, an item whose outcome is unknown is sent again.
    pub(crate) async fn each<T: Clone, E: IntoFailure, F: Future<Output = Result<(), E>>>(
        self: &Arc<Self>,
        StepName { name, key, .. }: StepName<'_>,
        window: Option<Duration>,
        mut items: impl Iterator<Item = (String, T)>,
        mut function: impl FnMut(T, String) -> F,
    ) -> Result<Counts, StepError> {
        if window.is_some_and(|window| window.as_secs() == 0) {
            return Err(self.fail(StepError::misuse(name, "give the time for which the provider remembers a key")));
        }
        let mut claim = v1::ClaimRequest { needs_level: Some(LEVEL), ..self.step_claim(name, key, OnFailure::Retry) };
        claim.step_of.get_or_insert_default().each = Some(true);
        let (mut step, mut own_error) = (self.begin(name, claim, Kind::Each)?, None);
        let given = loop {
            if let Turn::Give(given) = step.next().await {
                break given;
            }
            let pass = Pass { step: &step, window, seen: Seen::default() };
            match step.enclose(pass.through(&mut items, &mut function)).await.transpose() {
                Some(result) => own_error = step.end(result, None),
                None => drop(step.ended(Err((Ending::Paused, StepError::semel(name, Error::LeaseSpent))))),
            }
        };
        self.value_of(name, &step.outcome(given, own_error)?.expect("a step with items is never optional"))
    }
}

/// One attempt's way through the items.
struct Pass<'a> {
    step: &'a Step<'a>,
    window: Option<Duration>,
    seen: Seen,
}

#[derive(Default)]
struct Seen {
    is_busy: bool,
    is_held: bool,
    /// The store has refused to let an item begin.
    is_refused: bool,
    /// The last item has had an outcome.
    may_sleep: bool,
    sleep: Option<Duration>,
    /// It ends the pass.
    failure: Option<StepFailure>,
    /// The first error of an item that the next attempt sends again.
    unsent: Option<String>,
}

impl Pass<'_> {
    /// None if the attempt can't go on.
    async fn through<T: Clone, E: IntoFailure, F: Future<Output = Result<(), E>>>(
        mut self,
        items: &mut impl Iterator<Item = (String, T)>,
        function: &mut impl FnMut(T, String) -> F,
    ) -> Result<Option<Outcome>, StepFailure> {
        let (step, mut rows) = (self.step, Vec::new());
        while self.goes_on() {
            if rows.is_empty() {
                rows.extend(items.by_ref().take(BATCH_ITEMS_MAX));
            }
            let count = rows.len();
            if count == 0 {
                break;
            }
            // They are claimed again for as long as that gets some of them further. An id may occur twice, for example.
            rows = self.round(rows, function).await?;
            if let Some(pause) = self.seen.sleep.take() {
                tokio::time::sleep(pause).await;
            } else if rows.len() == count {
                (self.seen.is_busy, rows) = (true, Vec::new());
            }
        }
        if let Some(failure) = self.seen.failure.take() {
            return Err(failure);
        }
        if !step.attempt.takes_item(step.id) {
            return Ok(None);
        }
        if let Some(error) = self.seen.unsent.take() {
            return Err(error.into());
        }
        let v1::Items { done, declined, open, pause_ms } = self.counts().await.map_err(|error| self.failed(error))?;
        if self.seen.is_busy || self.seen.is_refused {
            return Err(Later::new(Duration::from_millis(pause_ms.into()).max(BUSY_WAIT)).into());
        }
        if self.seen.is_held || open > 0 {
            return Err(Later::new(HELD_WAIT).into());
        }
        Ok(Some(results::outcome_of(lossless_json(&Counts { done, declined }))))
    }

    fn goes_on(&self) -> bool {
        self.seen.failure.is_none() && !self.seen.is_refused && self.step.attempt.takes_item(self.step.id)
    }

    fn failed(&self, error: Error) -> StepError {
        StepError::semel(self.step.name, error)
    }

    /// Claims the rows, runs those that it gets, and returns those that are still to do.
    async fn round<T: Clone, E: IntoFailure, F: Future<Output = Result<(), E>>>(
        &mut self,
        rows: Vec<(String, T)>,
        function: &mut impl FnMut(T, String) -> F,
    ) -> Result<Vec<(String, T)>, StepError> {
        let requests = rows.iter().map(|(id, _)| self.claim_of(id)).collect::<Result<_, _>>()?;
        let claims = self.claim(requests).await.map_err(|error| self.failed(error))?;
        let (mut left, mut releases, mut completion) = (Vec::new(), Vec::new(), None);
        for (row, claim) in rows.into_iter().zip(claims) {
            let claim = match claim {
                Ok(claim) if self.seen.sleep.is_none() && self.goes_on() => claim,
                Ok(claim) => {
                    releases.push(claim.release("the item was never started"));
                    left.push(row);
                    continue;
                }
                Err(answer) => {
                    self.seen.is_held |= answer == v1::Answer::Indeterminate;
                    left.extend((answer == v1::Answer::InProgress).then_some(row));
                    continue;
                }
            };
            // The last outcome travels beside this begin. If it is not recorded yet, the store counts its item as open.
            let Ok(claim) = join(OptionFuture::from(completion.take()), claim.start()).await.1 else {
                self.seen.is_refused = true;
                continue;
            };
            let work = claim.supervise(function(row.1.clone(), claim.downstream_key().to_owned()));
            let (result, has_refusal) = watching_refusals(Box::pin(work)).await;
            match result.map_err(|error| error.into_failure().refusal()) {
                Ok(()) => completion = Some(claim.complete(Outcome::json_value("null"))),
                Err(Ok(refusal)) => completion = Some(claim.complete(refusal.outcome())),
                Err(Err(failure)) => {
                    self.item_failed(claim, failure.or_hidden_refusal(self.step.name, has_refusal)).await
                }
            }
            self.seen.may_sleep = completion.is_some();
            left.extend(self.seen.sleep.map(|_| row));
        }
        drop(join(OptionFuture::from(completion), join_all(releases)).await);
        Ok(left)
    }

    async fn item_failed(&mut self, claim: Claim, failure: StepFailure) {
        if let Some(NoEffect { evidence, retry_after }) = failure.get().cloned() {
            let is_free = claim.release(format!("the item has had no effect: {evidence}")).await.is_ok();
            self.seen.sleep = retry_after.filter(|pause| is_free && self.seen.may_sleep && *pause <= SLEEP_MAX);
            self.seen.failure = self.seen.sleep.is_none().then_some(failure);
            return;
        }
        tracing::warn!(step = self.step.name, failure = %failure.with_causes(), "an item has an unknown outcome");
        let reason = match (failure.get::<NeedsPerson>(), failure.get::<StepError>()) {
            (Some(needs_person), _) => needs_person.reason.clone(),
            (_, Some(mistake @ StepError::Semel { source: Error::Configuration { .. }, .. })) => mistake.reason(),
            _ => "the item failed with an error".to_owned(),
        };
        // Without this report, its lease runs out.
        drop(claim.fail(reason).await);
        self.seen.is_held = true;
        self.seen.unsent = self.seen.unsent.take().or_else(|| self.window.map(|_| failure.to_string()));
    }

    fn claim_of(&self, id: &str) -> Result<v1::ClaimRequest, StepError> {
        if id.is_empty() {
            return Err(StepError::misuse(self.step.name, "an item has an empty id; give each its own"));
        }
        let (record, fence, key) = self.step.with(|lane| {
            (lane.record(), lane.grant.fence, ItemIds::default().and(id).key(lane.grant.downstream_key()))
        });
        let method = if self.window.is_some() { OnFailure::Resend } else { OnFailure::Hold };
        Ok(v1::ClaimRequest {
            item_of: Some(v1::ItemOf { record, fence }.into()),
            step_of: None,
            staged: Some(true),
            never_retake: Some(true),
            attempt_id: Some(entropy::uuid().hyphenated()),
            resend_for_s: self.window.map(|window| u32::try_from(window.as_secs()).unwrap_or(u32::MAX)),
            labels: [("id".to_owned(), id[..id.floor_char_boundary(LABEL_VALUE_BYTES_MAX)].to_owned())].into(),
            ..self.step.attempt.step_claim(self.step.name, key, method)
        })
    }

    /// For each request: its grant, or the store's other answer.
    async fn claim(&self, requests: Vec<v1::ClaimRequest>) -> Result<Vec<Result<Claim, v1::Answer>>, Error> {
        let link = &self.step.attempt.link;
        let items = requests.iter().map(|claim| v1::Item { command: Some(Command::Claim(claim.clone())) }).collect();
        let (client, sent_at) = (Client { link: Arc::clone(link) }, Clocks::read(link));
        let (mut answers, mut claims) = (client.batch(v1::BatchRequest { items }).await?.items.into_iter(), Vec::new());
        for request in requests {
            let answer = match answers.next().and_then(|item| item.answer) {
                Some(Answer::Claim(answer)) => answer,
                // A claim in a batch is not retried.
                _ => calls::claim(link, &request, Duration::ZERO).await?,
            };
            claims.push(match answer.answer() {
                v1::Answer::New => Ok(Claim::new(Arc::clone(link), &request, answer, sent_at)),
                v1::Answer::Conflict | v1::Answer::Unspecified => {
                    return Err(Error::Protocol { missing: "an item's state" });
                }
                other => Err(other),
            });
        }
        Ok(claims)
    }

    /// Repeats the step's claim, which only reads.
    async fn counts(&self) -> Result<v1::Items, Error> {
        let (mut request, fence) = self.step.with(|lane| (lane.claim.clone().unwrap_or_default(), lane.grant.fence));
        let step_of = request.step_of.get_or_insert_default();
        (step_of.labels, step_of.replaced_labels) = Default::default();
        let answer = calls::claim(&self.step.attempt.link, &request, Duration::ZERO).await?;
        let is_own = answer.fence == fence;
        answer.items.filter(|_| is_own).ok_or(Error::LeaseSpent)
    }
}
