//! The service: builds its components and dispatches each call to them.

use std::{
    collections::BTreeSet,
    num::NonZeroU32,
    sync::{Arc, Weak},
    time::Duration,
};

use semel_core::{
    id::{ClusterId, KeyedHash, LineageId, Operation, Position, RecordId, Tenant, Time},
    refusal::Refusal,
};
use semel_records::{
    codec::Entry,
    data::{CallEnding, Event, RecordRef},
    rules::State,
};
use semel_storage::{
    encryption::Keychain,
    store::{
        overlay::Overlay,
        records::{Listener, Records},
    },
};
use tokio::time::Instant;

use super::{
    admin::{
        audit,
        backlog::{self, HungCalls},
        policy, token,
        upgrade::{self, UpgradeStatus},
    },
    answer::*,
    calls::Calls,
    cancel::key_status::{self, KeyRequest, StatusAnswer},
    claim::{Claims, seen::Seen, waiters::Waiters},
    describe::{self, DescribeAnswer, DescribeRequest},
    durable::{
        detached::{self, ResultRequest},
        due::{Dispatcher, DueAnswer, DueRequest},
        long_poll::LongPoll,
        wake::{self, WakeAnswer, WakeRequest},
        workers::Workers,
    },
    held::attention::{Attention, HeldRequests},
    owner::{self, lost_report::complete_with_claim},
    read::{
        self, list,
        lookup::{self, HashQuery, KeyQuery},
        newest::{self, NewestAnswer},
        open_keys::{self, ReceiptTables},
        queue::{self, QueueAnswer, QueueQuery},
        search::{self, FindRequest},
        watch,
    },
    reconcile::{
        self,
        steer::{self, SteerRequest},
    },
    replica::{Passed, Replica, events::Events, log::Log, tenants::Tenants},
    request::*,
    streams::{StreamPlace, Streams},
    throttle::Throttle,
    view::call::is_with_worker,
};
use crate::{
    admission::{
        rate::RateLimiter,
        shedding::{Admitted, Shedder},
    },
    auth::{Caller, Method, RequestRates},
};

/// How much work on the list of held requests one measurement does.
const MEASURE_STEPS_MAX: usize = 256;

/// The calls of one node. Its owner must send none below [`SERVED_LEVEL`](semel_records::data::SERVED_LEVEL), except
/// those for tokens and the audit log.
pub struct Service<L> {
    replica: Arc<Replica<L>>,
    claims: Claims<L>,
    throttle: Throttle<L>,
    shedder: Shedder,
    events: Arc<Events>,
    streams: Arc<Streams>,
    receipt_tables: ReceiptTables,
    dispatcher: Dispatcher,
    workers: Arc<Workers>,
    /// What was turned away, for people to see.
    pub seen: Arc<Seen>,
}

impl<L: Log> Service<L> {
    /// The calls over this log and the state that it makes, whose sealed fields these keys open. A tenant's flood is slowed to
    /// `flood_per_s` calls a second while another tenant calls.
    pub fn new(log: Arc<L>, records: Arc<Records>, keys: Arc<Keychain>, flood_per_s: NonZeroU32) -> Self {
        let limiter = Arc::new(RateLimiter::new(flood_per_s));
        let (waiters, workers) = (Arc::new(Waiters::new()), Arc::new(Workers::new()));
        let (events, attention) = (Arc::new(Events::default()), Arc::new(Attention::default()));
        let (tenants, seen) = (Arc::new(Tenants::new(Arc::clone(&records), keys)), Arc::new(Seen::default()));
        let hearing = Hearing {
            waiters: Arc::clone(&waiters),
            workers: Arc::clone(&workers),
            events: Arc::clone(&events),
            attention: Arc::clone(&attention),
            tenants: Arc::downgrade(&tenants),
            seen: Arc::clone(&seen),
            limiter: Arc::clone(&limiter),
        };
        records.listen(Arc::new(hearing));
        let replica = Arc::new(Replica { log, records, tenants, attention });
        let throttle = Throttle { replica: Arc::clone(&replica), limiter: Arc::clone(&limiter) };
        let claims = Claims { replica: Arc::clone(&replica), waiters, seen: Arc::clone(&seen), limiter };
        Self {
            replica,
            claims,
            throttle,
            shedder: Shedder::new(),
            events,
            streams: Arc::default(),
            receipt_tables: ReceiptTables::default(),
            dispatcher: Dispatcher::default(),
            workers,
            seen,
        }
    }

