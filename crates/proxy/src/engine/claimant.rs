//! Claims a request's record under all of its names.

use std::time::Duration;

use semel_client::{Claim, Client, Error, Former, Found, Operation};
use semel_core::{fingerprint::Fingerprint, limits};
use semel_proto::v1;

use crate::{
    engine::{
        intent::Intent,
        ownership::Ownership,
        stored::{self, Reread},
        upstream::Upstream,
    },
    protocol::{
        bounds, claim, first_sent,
        names::{self, Names},
        route_rules::Upgrade,
    },
};

pub(crate) enum Claimed {
    /// This request runs.
    Owned(Claim),
    /// An earlier attempt has this record. Never `New` or `Conflict`.
    Existing(v1::RecordId, Found),
    /// The key belongs to another request or caller.
    Conflict,
    /// The records kept changing.
    Contended,
}

pub(crate) struct Claimant<'a> {
    pub store: &'a Client,
    pub intent: &'a Intent<'a>,
    pub names: Names,
    pub fingerprint: Fingerprint,
    pub kept_request: Option<String>,
    /// The attempt of a proxy in front of the layer.
    pub within: Option<&'a str>,
    /// None in the layer, which gives itself no name.
    pub ownership: Option<&'a Ownership>,
}

impl Claimant<'_> {
    /// Claims and begins in one write if the request can be sent right after it. A crash then leaves the key indeterminate
    /// for the same stretch as with a separate `begin`: from the last write before sending.
    pub(crate) async fn claim_for(&mut self, upstream: &mut impl Upstream) -> Result<Claimed, Error> {
        // A short lease could lapse while a claim whose answer was lost is being retried.
        let may_lapse =
            self.intent.route.lease.is_some_and(|lease| lease <= Duration::from_millis(limits::PROXY_STORE_MS));
        if !may_lapse && upstream.reserve() {
            match self.claim_as(Operation::begun).await? {
                // A waiting claim is staged, because it can be granted after this proxy has crashed.
                Claimed::Existing(_, Found::InProgress(_)) if !self.intent.wait().is_zero() => {}
                claimed => return Ok(claimed),
            }
        }
        self.claim().await
    }

    /// Makes a staged claim.
    pub(crate) async fn claim(&mut self) -> Result<Claimed, Error> {
        let wait = self.intent.wait();
        self.claim_as(|operation| operation.wait(wait)).await
    }

    async fn claim_as(&mut self, shape: impl Fn(Operation) -> Operation) -> Result<Claimed, Error> {
        let rules = &self.intent.keyed.rules;
        let mut was_missing = false;
        for _ in 0..bounds::CLAIM_ROUNDS_MAX {
            let (record, found) = shape(self.operation()).claim_located().await?;
            let record = v1::RecordId { tenant: self.intent.who.tenant.clone(), ..record };
            match found {
                Found::New(claim) => return Ok(Claimed::Owned(claim)),
                Found::Conflict(_) if rules.upgrade == Upgrade::Done => return Ok(Claimed::Conflict),
                Found::Conflict(_) => {}
                found => return Ok(Claimed::Existing(record, found)),
            }
            match Box::pin(stored::reread(self.store, self.intent, record, &mut self.names)).await? {
                Reread::ClaimAgain => {}
                Reread::Busy => break,
                Reread::NotFound if !was_missing => was_missing = true,
                Reread::NotFound | Reread::Conflict => return Ok(Claimed::Conflict),
            }
        }
        Ok(Claimed::Contended)
    }

    fn operation(&self) -> Operation {
        let (head, recovery) = (self.intent.head, &self.intent.keyed.rules.recovery);
        let operation = self.intent.operation(self.store, &self.names.own).fingerprint(self.fingerprint);
        let operation = operation.labels(claim::labels(head));
        let mut operation = self.names.formerly.iter().map(former).fold(operation, Operation::formerly);
        if self.intent.keyed.is_hashed && self.names.own.principal.is_some() {
            operation = operation.hashed_principal();
        }
        if let Some(at) = first_sent::first_sent_at(&head.headers) {
            operation = operation.first_sent_at(at);
        }
        if let Some(attempt) = self.within {
            operation = operation.within(attempt);
        }
        if let Some(method) = recovery.on_failure {
            operation = operation.on_failure(method);
        }
        if let Some(window) = recovery.resend_for {
            operation = operation.resend_for(window);
        }
        if let Some(service) = recovery.service.clone().or_else(|| Some(self.ownership?.mark(head))) {
            operation = operation.service(service);
        }
        if let Some(request) = &self.kept_request {
            operation = operation.keep_json(request);
        }
        operation
    }
}

fn former(listed: &names::Former) -> Former {
    let mut former = Former::from(&listed.name.operation)
        .key(&listed.name.key)
        .reserve(listed.reserve)
        .keep_fingerprints(listed.keep_fingerprints)
        .shared(listed.shared)
        .optional(listed.optional);
    // Without one, the client's default principal applies, as it does to the record.
    if let principal @ Some(_) = listed.name.principal.clone() {
        former = former.principal(principal);
    }
    if let Some(window) = listed.window {
        former = former.window(window);
    }
    listed.fingerprints.iter().copied().fold(former, Former::fingerprint)
}
