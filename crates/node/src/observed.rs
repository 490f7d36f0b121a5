//! Provides a node's readiness, status and metrics to operators.

use std::{
    borrow::Cow,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{Router, body::Body, extract::Request, middleware::Next};
use http::Response;
use hyper::body::Incoming;
use semel_api::{
    auth::{Authenticator, Caller, Method, Scope},
    http::{
        Lingering,
        admin::{Load, Observed},
        client, operations,
    },
    service::Calls,
};
use semel_core::{
    id::{Tenant, Time},
    json::Json,
    limits,
    refusal::Refusal,
};
use semel_raft::{Consensus, MembershipState, Status, Topology, members_with_other_secrets};
use semel_records::{
    data::Deed,
    rules::{
        State,
        index::queue,
        restore::quarantine::{Gap, loss},
    },
};
use semel_runtime::{
    body_idle_timeout::IdleTimeoutBody,
    metrics::{OfMember, OfOperation, OfTenant, OfZone, export_failures, gauge_value},
    task::spawn,
};
use semel_storage::store::directory::EngineKind;
use tokio::{runtime::Handle, task::JoinSet};
use tower::ServiceExt;

use super::{
    backlog::{self, examined_tenants},
    calls::NodeCalls,
    quarantine, quarantine_end,
    secure::Secure,
    standing,
};

/// A node, observed.
pub(super) struct Observing {
    calls: Arc<NodeCalls>,
    consensus: Consensus,
    auth: Arc<Authenticator>,
    secure: Arc<Secure>,
    kind: EngineKind,
    /// Whether metrics tell tenants by name.
    tenant_labels: bool,
}

impl Observing {
    /// `files`: what is read again while the node runs.
    pub(crate) fn new(
        calls: Arc<NodeCalls>,
        consensus: Consensus,
        (auth, secure): (Arc<Authenticator>, Arc<Secure>),
        kind: EngineKind,
        tenant_labels: bool,
    ) -> Self {
        Self { calls, consensus, auth, secure, kind, tenant_labels }
    }

    fn refresh(&self) {
        let metrics = &self.calls.metrics;
        let status = self.consensus.status();
        let shown = |value: Option<u64>| gauge_value(value.unwrap_or(0));
        metrics.term.set(gauge_value(status.term));
        metrics.is_leader.set(i64::from(status.leader_id == Some(status.node_id)));
        metrics.last_log.set(shown(status.last_log));
        metrics.committed.set(shown(status.committed));
        metrics.applied.set(shown(status.applied));
        metrics.purged.set(shown(status.purged));
        metrics.clock_offset_seconds.set(status.clock_offset_ms as f64 / 1000.0);
        metrics.time_unconfirmed.set(self.consensus.check_time().is_err().into());
        metrics.time_rate.set(self.consensus.time_rate().unwrap_or(0) as f64 / 1000.0);
        self.refresh_members(&status);
        let causes = [&metrics.claim_failures, &metrics.claim_rejections];
        export_failures(&self.calls.results.failures.report(), &metrics.claims, causes, &metrics.recent_claims);
        metrics.slowed_requests.inc_by(self.calls.service.take_count_of_slowed());
        metrics.guessable_keys.inner().store(self.calls.service.seen.guessable_keys_total(), Ordering::Relaxed);
        metrics.waiters.set(gauge_value(self.calls.service.waiting() as u64));
        metrics.waiting_workers.set(gauge_value(self.calls.service.waiting_workers() as u64));
        metrics.watchers.set(gauge_value(self.calls.service.watching() as u64));
        let (commands, bytes) = self.consensus.queued();
        metrics.queued_commands.set(gauge_value(commands as u64));
        metrics.queued_bytes.set(gauge_value(bytes as u64));
        metrics.wal_stall_seconds.set(self.consensus.wal_stall().as_secs_f64());
        metrics.wal_segments.set(gauge_value(self.consensus.log_segments() as u64));
        self.auth.export_metrics(metrics);
        metrics.authentication_failures.inc_by(self.auth.take_count_of_refused());
        metrics.token_file_failures.inner().store(self.auth.reload_failures(), Ordering::Relaxed);
        metrics.tls_reload_failures.inner().store(self.secure.reload_failures(), Ordering::Relaxed);
        self.secure.report_expiry(metrics);
        metrics.token_expiry.set(shown(crate::tokens::next_expiry(&self.consensus).map(|at| at.0 / 1000)));
        metrics.unreadable_fields.inner().store(self.consensus.keys().unreadable(), Ordering::Relaxed);
        let scrubbed = self.consensus.scrubbed();
        metrics.scrubbed_bytes.inner().store(scrubbed.bytes, Ordering::Relaxed);
        metrics.scrub_passes.inner().store(scrubbed.passes, Ordering::Relaxed);
        let records = self.consensus.records();
        metrics.overlay_bytes.set(gauge_value(records.figures().bytes as u64));
        metrics.store_bytes.set(gauge_value(records.disk_bytes().unwrap_or(0)));
        let room = self.consensus.disk_room().unwrap_or_default();
        metrics.disk_free_bytes.set(gauge_value(room.free_bytes));
        metrics.disk_reserve_bytes.set(gauge_value(room.reserve_bytes));
        metrics.disk_is_full.set(i64::from(room.is_full));
        let state = records.read();
        let globals = state.globals();
        metrics.in_quarantine.set(i64::from(globals.quarantine.is_some()));
        let gap = Gap::of(&*state);
        metrics.quarantine_gap_seconds.set(gap.map_or(0.0, |gap| quarantine::seconds(gap).unwrap_or(-1.0)));
        metrics.quarantine_held_claims.inner().store(self.calls.service.seen.quarantined_total(), Ordering::Relaxed);
        metrics.position.set(gauge_value(globals.position.0));
        metrics.records.set(gauge_value(globals.total.records));
        metrics.record_bytes.set(gauge_value(globals.total.bytes));
        metrics.in_progress.set(gauge_value(globals.total.in_progress));
        metrics.indeterminate.set(gauge_value(globals.total.indeterminate));
        drop(state);
        let now = self.consensus.now();
        metrics.quarantine_age_seconds.set(gauge_value(gap.map_or(0, |gap| now.since_ms(gap.end)) / 1000));
        let tenants = examined_tenants(&records);
        let waiting = tenants.iter().map(|tenant| queue::waiting_calls(&*records.read(), tenant)).sum();
        metrics.waiting_calls.set(gauge_value(waiting));
        let oldest = tenants.iter().filter_map(|tenant| records.oldest_indeterminate(tenant)).min();
        metrics.oldest_indeterminate_seconds.set(gauge_value(oldest.map_or(0, |since| now.since_ms(since)) / 1000));
        let held = self.calls.service.held_requests(now);
        metrics.held_requests.set(gauge_value(held.count as u64));
        metrics.held_requests_recounting.set(held.is_recounting.into());
        metrics.oldest_held_seconds.set(gauge_value(held.oldest.map_or(0, |since| now.since_ms(since)) / 1000));
        let due = tenants.iter().filter_map(|tenant| backlog::oldest_due(&records, tenant, now)).min();
        metrics.oldest_due_seconds.set(gauge_value(due.map_or(0, |since| now.since_ms(since)) / 1000));
        let progress = tenants.iter().filter_map(|tenant| self.calls.service.oldest_progress(tenant, now)).min();
        metrics.oldest_progress_seconds.set(gauge_value(progress.map_or(0, |since| now.since_ms(since)) / 1000));
        if self.tenant_labels {
            self.refresh_tenants();
            self.refresh_operations(held.count);
        }
    }

    /// `held` is the number of all requests that need a person.
    fn refresh_operations(&self, mut held: usize) {
        let family = &self.calls.metrics.operation_held_requests;
        let named = self.calls.service.held_by_operation();
        family.clear();
        for (tenant, operation, count) in named {
            let labels = OfOperation { tenant: tenant.as_str().to_owned(), operation: operation.as_str().to_owned() };
            family.get_or_create(&labels).set(gauge_value(count as u64));
            held = held.saturating_sub(count);
        }
        family.get_or_create(&OfOperation::default()).set(gauge_value(held as u64));
    }

    fn refresh_tenants(&self) {
        let metrics = &self.calls.metrics;
        let families = [
            &metrics.tenant_records,
            &metrics.tenant_record_bytes,
            &metrics.tenant_in_progress,
            &metrics.tenant_indeterminate,
        ];
        // A tenant that has gone is told no more.
        families.iter().for_each(|family| {
            family.clear();
        });
        let records = self.consensus.records();
        for tenant in examined_tenants(&records) {
            let counted = records.read().counters(&tenant, None);
            let values = [counted.records, counted.bytes, counted.in_progress, counted.indeterminate];
            for (family, value) in families.iter().zip(values) {
                family.get_or_create(&OfTenant::new(tenant.as_str())).set(gauge_value(value));
            }
        }
    }
}

/// Keeps the count of the requests that need a person up to date between two readers. Never returns.
pub(super) async fn count_held_requests(consensus: Consensus, calls: Arc<NodeCalls>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        calls.service.count_held_requests(consensus.now()).await;
    }
}

