//! This node's copy of the replicated state, with the log that changes it and the keys that decrypt it.
//!
//! `log` is the replicated log, and `events` what it has changed lately. `tenants`, `names`, `mac` and `cursor` hash and
//! encrypt under a tenant's keys.

pub(super) mod cursor;
pub(super) mod events;
pub(super) mod log;
pub(super) mod mac;
pub(super) mod names;
pub(super) mod tenants;

use std::sync::Arc;

use semel_core::{
    id::{ClusterId, KeyedHash, Position, RecordId, Tenant, Time},
    limits, planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Answer, Applied, Effective, Name, RecordRef},
    rules::{
        State,
        admin::{closing::is_closed, policy::effective_of},
        key::{read, repeat},
    },
};
use semel_storage::store::records::Records;

use self::{log::Log, names::Names, tenants::Tenants};
use super::{held::attention::Attention, request::RecordName};
use crate::{
    admission::work,
    auth::{
        Caller, Method,
        caller::{forbidden, unauthenticated},
    },
};

/// A record that a call names, found under its tenant's keys.
#[derive(Clone)]
pub(crate) struct Target {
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
pub(crate) struct Passed(Option<(Time, Position)>);

pub(crate) struct Replica<L> {
    pub log: Arc<L>,
    pub records: Arc<Records>,
    pub tenants: Arc<Tenants>,
    pub attention: Arc<Attention>,
}

impl<L: Log> Replica<L> {
    /// The cluster that answers; none while it isn't formed.
    pub(crate) fn formed_as(&self) -> Option<ClusterId> {
        self.records.read().globals().formed.as_ref().map(|formed| formed.cluster_id)
    }

    /// Refuses unless the cluster has reached a feature level. A node that is only behind catches up first.
    pub(crate) async fn require_level(&self, needed: u32) -> Result<(), Refusal> {
        let level = || self.records.read().globals().formed.as_ref().map_or(0, |formed| formed.feature_level);
        if level() < needed {
            Box::pin(self.log.barrier()).await?;
        }
        let level = level();
        if level >= needed {
            return Ok(());
        }
        let detail = format!(
            "this call needs feature level {needed}, but the cluster is at level {level}; finish the upgrade of its \
             nodes, and retry"
        );
        Err(Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS))
    }

    /// Judges a call on one record: permission, tenant, operation.
    pub(crate) fn authorize(&self, caller: &Caller, method: Method, name: RecordName) -> Result<RecordId, Refusal> {
        let tenant = caller.authorize(method, name.tenant.as_ref(), &name.operation)?;
        Ok(name.within(tenant))
    }

    /// Refuses whoever has shown a token that is none any more, and whatever concerns a tenant that is closed, as far as this
    /// node knows.
    pub(crate) fn judge(&self, caller: &Caller, tenant: Option<&Tenant>) -> Result<(), Refusal> {
        let state = self.records.read();
        if tenant.is_some_and(|tenant| is_closed(&*state, tenant)) {
            return Err(forbidden());
        }
        let Some(id) = caller.token_id() else { return Ok(()) };
        // Where nothing is applied, time goes on all the same.
        let now = self.log.now().max(state.globals().time);
        let is_good = state.token(&id).is_some_and(|token| token.is_good(now));
        if is_good { Ok(()) } else { Err(unauthenticated()) }
    }

    /// Whether anything stands under this record's hash, as far as this node knows.
    pub(crate) fn is_known(&self, target: &Target) -> bool {
        self.records.read().load(&target.record).is_some()
    }

    /// Waits for the work budget if this record's outcome is large.
    pub(crate) async fn turn_to_read(&self, record: &RecordRef) -> Option<work::Exclusive> {
        let bytes = self.records.read().load(record)?.separate_body()?;
        // Boxed to keep the future of every other read small.
        if bytes as usize > limits::WRITTEN_FREELY_BYTES_MAX { Some(Box::pin(work::exclusive()).await) } else { None }
    }

    /// The keys of a tenant that is open; none where it never was.
    pub(crate) fn names_of(&self, tenant: &Tenant) -> Result<Option<Arc<Names>>, Refusal> {
        self.tenants.names_of(tenant)
    }

