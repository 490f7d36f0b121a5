//! The storage interface of the rules, which keeps them free of I/O and locks.

use std::sync::Arc;

use semel_core::id::{KeyedHash, Position, Tenant, Time};

use crate::{
    codec::{KeyRow, KeyTable},
    data::{
        AuditRow, Counters, Deadline, Ended, Event, Globals, Head, Loss, PolicyLevel, Reading, RecordRef,
        RecoveryPolicy, Row, Sealed, SinceList, TenantState, Token,
    },
};

/// The replicated state as apply sees it. Reads show all writes before them.
///
/// An implementation whose reads can fail must end the process (or the test) when they do: apply has no answer for it.
pub trait State {
    /// The small state.
    fn globals(&self) -> &Globals;
    /// The small state, to change it.
    fn globals_mut(&mut self) -> &mut Globals;
    /// The end of this incarnation's writes, once they have ended.
    fn ended(&self) -> Option<Ended>;
    /// Writes it, or removes it: what is restored begins anew.
    fn put_ended(&mut self, ended: Option<Ended>);
    /// The time of the last write that the last restore has certainly not lost, if that is known.
    fn gap_start(&self) -> Option<Time>;
    /// Writes or removes it.
    fn put_gap_start(&mut self, start: Option<Time>);
    /// The last restore that may have lost writes.
    fn last_loss(&self) -> Option<Loss>;
    /// Writes it.
    fn put_last_loss(&mut self, loss: Loss);
    /// What the members' clocks have shown, oldest first.
    fn clock_readings(&self) -> &[Reading];
    /// Writes them.
    fn put_clock_readings(&mut self, readings: Vec<Reading>);
    /// A tenant.
    fn tenant(&self, tenant: &Tenant) -> Option<Arc<TenantState>>;
    /// Writes a tenant.
    fn put_tenant(&mut self, tenant: &Tenant, state: TenantState);
    /// A policy level: of a tenant, or of one of its operations.
    fn policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Option<Arc<PolicyLevel>>;
    /// Writes or removes a policy level.
    fn put_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, level: Option<PolicyLevel>);
    /// The recovery settings that a policy level overrides.
    fn recovery_policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> RecoveryPolicy;
    /// Writes them. Empty settings remove the row.
    fn put_recovery_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, policy: RecoveryPolicy);
    /// A record's head.
    fn load(&self, record: &RecordRef) -> Option<Arc<Head>>;
    /// Writes or removes a record's head.
    fn save(&mut self, record: &RecordRef, head: Option<Arc<Head>>);
    /// Up to `max` heads of a tenant that is closed, the first that there are in the order of their keys. Whoever asks removes
    /// all that are answered.
    fn records_of(&mut self, tenant: &Tenant, max: usize) -> Vec<(RecordRef, Arc<Head>)>;
    /// The first `max` heads after `cursor` in key order, over all tenants.
    fn heads_after(&self, cursor: Option<&RecordRef>, max: usize) -> Vec<(RecordRef, Arc<Head>)>;
    /// The first `max` records of the in-progress lists that were granted at or before `until`, in key order.
    fn in_progress_until(&self, until: Time, max: usize) -> Vec<RecordRef>;
    /// Up to `max` policy levels of a tenant, its own first.
    fn policies_of(&self, tenant: &Tenant, max: usize) -> Vec<Option<KeyedHash>>;
    /// A body under its own key.
    fn body(&self, record: &RecordRef) -> Option<Sealed>;
    /// Writes or removes a body.
    fn put_body(&mut self, record: &RecordRef, body: Option<Sealed>);
    /// A row of a record's history.
    fn row(&self, record: &RecordRef, slot: u8) -> Option<Arc<Row>>;
    /// Writes or removes a row.
    fn put_row(&mut self, record: &RecordRef, slot: u8, row: Option<Row>);
    /// The counters of a tenant, or of one of its operations.
    fn counters(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Counters;
    /// Adds `more` to the counters of a record's tenant and of its operation, and takes `less` away; all zero removes them.
    fn count(&mut self, record: &RecordRef, more: Counters, less: Counters);
    /// The same for one level alone.
    fn count_level(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, more: Counters, less: Counters);
    /// Whether the deadline index has an entry for this record at this time.
    fn has_deadline(&self, at: Time, record: &RecordRef) -> bool;
    /// Writes or removes an entry of the deadline index. `is_new`: no entry stood at this place, so that one that is
    /// removed again before it was stored costs no write.
    fn put_deadline(&mut self, at: Time, record: &RecordRef, deadline: Option<Deadline>, is_new: bool);
    /// The entries of the deadline index that are due at `now`, oldest first, at most `max`.
    fn due(&self, now: Time, max: usize) -> Vec<(Time, RecordRef, Deadline)>;
    /// Writes an entry of the since index where none stood, or removes one; the position is that of the sweep that wrote down a lapse, else 0.
    fn put_since(&mut self, list: SinceList, at: Time, record: &RecordRef, swept: Option<Position>);
    /// The stored bytes of a row of an audit chain.
    fn audit_row(&self, chain: Option<&Tenant>, sequence: u64) -> Option<Arc<AuditRow>>;
    /// Writes (stored bytes) or removes a row of an audit chain.
    fn put_audit_row(&mut self, chain: Option<&Tenant>, sequence: u64, row: Option<bytes::Bytes>);
    /// A token.
    fn token(&self, id: &[u8; 10]) -> Option<Arc<Token>>;
    /// How many tokens there are: of this tenant (none: of the cluster), and at all.
    fn count_tokens(&self, tenant: Option<&Tenant>) -> (usize, usize);
    /// Writes a token.
    fn put_token(&mut self, token: Token);
    /// Removes a token.
    fn remove_token(&mut self, id: &[u8; 10]);
    /// The keys of a sealed cluster, wrapped.
    fn key_table(&self) -> &KeyTable;
    /// Writes, or removes, a value of the key table.
    fn put_key(&mut self, row: KeyRow);
    /// Notes an event of the position that is being applied.
    fn note(&mut self, event: Event);
}