    /// How many claims wait now.
    pub fn waiting(&self) -> usize {
        self.claims.waiters.count()
    }

    /// How many workers wait for a due call now.
    pub fn waiting_workers(&self) -> usize {
        self.workers.count()
    }

    /// How many watch indeterminate records now.
    pub fn watching(&self) -> usize {
        self.events.listeners()
    }

    /// The requests that need a person at `now`. It doesn't wait for a long recount, but says that one is running.
    pub fn held_requests(&self, now: Time) -> HeldRequests {
        let _ = (0..MEASURE_STEPS_MAX).any(|_| self.replica.attention.advance(&self.replica.records, now));
        self.replica.attention.total()
    }

    /// How many of them a tenant had at the last count.
    pub fn held_requests_of(&self, tenant: &Tenant) -> usize {
        self.replica.attention.count(tenant)
    }

    /// Works on that count, so that its readers find little left to do. Call it about once a second.
    pub async fn count_held_requests(&self, now: Time) {
        // A recount that takes longer goes on with the next call.
        let _ = self.replica.attention.catch_up(&self.replica.records, now).await;
    }

    /// The operations with the most requests that need a person, [`backlog::NAMED_MAX`] at most, and how many each has.
    pub fn held_by_operation(&self) -> Vec<(Tenant, Operation, usize)> {
        backlog::held_by_operation(&self.replica)
    }

    /// The earliest time at which a running call of this tenant last made progress.
    pub fn oldest_progress(&self, tenant: &Tenant, now: Time) -> Option<Time> {
        backlog::oldest_progress(&self.replica, tenant, now)
    }

    /// The functions of these tenants with running calls that have made no progress since `before`.
    pub fn hung_calls(&self, tenants: &[Tenant], before: Time) -> Vec<HungCalls> {
        backlog::hung_calls(&self.replica, tenants, before)
    }

    /// Searches all tenants for what an upgrade leaves to the operator, for about `time_max` at most.
    ///
    /// # Errors
    /// `unavailable` without a leader.
    pub async fn upgrade_status(&self, time_max: Duration) -> Result<UpgradeStatus, Refusal> {
        upgrade::status(&self.replica, time_max).await
    }

    /// Waits until load shedding lets a claim run. Hold the result until the claim is answered; a claim that may wait
    /// for an owner holds nothing.
    ///
    /// # Errors
    /// `rate_limited` under overload.
    pub async fn admit_claim(
        &self,
        caller: &Caller,
        request: &mut ClaimRequest,
    ) -> Result<Option<Admitted<'_>>, Refusal> {
        // A claim for another tenant fails authorization later.
        let Ok(tenant) = caller.tenant(request.record.tenant.as_ref()) else { return Ok(None) };
        let received = Instant::now();
        let admitted = self.shedder.enter(tenant).await?;
        request.has_waited(received.elapsed());
        Ok((request.wait_ms == 0).then_some(admitted))
    }

    /// Counts a request against the node's configured limits.
    pub fn check_request_rate(&self, caller: &Caller, rates: RequestRates) -> Result<(), Refusal> {
        self.throttle.limiter.check_request(caller, rates)
    }

    /// Whether a command reports a failure that a caller sees. A worker's attempt has no caller.
    pub fn fails_a_caller(&self, caller: &Caller, request: &OwnerRequest) -> bool {
        let method = request.action.kind().method();
        let target =
            || self.replica.target(self.replica.authorize(caller, method, request.record.clone()).ok()?).ok()?;
        let waits = request.ending == Some(CallEnding::Wait) || request.delay.is_some_and(|delay| delay.is_wait);
        method == Method::Suspend && !waits && !target().is_some_and(|target| is_with_worker(&self.replica, &target))
    }

    /// How many requests the throttle has delayed since the last call.
    pub fn take_count_of_slowed(&self) -> u64 {
        self.throttle.limiter.take_throttled()
    }

    /// Whether a waiting claim that last saw position `seen` would be answered without a read barrier.
    #[cfg(feature = "test-util")]
    pub async fn is_answered_locally(&self, caller: &Caller, request: &ClaimRequest, seen: Position) -> bool {
        let (_, claim) = self
            .claims
            .prepare(caller, request, super::claim::prepare::Address::AsNamed)
            .await
            .expect("the test's claim is valid");
        self.claims.decider(caller).outcome_here(&claim, seen).await.is_some()
    }

    /// The last applied position.
    #[cfg(feature = "test-util")]
    pub fn applied_position(&self) -> Position {
        self.replica.position()
    }

    /// Names the tenants that share their receipt tables with no other tenant.
    pub fn set_tenants_with_own_table(&self, tenants: BTreeSet<Tenant>) {
        *self.receipt_tables.unshared.lock() = tenants;
    }
}

