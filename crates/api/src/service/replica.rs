//! The service: the calls over the replicated log and the state that it makes.

use std::{
    num::NonZeroU32,
    sync::{Arc, Weak},
};

use semel_core::{
    id::{ClusterId, KeyedHash, Position, RecordId, Tenant, Time},
    planted,
    records::{
        answer::{Answer, Applied},
        command::{Command, Entry, RecordRef},
        effective_of,
        policy::Effective,
        record::Standing,
        state::{Event, State},
    },
    refusal::{Code, Refusal},
};
use semel_storage::{
    seal::Keychain,
    store::{
        overlay::Overlay,
        records::{Listener, Records},
    },
};

use super::{
    Log, Streams, events::Events, names::Names, request::RecordName, seen::Seen, tenants::Tenants, waiters::Waiters,
};
use crate::{
    admission::{rate::RateLimiter, shedding::Shedder},
    auth::{Caller, Method},
};

/// The calls of one node.
pub struct Service<L> {
    pub(super) log: Arc<L>,
    pub(super) records: Arc<Records>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) events: Arc<Events>,
    /// What was turned away, for people to see.
    pub seen: Arc<Seen>,
    pub(super) tenants: Arc<Tenants>,
    pub(super) streams: Arc<Streams>,
    pub(super) limiter: Arc<RateLimiter>,
    pub(super) shedder: Shedder,
}

/// Takes note of what an entry changed.
struct Hearing {
    waiters: Arc<Waiters>,
    events: Arc<Events>,
    /// They hold the records, which hold this.
    tenants: Weak<Tenants>,
    seen: Arc<Seen>,
    limiter: Arc<RateLimiter>,
}

impl Listener for Hearing {
    fn applied(&self, touched: Vec<RecordRef>, events: Vec<(Position, Event)>, state: &Overlay) {
        self.waiters.wake(&touched);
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
                Event::Indeterminate(_) | Event::Gone(..) | Event::DoubtEnded => {}
            }
        }
        self.events.add(events, state.globals().position);
    }

    fn logged(&self, entry: &Entry) {
        self.limiter.logged(entry, tokio::time::Instant::now());
    }

    fn replaced(&self, state: &Overlay) {
        self.tenants.upgrade().into_iter().for_each(|tenants| tenants.replaced(state));
        state.key_table().closings.keys().for_each(|tenant| self.waiters.wake_tenant(tenant));
        self.events.wake(state.globals().position);
    }
}

/// A record that a call names, found under its tenant's keys.
pub(super) struct Target {
    pub names: Arc<Names>,
    pub id: RecordId,
    pub record: RecordRef,
    pub joined: bytes::Bytes,
}

impl Target {
    pub(crate) fn under(names: Arc<Names>, id: RecordId) -> Self {
        let (record, joined) = names.record(&id);
        Self { names, id, record, joined }
    }
}

/// The barrier that a call has passed, if it has: when, and where the state stood behind it. It covers all the call's reads.
#[derive(Default)]
pub(super) struct Passed(Option<(Time, Position)>);

impl<L: Log> Service<L> {
    /// The calls over this log and the state that it makes, whose sealed fields these keys open. A tenant's flood is slowed to
    /// `flood_per_s` calls a second while another tenant calls.
    pub fn new(log: Arc<L>, records: Arc<Records>, keys: Arc<Keychain>, flood_per_s: NonZeroU32) -> Self {
        let limiter = Arc::new(RateLimiter::new(flood_per_s));
        let waiters = Arc::new(Waiters::new());
        let events = Arc::new(Events::default());
        let (tenants, seen) = (Arc::new(Tenants::new(Arc::clone(&records), keys)), Arc::new(Seen::default()));
        let hearing = Hearing {
            waiters: Arc::clone(&waiters),
            events: Arc::clone(&events),
            tenants: Arc::downgrade(&tenants),
            seen: Arc::clone(&seen),
            limiter: Arc::clone(&limiter),
        };
        records.listen(Arc::new(hearing));
        let (streams, shedder) = (Arc::default(), Shedder::new());
        Self { log, records, waiters, events, seen, tenants, limiter, streams, shedder }
    }

    /// How many claims wait now.
    pub fn waiting(&self) -> usize {
        self.waiters.count()
    }

    /// How many watch indeterminate records now.
    pub fn watching(&self) -> usize {
        self.events.listeners()
    }

    /// The cluster that answers; none while it isn't formed.
    pub(super) fn formed_as(&self) -> Option<ClusterId> {
        self.records.read().globals().formed.as_ref().map(|formed| formed.cluster_id)
    }

