//! Connects the service to the Raft log, and records metrics for each API call.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use semel_api::{
    auth::{Caller, Method, RequestRates},
    service::{
        Calls, Changes, HashQuery, KeyQuery, Log, NewestAnswer, QueueAnswer, QueueQuery, Service, StreamPlace,
        answer::{OpenKeysAnswer, *},
        cancel::key_status::{KeyRequest, StatusAnswer},
        describe::{DescribeAnswer, DescribeRequest},
        durable::{
            detached::ResultRequest,
            due::{DueAnswer, DueRequest},
            wake::{WakeAnswer, WakeRequest},
        },
        goes_alone,
        read::search::FindRequest,
        reconcile::steer::SteerRequest,
        request::{Command as Item, OpenKeysRequest, *},
    },
};
use semel_core::{
    id::{ClusterId, Fence, KeyedHash, LineageId, Position, RecordId, Time},
    limits,
    refusal::{Code, Leader, Refusal},
};
use semel_raft::{Consensus, Topology};
use semel_records::{codec::Logged, data::Applied, rules::State};
use semel_runtime::{metrics::Metrics, traces};

use super::{claim_results::ClaimResults, touch::Touch};

/// Consensus as the service uses it.
pub(crate) struct ConsensusLog {
    consensus: Consensus,
    metrics: Arc<Metrics>,
    /// The leader's time when this node last asked for it.
    heard: Mutex<Option<(Time, tokio::time::Instant)>>,
    /// How members' ports for clients are spoken to.
    scheme: &'static str,
    touch: Arc<Touch>,
}

impl ConsensusLog {
    fn new(consensus: Consensus, metrics: Arc<Metrics>, is_encrypted: bool) -> Self {
        let scheme = if is_encrypted { "https" } else { "http" };
        let touch = Touch::new(consensus.clone());
        Self { consensus, metrics, heard: Mutex::new(None), scheme, touch }
    }

    fn count_forwarded(&self, commands: usize) {
        if !self.consensus.leads() {
            self.metrics.forwarded_commands.inc_by(commands as u64);
        }
    }