/// Calls that need only the replica.
macro_rules! stateless {
    ($($module:ident::$call:ident($Request:ty) -> $Answer:ty $(, throttled by $record:ident)?;)*) => {$(
        async fn $call(&self, caller: &Caller, request: $Request) -> Result<$Answer, Refusal> {
            $(self.throttle.request(caller, &request.$record).await?;)?
            $module::$call(&self.replica, caller, request).await
        }
    )*};
}

impl<L: Log> Calls for Service<L> {
    async fn claim(&self, caller: &Caller, mut request: Box<ClaimRequest>) -> Result<ClaimAnswer, Refusal> {
        let waited = self.throttle.request(caller, &request.record).await?;
        request.has_waited(waited);
        if request.after().is_some() || !request.reads().is_empty() {
            Box::pin(self.throttle.carried(caller, &request)).await;
        }
        if request.recovery.kind.is_detached() {
            return Box::pin(detached::start(&self.claims, caller, &request)).await;
        }
        self.claims.claim(caller, &request).await
    }

    /// The node sheds claims before they come here.
    async fn claim_in_line(&self, caller: &Caller, request: Box<ClaimRequest>) -> Result<ClaimAnswer, Refusal> {
        self.claim(caller, request).await
    }

    async fn owner(&self, caller: &Caller, request: Box<OwnerRequest>) -> Result<OwnerAnswer, Refusal> {
        self.throttle.owner(caller, &request).await;
        if request.claim.is_some() {
            return Box::pin(complete_with_claim(&self.replica, caller, request)).await;
        }
        owner::owner(&self.replica, caller, request).await
    }

    async fn get(&self, caller: &Caller, request: GetRequest) -> Result<Record, Refusal> {
        self.throttle.request(caller, &request.record).await?;
        read::get(&self.replica, caller, request, &mut Passed::default()).await
    }

    async fn batch(&self, caller: &Caller, request: BatchRequest) -> Result<BatchAnswer, Refusal> {
        self.throttle.batch(&self.claims, caller, request).await
    }

    async fn investigate(&self, caller: &Caller, request: InvestigateRequest) -> Result<(Record, u64), Refusal> {
        self.throttle.request(caller, &request.record).await?;
        reconcile::investigate(&self.replica, caller, request).await
    }

    async fn watch(&self, caller: &Caller, request: WatchRequest) -> Result<Changes, Refusal> {
        watch::watch(&self.replica, &self.events, caller, request).await
    }

    async fn open_keys(&self, caller: &Caller, request: OpenKeysRequest) -> Result<OpenKeysAnswer, Refusal> {
        open_keys::open_keys(&self.replica, &self.events, &self.receipt_tables, caller, request).await
    }

    async fn due(&self, caller: &Caller, request: DueRequest) -> Result<DueAnswer, Refusal> {
        let Self { claims, dispatcher, workers, .. } = self;
        LongPoll { claims, dispatcher, workers, caller, request }.answer().await
    }

    async fn result(&self, caller: &Caller, request: ResultRequest) -> Result<ClaimAnswer, Refusal> {
        self.throttle.request(caller, &request.record).await?;
        detached::result(&self.claims, caller, &request).await
    }