    /// Judges a call on one record: permission, tenant, operation.
    pub(super) fn authorize(&self, caller: &Caller, method: Method, name: RecordName) -> Result<RecordId, Refusal> {
        let tenant = caller.authorize(method, name.tenant.as_ref(), &name.operation)?;
        Ok(name.within(tenant))
    }

    /// The keys of a tenant that is open; none where it never was.
    pub(super) fn names_of(&self, tenant: &Tenant) -> Result<Option<Arc<Names>>, Refusal> {
        self.tenants.names_of(tenant)
    }

    /// The keys of a tenant, opened where this is its first use.
    pub(super) async fn names_or_open(&self, tenant: &Tenant) -> Result<Arc<Names>, Refusal> {
        if let Some(names) = self.names_of(tenant)? {
            return Ok(names);
        }
        let opening = self.tenants.opening(tenant)?;
        Box::pin(self.propose(opening)).await?.answer?;
        // Of two first uses at once the first entry stands: the key is read back, never remembered from the proposal.
        if let Some(names) = self.names_of(tenant)? {
            return Ok(names);
        }
        // It was decided elsewhere, and this node is behind.
        Box::pin(self.log.barrier()).await?;
        self.names_of(tenant)?
            .ok_or_else(|| Refusal::new(Code::Internal, "the tenant was created but could not be read back"))
    }

    /// The record that a call names, in a tenant that is open.
    pub(super) fn target(&self, id: RecordId) -> Result<Option<Target>, Refusal> {
        Ok(self.names_of(&id.tenant)?.map(|names| Target::under(names, id)))
    }

    /// The same, also where this node has not heard yet that the tenant was opened.
    pub(super) async fn known_target(&self, id: RecordId) -> Result<Option<Target>, Refusal> {
        if let Some(names) = self.names_of(&id.tenant)? {
            return Ok(Some(Target::under(names, id)));
        }
        Box::pin(self.log.barrier()).await?;
        self.target(id)
    }

    /// The same, in a tenant that is opened where this is its first use.
    pub(super) async fn target_or_open(&self, id: RecordId) -> Result<Target, Refusal> {
        let names = self.names_or_open(&id.tenant).await?;
        Ok(Target::under(names, id))
    }

    /// Proposes one command.
    pub(super) fn propose(&self, command: Command) -> impl Future<Output = Result<Applied, Refusal>> + Send {
        self.log.propose_one(Arc::new(command))
    }

    /// Proposes one command in the name of a caller: it counts only if the caller's token does, where it is applied.
    pub(super) async fn propose_by(&self, caller: &Caller, command: Command) -> Result<Applied, Refusal> {
        let applied = self.propose(caller.commands(command)).await?;
        match &applied.answer {
            // One body for each refusal, wherever it came from.
            Err(refusal) if refusal.code == Code::Unauthenticated => Err(crate::auth::caller::unauthenticated()),
            _ => Ok(applied),
        }
    }

    /// Waits until the local state is linearizable, and until no deadline of this record lies between the applied time
    /// and now: reads are decided at applied time. Answers now.
    pub(super) async fn settle(&self, record: &RecordRef, passed: &mut Passed) -> Result<Time, Refusal> {
        let now = match passed.0 {
            // The state goes back where this node puts its directory aside.
            Some((now, position)) if position <= self.position() => now,
            _ => passed.0.insert((self.log.barrier().await?, self.position())).0,
        };
        match self.next_change(record) {
            // Boxed: what happens seldom must not make the future of every call large.
            Some(due) if due <= now && !planted!(FollowerJudgesLease) => {
                Box::pin(self.log.tick_to(due)).await.map(|()| now)
            }
            _ => Ok(now),
        }
    }

    /// When a record, as it stands at the applied time, changes by itself next.
    pub(super) fn next_change(&self, record: &RecordRef) -> Option<Time> {
        let state = self.records.read();
        let applied = state.globals().time;
        Standing::of(state.head(record).as_deref(), applied, state.globals()).next_change(applied)
    }

    /// The policies that hold for an operation.
    pub(super) fn policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Effective {
        effective_of(&*self.records.read(), tenant, operation)
    }

    /// The position that the local state stands at.
    pub(super) fn position(&self) -> Position {
        self.records.read().globals().position
    }

    /// The last applied time.
    pub(super) fn applied_time(&self) -> Time {
        self.records.read().globals().time
    }
}

/// What a command of another kind than this call's can't answer.
pub(super) fn mismatch(answer: &Answer) -> Refusal {
    tracing::error!(?answer, "the replicated log returned a result for a different kind of command");
    Refusal::new(Code::Internal, "the replicated log returned a result for a different kind of command")
}

/// Refuses as from the log: with the position at which it was decided.
pub(super) fn at(index: Position, refusal: Refusal) -> Refusal {
    Refusal { index: Some(index), ..refusal }
}