    /// The leader's time, gone on by this node's clock from when it was heard; none where that is too long ago.
    fn heard(&self) -> Option<Time> {
        let (time, at) = (*self.heard.lock())?;
        let since = at.elapsed();
        let lately = since <= Duration::from_millis(limits::LEADER_TIME_MS_MAX);
        lately.then(|| time.plus_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl Log for ConsensusLog {
    async fn propose(&self, commands: Vec<Arc<Logged>>) -> Vec<Result<Applied, Refusal>> {
        self.count_forwarded(commands.len());
        self.consensus.propose_many(commands).await
    }

    fn propose_one(&self, command: Arc<Logged>) -> impl Future<Output = Result<Applied, Refusal>> + Send {
        self.count_forwarded(1);
        self.consensus.propose(command)
    }

    async fn barrier(&self) -> Result<Time, Refusal> {
        self.consensus.read_barrier().await?;
        let now = self.consensus.now();
        *self.heard.lock() = Some((now, tokio::time::Instant::now()));
        Ok(now)
    }

    fn leading(&self) -> Result<(), Refusal> {
        if self.consensus.leads() {
            return Ok(());
        }
        let status = self.consensus.status();
        let leader = status.members.iter().find(|member| Some(member.node_id) == status.leader_id).map(|member| {
            let endpoint = format!("{}://{}", self.scheme, member.member.client_addr);
            Box::new(Leader { id: member.node_id, endpoint })
        });
        let detail = match leader {
            Some(_) => "this node is not the leader and the request disables forwarding; send it to the leader",
            None => "no leader is known and the request disables forwarding; retry shortly",
        };
        Err(Refusal { leader, ..Refusal::new(Code::Unavailable, detail) })
    }

    fn is_cut_off(&self) -> bool {
        !self.consensus.hears_quorum()
    }

    fn since_outage(&self) -> Option<Duration> {
        Some(self.touch.since_lost())
    }

    fn is_out_of_touch(&self) -> bool {
        self.touch.is_lost()
    }

    fn now(&self) -> Time {
        self.consensus.now()
    }

    async fn time(&self) -> Result<Time, Refusal> {
        if self.consensus.leads() {
            return Ok(self.consensus.now());
        }
        match self.heard() {
            Some(time) => Ok(time.max(self.consensus.now())),
            None => Box::pin(self.barrier()).await,
        }
    }

    async fn tick_to(&self, time: Time) -> Result<(), Refusal> {
        self.consensus.tick_to(time).await.map(|_| ())
    }
}

/// The calls of a node.
pub struct NodeCalls {
    consensus: Consensus,
    pub(super) service: Service<ConsensusLog>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) results: ClaimResults,
    /// Whether it is in touch with its cluster.
    pub(super) touch: Arc<Touch>,
    rates: RequestRates,
    /// Whether the node is about to stop: nobody new should come.
    is_leaving: AtomicBool,
}

impl NodeCalls {
    /// `is_encrypted`: whether clients reach members by TLS. `rates`: how many calls a caller may make.
    pub(super) fn new(consensus: Consensus, metrics: Arc<Metrics>, is_encrypted: bool, rates: RequestRates) -> Self {
        let log = ConsensusLog::new(consensus.clone(), Arc::clone(&metrics), is_encrypted);
        let touch = Arc::clone(&log.touch);
        let service = Service::new(Arc::new(log), consensus.records(), Arc::clone(consensus.keys()), rates.flood());
        let results = ClaimResults::new(consensus.clone());
        Self { consensus, service, metrics, results, touch, rates, is_leaving: AtomicBool::new(false) }
    }

    async fn admit(&self, caller: &Caller) -> Result<(), Refusal> {
        self.service.check_request_rate(caller, self.rates)?;
        self.check_serving().await
    }

    /// Refuses a call that reads or changes records or policies, if this cluster must not answer it yet.
    async fn check_serving(&self) -> Result<(), Refusal> {
        self.consensus.check_followable().await?;
        self.consensus.require_level().await
    }

    /// Tokens and the audit log are served at every feature level.
    async fn admit_at_any_level(&self, caller: &Caller) -> Result<(), Refusal> {
        self.service.check_request_rate(caller, self.rates)?;
        self.consensus.check_followable().await
    }

    /// Names the restore in the refusal of a fence that it made stale.
    fn explain_stale<T>(&self, fence: Fence, answer: &mut Result<T, Refusal>) {
        if let Err(refusal) = answer
            && refusal.code == Code::StaleFence
            && fence.0 < self.consensus.records().read().globals().fence_floor.0
        {
            refusal.detail = "the fence is stale because it is from before a restore or rollback; if the effect \
                              happened, record it with `semel resolve` (docs/operations/restore.md)"
                .into();
        }
    }

    fn count<T>(&self, call: Call<'_>, answer: &Result<T, Refusal>, word: impl FnOnce(&T) -> &'static str) {
        match answer {
            Ok(answer) => {
                let (word, took) = (word(answer), call.began.elapsed());
                traces::answered(word);
                self.metrics.answered(call.method, word, took);
                self.service.seen.traffic.count(call.caller, call.method, word, (!call.is_wait).then_some(took));
            }
            // It is counted when it comes again.
            Err(refusal) if goes_alone(refusal) => traces::answered("alone"),
            Err(refusal) => {
                traces::answered(refusal.code.as_str());
                self.count_refused(call, refusal.code);
            }
        }
    }

    fn count_refused(&self, call: Call<'_>, code: Code) {
        let took = call.began.elapsed();
        self.metrics.refused(call.method, code, took);
        self.service.seen.traffic.count(call.caller, call.method, code.as_str(), (!call.is_wait).then_some(took));
    }
}

/// A call that is to be counted.
#[derive(Clone, Copy)]
struct Call<'a> {
    caller: &'a Caller,
    method: &'static str,
    began: Instant,
    /// Whether it waits because its caller has asked for that. Its time then says nothing of the node's speed.
    is_wait: bool,
}

impl<'a> Call<'a> {
    fn new(caller: &'a Caller, method: impl Into<&'static str>, began: Instant) -> Self {
        let method = method.into();
        Self { caller, method, began, is_wait: matches!(method, "Due" | "Result") }
    }
}

fn claim_word(answer: &ClaimAnswer) -> &'static str {
    match answer.found {
        Found::New(_) => "new",
        Found::InProgress { .. } => "in_progress",
        Found::Completed(_) => "completed",
        Found::Conflict { .. } => "conflict",
        Found::Indeterminate { .. } => "indeterminate",
        Found::Expired { .. } => "expired",
    }
}