    async fn describe(&self, caller: &Caller, request: DescribeRequest) -> Result<DescribeAnswer, Refusal> {
        if let Some(first) = request.records.first() {
            self.throttle.request(caller, first).await?;
        }
        describe::describe(&self.replica, caller, request).await
    }

    stateless! {
        wake::wake(WakeRequest) -> WakeAnswer;
        list::list(ListRequest) -> ListAnswer;
        newest::newest(ListRequest) -> NewestAnswer;
        queue::queue(QueueQuery) -> QueueAnswer;
        key_status::key_status(KeyRequest) -> StatusAnswer;
        key_status::cancel(KeyRequest) -> StatusAnswer;
        search::find(FindRequest) -> ListAnswer;
        lookup::find_key(KeyQuery) -> Vec<RecordId>;
        lookup::find_hashes(HashQuery) -> Vec<(KeyedHash, RecordId)>;
        reconcile::resolve(ResolveRequest) -> OwnerAnswer, throttled by record;
        steer::continue_request(SteerRequest) -> OwnerAnswer, throttled by record;
        steer::stop_request(SteerRequest) -> OwnerAnswer, throttled by record;
        reconcile::forget(ForgetRequest) -> OwnerAnswer, throttled by record;
        read::history(HistoryRequest) -> HistoryAnswer, throttled by record;
        token::create_token(CreateTokenRequest) -> TokenAnswer;
        token::list_tokens(ListTokensRequest) -> ListTokensAnswer;
        token::revoke_token(RevokeTokenRequest) -> TokenAnswer;
        policy::get_policy(GetPolicyRequest) -> PolicyAnswer;
        policy::set_policy(SetPolicyRequest) -> PolicyAnswer;
        audit::audit(AuditRequest) -> AuditAnswer;
    }

    fn end_waits(&self) {
        self.claims.waiters.end();
        self.workers.end();
    }

    fn stream(&self, caller: &Caller) -> Result<Option<StreamPlace>, Refusal> {
        self.streams.enter(caller)
    }

    /// The node counts them.
    fn sessions(&self, _opened: i64) {}

    fn leading(&self) -> Result<(), Refusal> {
        self.replica.log.leading()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.replica.formed_as()
    }

    fn lineage(&self) -> Option<(LineageId, Position)> {
        let state = self.replica.records.read();
        Some((state.globals().formed.as_ref()?.lineage_id, state.globals().fence_floor))
    }
}

/// Takes note of what an entry changed.
struct Hearing {
    waiters: Arc<Waiters>,
    workers: Arc<Workers>,
    events: Arc<Events>,
    attention: Arc<Attention>,
    /// They hold the records, which hold this.
    tenants: Weak<Tenants>,
    seen: Arc<Seen>,
    limiter: Arc<RateLimiter>,
}

impl Listener for Hearing {
    fn applied(&self, touched: Vec<RecordRef>, events: Vec<(Position, Event)>, state: &Overlay) {
        self.waiters.wake(&touched);
        self.workers.note(&touched, state);
        self.attention.note(state, &touched, events.iter().map(|(_, event)| event));
        for (_, event) in &events {
            match event {
                Event::Closed(tenant) => {
                    self.tenants.upgrade().into_iter().for_each(|tenants| tenants.forget(tenant));
                    self.seen.forget(tenant);
                    self.waiters.wake_tenant(tenant);
                }
                Event::Rekeyed(of) => {
                    self.tenants.upgrade().into_iter().for_each(|tenants| tenants.rekeyed(state, of.as_ref()));
                }
                Event::Indeterminate(_) | Event::Gone(..) | Event::QuarantineEnded => {}
            }
        }
        self.events.add(events, state.globals().position);
    }

    fn logged(&self, entry: &Entry) {
        self.limiter.logged(entry, Instant::now());
        self.attention.note_commands(entry);
    }

    fn replaced(&self, state: &Overlay) {
        self.tenants.upgrade().into_iter().for_each(|tenants| tenants.replaced(state));
        state.key_table().closings.keys().for_each(|tenant| self.waiters.wake_tenant(tenant));
        self.workers.wake_all();
        self.events.reset(state.globals().position);
        self.attention.start_recount();
    }
}