    /// The keys of a tenant, opened where this is its first use.
    pub(crate) async fn names_or_open(&self, tenant: &Tenant) -> Result<Arc<Names>, Refusal> {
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
    pub(crate) fn target(&self, id: RecordId) -> Result<Option<Target>, Refusal> {
        Ok(self.names_of(&id.tenant)?.map(|names| Target::under(names, id)))
    }

    /// The same, also where this node has not heard yet that the tenant was opened.
    pub(crate) async fn known_target(&self, id: RecordId) -> Result<Option<Target>, Refusal> {
        if let Some(names) = self.names_of(&id.tenant)? {
            return Ok(Some(Target::under(names, id)));
        }
        Box::pin(self.log.barrier()).await?;
        self.target(id)
    }

    /// The same, in a tenant that is opened where this is its first use.
    pub(crate) async fn target_or_open(&self, id: RecordId) -> Result<Target, Refusal> {
        let names = self.names_or_open(&id.tenant).await?;
        Ok(Target::under(names, id))
    }

    /// Proposes one command.
    pub(crate) fn propose(&self, command: Logged) -> impl Future<Output = Result<Applied, Refusal>> + Send {
        self.log.propose_one(Arc::new(command))
    }

    /// Proposes one command in the name of a caller: it counts only if the caller's token does, where it is applied.
    pub(crate) async fn propose_by(&self, caller: &Caller, command: Logged) -> Result<Applied, Refusal> {
        let applied = self.propose(caller.commands(command)).await?;
        match &applied.answer {
            // One body for each refusal, wherever it came from.
            Err(refusal) if refusal.code == Code::Unauthenticated => Err(unauthenticated()),
            _ => Ok(applied),
        }
    }

    /// Waits until the local state is linearizable, and until no deadline of this record lies between the applied time
    /// and now: reads are decided at applied time. Answers now.
    pub(crate) async fn settle(&self, record: &RecordRef, passed: &mut Passed) -> Result<Time, Refusal> {
        let now = match passed.0 {
            // The state goes back where this node puts its directory aside.
            Some((now, position)) if position <= self.position() => now,
            _ => passed.0.insert((self.log.barrier().await?, self.position())).0,
        };
        // One change can lead to another: a lease lapses, and then a takeover becomes due.
        let mut reached = Time(0);
        while let Some(due) = self.next_change(record).filter(|due| reached < *due && *due <= now)
            && !planted!(FollowerJudgesLease)
        {
            // Boxed: what happens seldom must not make the future of every call large.
            Box::pin(self.log.tick_to(due)).await?;
            reached = due;
        }
        Ok(now)
    }

    /// When a record, as it stands at the applied time, changes by itself next.
    pub(crate) fn next_change(&self, record: &RecordRef) -> Option<Time> {
        let state = self.records.read();
        let applied = state.globals().time;
        repeat::next_change(&*state, record, read::head(&*state, record, applied).as_deref(), applied)
    }

    /// The policies that hold for an operation.
    pub(crate) fn policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Effective {
        effective_of(&*self.records.read(), tenant, operation)
    }

    /// The position that the local state stands at.
    pub(crate) fn position(&self) -> Position {
        self.records.read().globals().position
    }

    /// The last applied time.
    pub(crate) fn applied_time(&self) -> Time {
        self.records.read().globals().time
    }

    /// The identity of another record of the target's tenant, even if that was freed.
    pub(crate) fn id_of(&self, target: &Target, other: Name) -> Option<RecordId> {
        let other = other.within(&target.record.tenant);
        let head = self.records.read().load(&other).filter(|head| head.holders().is_none())?;
        target.names.opened_id(&other, &head.id).ok()
    }

    /// Waits until this node has applied a command. A follower that is far behind gets the answer before that.
    pub(crate) async fn catch_up(&self, index: Position) -> Result<(), Refusal> {
        if self.position() >= index || Box::pin(self.log.barrier()).await.is_ok() {
            return Ok(());
        }
        Err(Refusal::new(Code::ResultUnknown, "this node is behind its cluster; send the same request again"))
    }
}

/// What a command of another kind than this call's can't answer.
pub(crate) fn mismatch(answer: &Answer) -> Refusal {
    tracing::error!(?answer, "the replicated log returned a result for a different kind of command");
    Refusal::new(Code::Internal, "the replicated log returned a result for a different kind of command")
}

/// Refuses as from the log: with the position at which it was decided.
pub(crate) fn at(index: Position, refusal: Refusal) -> Refusal {
    Refusal { index: Some(index), ..refusal }
}

pub(crate) fn not_found(index: Position) -> Refusal {
    at(index, Refusal::new(Code::NotFound, "record not found; check the tenant, principal, operation and key"))
}

/// The refusal of a fence where nothing is recorded at all.
pub(crate) fn no_record() -> Refusal {
    let detail = "the fence is stale because the record does not exist; check the tenant, principal, operation and key";
    Refusal::new(Code::StaleFence, detail)
}