fn item_method(item: &Result<Item, Refusal>) -> Method {
    match item {
        Ok(item) => item.method(),
        Err(_) => Method::Batch,
    }
}

fn item_fence(item: &Result<Item, Refusal>) -> Option<Fence> {
    match item {
        Ok(Item::Owner(request)) => Some(request.fence),
        _ => None,
    }
}

/// Calls that differ in their types alone: asked of the service, and counted.
macro_rules! counted {
    ($admit:ident: $($call:ident($Request:ty) -> $Answer:ty, $label:expr;)*) => {
        $(async fn $call(&self, caller: &Caller, request: $Request) -> Result<$Answer, Refusal> {
            let began = Instant::now();
            let answer = match self.$admit(caller).await {
                // Boxed: an API's future is as large as that of its largest call.
                Ok(()) => Box::pin(self.service.$call(caller, request)).await,
                Err(refusal) => Err(refusal),
            };
            self.count(Call::new(caller, $label, began), &answer, |_| "ok");
            answer
        })*
    };
}

impl Calls for NodeCalls {
    async fn claim(&self, caller: &Caller, request: Box<ClaimRequest>) -> Result<ClaimAnswer, Refusal> {
        let (began, pending) = (Instant::now(), self.results.pending(1, request.wait_ms));
        let answer = match self.admit(caller).await {
            Ok(()) => self.service.claim(caller, request).await,
            Err(refusal) => Err(refusal),
        };
        pending.answered();
        self.results.claim(answer.as_ref());
        let is_wait = answer.as_ref().is_ok_and(|answer| answer.recovery.has_waited);
        self.count(Call { is_wait, ..Call::new(caller, Method::Claim, began) }, &answer, claim_word);
        answer
    }

    async fn claim_in_line(&self, caller: &Caller, mut request: Box<ClaimRequest>) -> Result<ClaimAnswer, Refusal> {
        let began = Instant::now();
        let shed = |refusal: &Refusal| {
            if !goes_alone(refusal) {
                self.count_refused(Call::new(caller, Method::Claim, began), refusal.code);
            }
            self.results.claim(Err(refusal));
        };
        let pending = self.results.pending(1, request.wait_ms);
        let admitted = self.service.admit_claim(caller, &mut request).await;
        pending.answered();
        let _admitted = admitted.inspect_err(shed)?;
        self.claim(caller, request).await
    }

    async fn owner(&self, caller: &Caller, request: Box<OwnerRequest>) -> Result<OwnerAnswer, Refusal> {
        let (began, method) = (Instant::now(), request.action.kind().method());
        // Counted but never rejected, because the owner's lease would lapse.
        let _ = self.service.check_request_rate(caller, self.rates);
        let (fence, is_failure) = (request.fence, self.service.fails_a_caller(caller, &request));
        let mut answer = match self.check_serving().await {
            Ok(()) => self.service.owner(caller, request).await,
            Err(refusal) => Err(refusal),
        };
        self.explain_stale(fence, &mut answer);
        if answer.is_ok() {
            self.results.report(is_failure);
        }
        self.count(Call::new(caller, method, began), &answer, |answer| answer.state.as_str());
        answer
    }