impl Observing {
    fn refresh_members(&self, status: &Status) {
        let metrics = &self.calls.metrics;
        let changes = self.consensus.leader_changes();
        metrics.leader_changes.inc_by(changes.saturating_sub(metrics.leader_changes.get()));
        metrics.diverged_members.set(gauge_value(self.consensus.diverged_members().len() as u64));
        metrics.cluster_inactive.set(self.consensus.is_inactive().into());
        let topology = Topology::of(&self.consensus);
        metrics.leader_misplaced.set(topology.is_leader_misplaced.into());
        if let Some(zone) = topology.placement.zone {
            metrics.zone.get_or_create(&OfZone { zone }).set(1);
        }
        metrics.member_round_trip_seconds.clear();
        for (node, round_trip) in topology.round_trips {
            metrics.member_round_trip_seconds.get_or_create(&OfMember::new(node)).set(round_trip.as_secs_f64());
        }
        metrics.members_with_other_secrets.set(gauge_value(members_with_other_secrets(&self.consensus) as u64));
        metrics.member_reachable.clear();
        metrics.member_is_learner.clear();
        metrics.member_lag.clear();
        metrics.member_clock_offset_seconds.clear();
        for member in status.members.iter().filter(|member| member.node_id != status.node_id) {
            let of = OfMember::new(member.node_id);
            let is_reachable = member.told.as_ref().is_some_and(|told| told.is_reachable);
            metrics.member_reachable.get_or_create(&of).set(i64::from(is_reachable));
            metrics.member_is_learner.get_or_create(&of).set(i64::from(member.standing == MembershipState::Learner));
            if let Some(lag) = standing::lag(status, member) {
                metrics.member_lag.get_or_create(&of).set(gauge_value(lag));
            }
            if let Some(offset_ms) = member.told.as_ref().and_then(|told| told.clock_offset_ms) {
                metrics.member_clock_offset_seconds.get_or_create(&of).set(offset_ms as f64 / 1000.0);
            }
        }
    }
}

