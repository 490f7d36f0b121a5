//! After a conflict, looks whether the client has only followed a redirect. FORMAT.md has the rule.

use http::Uri;
use semel_client::Found;
use semel_core::refusal::Code;
use semel_proto::v1;

use crate::{
    engine::{Claiming, Door, Intent, claimant::Claimed, unclaimed, upstream::Upstream},
    protocol::{
        body::Spooled,
        key::Key,
        names::Name,
        path,
        problem::Problem,
        redirect::{self, Relation},
        rules,
        selection::Keyed,
    },
};

impl Door {
    pub(super) async fn follow_redirects(
        &self,
        intent: &Intent<'_>,
        mut latest: Claiming,
        upstream: &mut impl Upstream,
    ) -> Result<Claiming, Problem> {
        let Some(mut key) = intent.keyed.key.clone() else { return Ok(latest) };
        let sent = intent.head.uri.path();
        let has_fixed_operation = intent.keyed.operation.is_some() || intent.route.operation.is_some();
        for _ in 0..rules::LIMIT_REDIRECTS {
            if !matches!(latest.claimed, Claimed::Conflict) {
                break;
            }
            let Some(record) = self.record(intent, &latest.canonical, &key).await? else { break };
            let Some(first) = record.labels.get("path") else { break };
            let may_have_redirected = has_fixed_operation && record.state() == v1::State::Completed;
            let relation = redirect::relation(sent, first);
            let Some(relation) = relation.filter(|one| *one == Relation::Slashes || may_have_redirected) else { break };
            let earlier = self.claim_at(intent, first, &key, upstream).await?;
            let target = match (relation, &earlier.claimed) {
                (Relation::Slashes, _) | (_, Claimed::Owned(_)) => return Ok(earlier),
                (_, Claimed::Existing(_, Found::Completed(outcome))) => redirect::target(outcome, first),
                _ => None,
            };
            let Some(target) = target else { break };
            key = redirect::next_key(&key);
            if target == path::fold(sent.as_bytes()) {
                latest = self.claim_at(intent, sent, &key, upstream).await?;
            }
        }
        Ok(latest)
    }

    async fn record(&self, intent: &Intent<'_>, name: &Name, key: &Key) -> Result<Option<v1::Record>, Problem> {
        let Name { operation, principal, .. } = name.clone();
        let id = v1::RecordId { tenant: intent.who.tenant.clone(), principal, operation, key: key.as_str().to_owned() };
        match self.0.store.get(v1::GetRequest { record: Some(id), with_outcome: None }).await {
            Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(None),
            result => result.map(Some).map_err(|error| unclaimed(&error)),
        }
    }

    /// Claims as if the request had this path and key.
    async fn claim_at(
        &self,
        intent: &Intent<'_>,
        path: &str,
        key: &Key,
        upstream: &mut impl Upstream,
    ) -> Result<Claiming, Problem> {
        let mut head = intent.head.clone();
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut uri = head.uri.into_parts();
        uri.path_and_query = Some(format!("{path}{query}").parse().map_err(|_| intent.conflict())?);
        head.uri = Uri::from_parts(uri).map_err(|_| intent.conflict())?;
        // The names of earlier releases belong to the key and path as they were sent.
        let keyed = Keyed {
            key: Some(key.clone()),
            former_key: None,
            former_route: None,
            earlier: None,
            ..intent.keyed.clone()
        };
        let moved = Intent {
            route: intent.route,
            keyed,
            who: intent.who.clone(),
            head: &head,
            onward: intent.onward.clone(),
            body: Spooled { bytes: intent.body.bytes.clone() },
        };
        self.claim(&moved, upstream).await
    }
}