    async fn batch(&self, caller: &Caller, mut request: BatchRequest) -> Result<BatchAnswer, Refusal> {
        let began = Instant::now();
        let is_failure =
            |item: &_| matches!(item, Ok(Item::Owner(owner)) if self.service.fails_a_caller(caller, owner));
        let methods: Vec<_> =
            request.items.iter().map(|item| (item_method(item), item_fence(item), is_failure(item))).collect();
        // Each as it would be by itself.
        for item in &mut request.items {
            match item {
                Ok(Item::Owner(_)) => drop(self.service.check_request_rate(caller, self.rates)),
                Ok(Item::Claim(_) | Item::Get(_)) => {
                    if let Err(refusal) = self.service.check_request_rate(caller, self.rates) {
                        *item = Err(refusal);
                    }
                }
                Err(_) => {}
            }
        }
        let claims = methods.iter().filter(|(method, ..)| *method == Method::Claim).count();
        let pending = self.results.pending(claims, 0);
        let mut answer = match self.check_serving().await {
            Ok(()) => Box::pin(self.service.batch(caller, request)).await,
            Err(refusal) => Err(refusal),
        };
        pending.answered();
        match &mut answer {
            Ok(answer) => {
                for ((method, fence, is_failure), item) in methods.into_iter().zip(&mut answer.items) {
                    if let Some(fence) = fence {
                        self.explain_stale(fence, item);
                    }
                    match &*item {
                        Ok(ItemAnswer::Claim(claim)) => self.results.claim(Ok(claim)),
                        Ok(_) => self.results.report(is_failure),
                        Err(refusal) if method == Method::Claim => self.results.claim(Err(refusal)),
                        Err(_) => {}
                    }
                    self.count(Call::new(caller, method, began), item, |item| match item {
                        ItemAnswer::Claim(claim) => claim_word(claim),
                        ItemAnswer::Owner(_, owner) => owner.state.as_str(),
                        ItemAnswer::Get(_) => "ok",
                    });
                }
            }
            Err(refusal) => {
                (0..claims).for_each(|_| self.results.claim(Err(refusal)));
                self.count_refused(Call::new(caller, Method::Batch, began), refusal.code);
            }
        }
        answer
    }

    counted! {
        admit:
        get(GetRequest) -> Record, Method::Get;
        list(ListRequest) -> ListAnswer, Method::List;
        newest(ListRequest) -> NewestAnswer, Method::List;
        queue(QueueQuery) -> QueueAnswer, Method::List;
        find_key(KeyQuery) -> Vec<RecordId>, Method::List;
        find_hashes(HashQuery) -> Vec<(KeyedHash, RecordId)>, Method::List;
        describe(DescribeRequest) -> DescribeAnswer, "Describe";
        investigate(InvestigateRequest) -> (Record, u64), Method::Investigate;
        resolve(ResolveRequest) -> OwnerAnswer, Method::Resolve;
        open_keys(OpenKeysRequest) -> OpenKeysAnswer, "OpenKeys";
        key_status(KeyRequest) -> StatusAnswer, "KeyStatus";
        cancel(KeyRequest) -> StatusAnswer, "Cancel";
        find(FindRequest) -> ListAnswer, "Find";
        due(DueRequest) -> DueAnswer, "Due";
        continue_request(SteerRequest) -> OwnerAnswer, "Continue";
        stop_request(SteerRequest) -> OwnerAnswer, "Stop";
        wake(WakeRequest) -> WakeAnswer, "Wake";
        result(ResultRequest) -> ClaimAnswer, "Result";
        forget(ForgetRequest) -> OwnerAnswer, Method::Forget;
        history(HistoryRequest) -> HistoryAnswer, Method::History;
        watch(WatchRequest) -> Changes, Method::WatchIndeterminate;
        get_policy(GetPolicyRequest) -> PolicyAnswer, Method::GetPolicy;
        set_policy(SetPolicyRequest) -> PolicyAnswer, Method::SetPolicy;
    }

    counted! {
        admit_at_any_level:
        create_token(CreateTokenRequest) -> TokenAnswer, Method::CreateToken;
        list_tokens(ListTokensRequest) -> ListTokensAnswer, Method::ListTokens;
        revoke_token(RevokeTokenRequest) -> TokenAnswer, Method::RevokeToken;
        audit(AuditRequest) -> AuditAnswer, Method::Audit;
    }