impl Observed for Observing {
    async fn ready(&self) -> Result<(), Refusal> {
        let explain = |detail: Cow<'_, str>| self.secure.explain(detail.into_owned()).into();
        self.calls.ready().await.map_err(|refusal| Refusal { detail: explain(refusal.detail), ..refusal })
    }

    async fn status(&self) -> Json {
        let status = self.consensus.status();
        let jobs = semel_raft::job_progress(&self.consensus, &status).await;
        let records = self.consensus.records();
        let disk_bytes = records.disk_bytes().unwrap_or(0);
        let (position, total) = {
            let state = records.read();
            (state.globals().position.0, state.globals().total.records)
        };
        let gap = Gap::of(&*records.read());
        let are_receipts_trusted = loss(&*records.read()).are_receipts_trusted;
        let still_held = quarantine_end::still_held(&*records.read(), self.consensus.now());
        let topology = Topology::of(&self.consensus);
        let whole = standing::Whole {
            jobs,
            problem: self.calls.problem(&topology).map(|problem| self.secure.explain(problem)),
            topology,
            kind: self.kind,
            disk_bytes,
            room: self.consensus.disk_room(),
            position,
            records: total,
            time_rate: self.consensus.time_rate(),
            gap,
            are_receipts_trusted,
            still_held,
            diverged: self.consensus.diverged_members(),
            wal_stall: self.consensus.wal_stall(),
            client_tls: self.secure.has_client_tls(),
            peer_cas: self.secure.peer_cas(),
            keys: self.consensus.keys().held(),
            static_tokens: self.auth.static_tokens(),
        };
        standing::shown(&status, &whole)
    }