    fn end_waits(&self) {
        self.service.end_waits();
    }

    fn stream(&self, caller: &Caller) -> Result<Option<StreamPlace>, Refusal> {
        self.service.stream(caller)
    }

    fn sessions(&self, opened: i64) {
        self.metrics.sessions.inc_by(opened);
    }

    fn leading(&self) -> Result<(), Refusal> {
        // The leader would refuse too, and the caller's last error should say why.
        if self.service.cluster_id().is_some() {
            self.consensus.check_level()?;
        }
        self.service.leading()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.service.cluster_id().filter(|id| !self.consensus.is_replacing(*id))
    }

    fn lineage(&self) -> Option<(LineageId, Position)> {
        self.service.lineage().map(|(id, epoch)| (self.consensus.gate().advertised(id), epoch))
    }
}

impl NodeCalls {
    /// Refuses with why claims can't be proposed, if they can't.
    pub(super) async fn ready(&self) -> Result<(), Refusal> {
        self.check_local()?;
        let barrier = self.consensus.read_barrier();
        let passed = tokio::time::timeout(Duration::from_millis(limits::READY_MS), barrier).await;
        let timed_out = |_| Err(Refusal::new(Code::Unavailable, "timed out waiting for a leader; retry shortly"));
        passed.unwrap_or_else(timed_out).map_err(|refusal| {
            let Topology { quorum_problem, read_failure, .. } = Topology::of(&self.consensus);
            let cause = quorum_problem.map(|problem| Refusal::new(Code::Unavailable, problem)).or(read_failure);
            match cause.filter(|cause| cause.detail != refusal.detail) {
                Some(cause) => Refusal {
                    detail: format!("{} ({})", refusal.detail, cause.detail).into(),
                    obstacle: refusal.obstacle.or(cause.obstacle),
                    ..refusal
                },
                None => refusal,
            }
        })?;
        self.check_cluster()
    }

    /// The gate comes last, because a quarantine may be waiting for the time or the level.
    fn check_cluster(&self) -> Result<(), Refusal> {
        self.consensus.check_time()?;
        self.consensus.check_level()?;
        self.consensus.check_gate()
    }

    /// Whether calls can succeed on this node, as far as it knows without asking another.
    pub(super) fn can_serve(&self) -> bool {
        self.check_local().is_ok() && self.consensus.hears_quorum() && self.check_cluster().is_ok()
    }

    /// Why calls fail on this node, as far as it knows without asking another.
    pub(super) fn problem(&self, topology: &Topology) -> Option<String> {
        let reason = |checked: Result<(), Refusal>| checked.err().map(|refusal| refusal.detail.into_owned());
        reason(self.check_local())
            .or_else(|| topology.quorum_problem.clone())
            .or_else(|| topology.read_failure.as_ref().map(|refusal| refusal.detail.to_string()))
            .or_else(|| reason(self.check_cluster()))
    }

    fn check_local(&self) -> Result<(), Refusal> {
        let unready = |detail: &'static str| Err(Refusal::new(Code::Unavailable, detail));
        if self.is_leaving.load(Ordering::Acquire) {
            return unready("the node is stopping");
        }
        // Why it is in no cluster, where there is more to say than that.
        self.consensus.takes_part()?;
        if self.service.cluster_id().is_none() {
            return unready("the cluster is not formed yet, or this node is still receiving its data");
        }
        if self.consensus.records().read().ended().is_some() {
            return unready("this cluster is permanently read-only after its final backup; use the restored cluster");
        }
        if let Some(full) = self.consensus.lacks_room() {
            return Err(full);
        }
        self.consensus.unlocked()
    }

    /// From now on the node is not ready: it is about to stop.
    pub(super) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Release);
        Topology::leave(&self.consensus);
    }

    /// How many claims wait on this node now.
    pub fn waiting(&self) -> usize {
        self.service.waiting()
    }
}