    fn admit_to_status(&self, request: &Request) -> Result<(), Refusal> {
        // Being near stands in for a credential only while the cluster has given out none; and one that is shown decides.
        let records = self.consensus.records();
        let is_shown = request.headers().contains_key(::http::header::AUTHORIZATION);
        let has_tokens = records.read().tokens().next().is_some();
        if has_tokens || (is_shown && self.calls.cluster_id().is_some()) {
            return self.auth.admit(request.headers(), request.extensions())?.permit(Method::Status);
        }
        operations::admit(&self.auth, Method::Status, request).map(drop)
    }

    fn admit_to_metrics(&self, request: &Request) -> Result<(), Refusal> {
        if !self.tenant_labels {
            return Ok(());
        }
        self.auth.admit(request.headers(), request.extensions())?.permit(Method::TenantMetrics)
    }

    fn metrics(&self) -> String {
        self.refresh();
        self.calls.metrics.encode()
    }

    fn load(&self, tenant: Option<&Tenant>) -> Load {
        let (service, records) = (&self.calls.service, self.consensus.records());
        let Some(tenant) = tenant else {
            let held = service.held_requests(self.consensus.now()).count as u64;
            let in_progress = records.read().globals().total.in_progress;
            return Load { in_progress, held, waiters: Some(service.waiting() as u64) };
        };
        let in_progress = records.read().counters(tenant, None).in_progress;
        Load { in_progress, held: service.held_requests_of(tenant) as u64, waiters: None }
    }

    fn time(&self) -> Time {
        self.consensus.estimated_now()
    }

    fn signed_in(&self, caller: &Caller) {
        let tenant = match caller.scope() {
            Scope::Tenant(tenant) => Json::String(tenant.as_str().to_owned()),
            Scope::Open | Scope::Cluster => Json::Null,
        };
        let detail = Json::object([("node_id", Json::u64_text(self.consensus.status().node_id)), ("tenant", tenant)]);
        let (consensus, actor) = (self.consensus.clone(), caller.actor(None).to_owned());
        // Nobody is kept from looking into a cluster that takes nothing on. It ends when the row stands or its time is over.
        spawn(async move {
            if let Err(refusal) = consensus.note(Deed::ConsoleSignedIn, &actor, &detail).await {
                tracing::warn!(%actor, %refusal, "could not write a console sign-in to the audit log");
            }
        });
    }

    fn tenants(&self) -> Vec<String> {
        let records = self.consensus.records();
        let state = records.read();
        state.tenants().take(limits::OLDEST_TENANTS_EXAMINED).map(|(tenant, _)| tenant.as_str().to_owned()).collect()
    }
}

/// These routes, worked among everything else that the node does: what they begin must outlive the thread that serves them.
/// Whoever leaves before the answer ends the work, as everywhere.
pub(super) fn among_all(routes: Router) -> Router {
    let node = Handle::current();
    routes.layer(axum::middleware::from_fn(move |request: Request, next: Next| {
        let mut work = JoinSet::new();
        work.spawn_on(next.run(request), &node);
        async move {
            let worked = work.join_next().await.expect("one task was begun");
            worked.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
        }
    }))
}

/// A router as a listener serves it, with bodies that may pause for so long.
pub(super) fn answer(
    router: Router,
    calls: Arc<NodeCalls>,
    body_idle: Duration,
) -> impl Fn(http::Request<Incoming>, SocketAddr) -> AnswerFuture + Clone + Send + Sync + 'static {
    move |request, peer| {
        let (router, calls) = (router.clone(), Arc::clone(&calls));
        Box::pin(async move {
            let mut request = Lingering::of(request).map(|body| Body::new(IdleTimeoutBody::new(body, body_idle)));
            request.extensions_mut().insert(peer);
            let mut response = match router.oneshot(request).await {
                Ok(response) => response,
                Err(never) => match never {},
            };
            client::identify(&mut response, &*calls);
            response
        })
    }
}

type AnswerFuture = std::pin::Pin<Box<dyn Future<Output = Response<Body>> + Send>>;
