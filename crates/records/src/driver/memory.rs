//! The replicated state in plain ordered maps: for tests, for the model checker, and as the shortest statement of what
//! a [`State`] must do.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use semel_core::id::{KeyedHash, Position, Tenant, Time};

use crate::{
    codec::{
        self, CodecError, KeyRow, KeyTable,
        keys::{
            META_CLOCKS, META_ENDED, META_GAP_START, META_GLOBALS, META_LOSS, POLICY_PREFIX, StoreKey,
            recovery_policy_key, recovery_policy_level,
        },
    },
    data::{
        AuditRow, Counters, Deadline, Ended, Event, Globals, Head, Loss, PolicyLevel, Reading, RecordRef,
        RecoveryPolicy, Row, Sealed, SinceList, TenantState, Token,
    },
    rules::State,
};

type Level = (Tenant, Option<KeyedHash>);

/// A state in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemoryState {
    globals: Globals,
    ended: Option<Ended>,
    gap_start: Option<Time>,
    loss: Option<Loss>,
    clocks: Vec<Reading>,
    tenants: BTreeMap<Tenant, Arc<TenantState>>,
    policies: BTreeMap<Level, Arc<PolicyLevel>>,
    recovery: BTreeMap<Level, RecoveryPolicy>,
    heads: BTreeMap<RecordRef, Arc<Head>>,
    bodies: BTreeMap<RecordRef, Sealed>,
    rows: BTreeMap<(RecordRef, u8), Arc<Row>>,
    counters: BTreeMap<Level, Counters>,
    deadlines: BTreeMap<(Time, RecordRef), Deadline>,
    since: BTreeMap<(SinceList, Time, RecordRef), Position>,
    audit: BTreeMap<(Option<Tenant>, u64), Bytes>,
    tokens: BTreeMap<[u8; 10], Token>,
    keys: KeyTable,
    /// Events of everything applied, with their positions.
    pub events: Vec<(Position, Event)>,
}

fn put<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

impl MemoryState {
    /// Every key and value as they would stand in the store, in key order: the logical dump (R10).
    pub fn dump(&self) -> BTreeMap<Vec<u8>, Bytes> {
        let mut dump = BTreeMap::new();
        dump.insert(StoreKey::Meta(META_GLOBALS.into()).encode(), codec::encode_globals(&self.globals));
        let mut add = |key: StoreKey, value: Bytes| dump.insert(key.encode(), value);
        if let Some(ended) = &self.ended {
            add(StoreKey::Meta(META_ENDED.into()), codec::encode(ended));
        }
        if let Some(loss) = &self.loss {
            add(StoreKey::Meta(META_LOSS.into()), codec::encode(loss));
        }
        if let Some(start) = &self.gap_start {
            add(StoreKey::Meta(META_GAP_START.into()), codec::encode(start));
        }
        if !self.clocks.is_empty() {
            add(StoreKey::Meta(META_CLOCKS.into()), codec::encode(&self.clocks));
        }
        for (tenant, state) in &self.tenants {
            add(StoreKey::Tenant(tenant.clone()), codec::encode(&**state));
        }
        for ((tenant, operation), level) in &self.policies {
            add(StoreKey::Policy(tenant.clone(), *operation), codec::encode(&**level));
        }
        for ((tenant, operation), policy) in &self.recovery {
            add(recovery_policy_key(tenant, *operation), codec::encode(policy));
        }
        for (record, head) in &self.heads {
            add(StoreKey::Head(record.clone()), codec::encode(&**head));
        }
        for (record, body) in &self.bodies {
            add(StoreKey::Body(record.clone()), codec::encode(body));
        }
        for ((record, slot), row) in &self.rows {
            add(StoreKey::Row(record.clone(), *slot), codec::encode(&**row));
        }
        for ((tenant, operation), counters) in &self.counters {
            add(StoreKey::Counters(tenant.clone(), *operation), codec::encode(counters));
        }
        for ((at, record), deadline) in &self.deadlines {
            add(StoreKey::Deadline(*at, record.clone()), codec::encode(deadline));
        }
        for ((list, at, record), swept) in &self.since {
            add(StoreKey::Since(*list, *at, record.clone()), codec::encode(swept));
        }
        for ((chain, sequence), row) in &self.audit {
            add(StoreKey::Audit(chain.clone(), *sequence), row.clone());
        }
        for (id, token) in &self.tokens {
            add(StoreKey::Token(*id), codec::encode(token));
        }
        for (key, value) in self.keys.rows().map(|row| row.stored()) {
            add(key, value.expect("what a key table holds is stored"));
        }
        dump
    }

    /// The state that has this dump.
    ///
    /// # Errors
    /// [`CodecError`] for a key or value that can't be read.
    pub fn load<K: AsRef<[u8]>, V: AsRef<[u8]>>(dump: impl IntoIterator<Item = (K, V)>) -> Result<Self, CodecError> {
        let mut state = Self::default();
        for (key, value) in dump {
            state.read(StoreKey::decode(key.as_ref())?, value.as_ref())?;
        }
        Ok(state)
    }

    fn read(&mut self, key: StoreKey, value: &[u8]) -> Result<(), CodecError> {
        if let Some(row) = KeyRow::read(&key, value)? {
            self.keys.put(row);
            return Ok(());
        }
        match key {
            StoreKey::Head(record) => drop(self.heads.insert(record, Arc::new(codec::decode(value)?))),
            StoreKey::Body(record) => drop(self.bodies.insert(record, codec::decode(value)?)),
            StoreKey::Deadline(at, record) => drop(self.deadlines.insert((at, record), codec::decode(value)?)),
            StoreKey::Since(list, at, record) => drop(self.since.insert((list, at, record), codec::decode(value)?)),
            StoreKey::Counters(tenant, level) => drop(self.counters.insert((tenant, level), codec::decode(value)?)),
            StoreKey::Row(record, slot) => drop(self.rows.insert((record, slot), Arc::new(codec::decode(value)?))),
            StoreKey::Audit(chain, sequence) => {
                codec::decode::<AuditRow>(value)?;
                self.audit.insert((chain, sequence), Bytes::copy_from_slice(value));
            }
            StoreKey::Policy(tenant, level) => {
                self.policies.insert((tenant, level), Arc::new(codec::decode(value)?));
            }
            StoreKey::Tenant(tenant) => drop(self.tenants.insert(tenant, Arc::new(codec::decode(value)?))),
            StoreKey::Meta(name) if name == META_GLOBALS => self.globals = codec::decode(value)?,
            StoreKey::Meta(name) if name == META_ENDED => self.ended = Some(codec::decode(value)?),
            StoreKey::Meta(name) if name == META_LOSS => self.loss = Some(codec::decode(value)?),
            StoreKey::Meta(name) if name == META_GAP_START => self.gap_start = Some(codec::decode(value)?),
            StoreKey::Meta(name) if name == META_CLOCKS => self.clocks = codec::decode(value)?,
            StoreKey::Meta(name) if name.starts_with(POLICY_PREFIX) => {
                self.recovery.insert(recovery_policy_level(&name)?, codec::decode(value)?);
            }
            StoreKey::Meta(_) | StoreKey::Ring(_) | StoreKey::DataKeys(_) | StoreKey::Closing(_) => {
                return Err(CodecError::Key);
            }
            StoreKey::Token(id) => drop(self.tokens.insert(id, codec::decode(value)?)),
        }
        Ok(())
    }

    /// Records of a list of the since index, oldest first, over all tenants.
    pub fn since_list(&self, list: SinceList) -> Vec<RecordRef> {
        let entries = self.since.keys().filter(|(of, _, _)| *of == list);
        entries.map(|(_, _, record)| record.clone()).collect()
    }
}

impl State for MemoryState {
    fn globals(&self) -> &Globals {
        &self.globals
    }
    fn globals_mut(&mut self) -> &mut Globals {
        &mut self.globals
    }
    fn ended(&self) -> Option<Ended> {
        self.ended
    }
    fn put_ended(&mut self, ended: Option<Ended>) {
        self.ended = ended;
    }
    fn last_loss(&self) -> Option<Loss> {
        self.loss
    }
    fn put_last_loss(&mut self, loss: Loss) {
        self.loss = Some(loss);
    }
    fn gap_start(&self) -> Option<Time> {
        self.gap_start
    }
    fn put_gap_start(&mut self, start: Option<Time>) {
        self.gap_start = start;
    }
    fn clock_readings(&self) -> &[Reading] {
        &self.clocks
    }
    fn put_clock_readings(&mut self, readings: Vec<Reading>) {
        self.clocks = readings;
    }
    fn tenant(&self, tenant: &Tenant) -> Option<Arc<TenantState>> {
        self.tenants.get(tenant).cloned()
    }
    fn put_tenant(&mut self, tenant: &Tenant, state: TenantState) {
        self.tenants.insert(tenant.clone(), Arc::new(state));
    }
    fn policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Option<Arc<PolicyLevel>> {
        // Most tenants have none: asked before a key is made.
        if self.policies.is_empty() {
            return None;
        }
        self.policies.get(&(tenant.clone(), operation)).cloned()
    }
    fn put_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, level: Option<PolicyLevel>) {
        put(&mut self.policies, (tenant.clone(), operation), level.map(Arc::new));
    }
    fn recovery_policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> RecoveryPolicy {
        self.recovery.get(&(tenant.clone(), operation)).copied().unwrap_or_default()
    }
    fn put_recovery_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, policy: RecoveryPolicy) {
        put(&mut self.recovery, (tenant.clone(), operation), policy.stored());
    }
    fn load(&self, record: &RecordRef) -> Option<Arc<Head>> {
        self.heads.get(record).cloned()
    }
    fn save(&mut self, record: &RecordRef, head: Option<Arc<Head>>) {
        put(&mut self.heads, record.clone(), head);
    }
    fn records_of(&mut self, tenant: &Tenant, max: usize) -> Vec<(RecordRef, Arc<Head>)> {
        let own = self.heads.iter().filter(|(record, _)| record.tenant == *tenant).take(max);
        own.map(|(record, head)| (record.clone(), head.clone())).collect()
    }
    fn heads_after(&self, cursor: Option<&RecordRef>, max: usize) -> Vec<(RecordRef, Arc<Head>)> {
        let heads = self.heads.range((cursor.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        heads.take(max).map(|(record, head)| (record.clone(), head.clone())).collect()
    }
    fn in_progress_until(&self, until: Time, max: usize) -> Vec<RecordRef> {
        let entries = self.since.keys().filter(|(list, at, _)| *list == SinceList::InProgress && *at <= until);
        let mut records: Vec<_> = entries.map(|(_, _, record)| record.clone()).collect();
        records.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        records.truncate(max);
        records
    }
    fn policies_of(&self, tenant: &Tenant, max: usize) -> Vec<Option<KeyedHash>> {
        let own = self.policies.keys().filter(|(of, _)| of == tenant).take(max);
        own.map(|(_, operation)| *operation).collect()
    }
    fn body(&self, record: &RecordRef) -> Option<Sealed> {
        self.bodies.get(record).cloned()
    }
    fn put_body(&mut self, record: &RecordRef, body: Option<Sealed>) {
        put(&mut self.bodies, record.clone(), body);
    }
    fn row(&self, record: &RecordRef, slot: u8) -> Option<Arc<Row>> {
        self.rows.get(&(record.clone(), slot)).cloned()
    }
    fn put_row(&mut self, record: &RecordRef, slot: u8, row: Option<Row>) {
        put(&mut self.rows, (record.clone(), slot), row.map(Arc::new));
    }
    fn counters(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Counters {
        self.counters.get(&(tenant.clone(), operation)).copied().unwrap_or_default()
    }
    fn count(&mut self, record: &RecordRef, more: Counters, less: Counters) {
        for level in [None, Some(record.operation)] {
            self.count_level(&record.tenant, level, more, less);
        }
    }
    fn count_level(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, more: Counters, less: Counters) {
        let mut place = match self.counters.entry((tenant.clone(), operation)) {
            Entry::Occupied(place) => place,
            Entry::Vacant(place) => place.insert_entry(Counters::default()),
        };
        place.insert(place.get().changed(more, less));
        if *place.get() == Counters::default() {
            place.remove();
        }
    }
    fn has_deadline(&self, at: Time, record: &RecordRef) -> bool {
        self.deadlines.contains_key(&(at, record.clone()))
    }
    fn put_deadline(&mut self, at: Time, record: &RecordRef, deadline: Option<Deadline>, is_new: bool) {
        debug_assert!(!is_new || !self.has_deadline(at, record));
        put(&mut self.deadlines, (at, record.clone()), deadline);
    }
    fn due(&self, now: Time, max: usize) -> Vec<(Time, RecordRef, Deadline)> {
        let due = self.deadlines.iter().take_while(|((at, _), _)| *at <= now).take(max);
        due.map(|((at, record), deadline)| (*at, record.clone(), *deadline)).collect()
    }
    fn put_since(&mut self, list: SinceList, at: Time, record: &RecordRef, swept: Option<Position>) {
        put(&mut self.since, (list, at, record.clone()), swept);
    }
    fn audit_row(&self, chain: Option<&Tenant>, sequence: u64) -> Option<Arc<AuditRow>> {
        let bytes = self.audit.get(&(chain.cloned(), sequence))?;
        Some(Arc::new(codec::decode(bytes).expect("audit rows are encoded by this process")))
    }
    fn put_audit_row(&mut self, chain: Option<&Tenant>, sequence: u64, row: Option<Bytes>) {
        put(&mut self.audit, (chain.cloned(), sequence), row);
    }
    fn token(&self, id: &[u8; 10]) -> Option<Arc<Token>> {
        self.tokens.get(id).map(|token| Arc::new(token.clone()))
    }
    fn count_tokens(&self, tenant: Option<&Tenant>) -> (usize, usize) {
        let own = self.tokens.values().filter(|token| token.tenant.as_ref() == tenant).count();
        (own, self.tokens.len())
    }
    fn put_token(&mut self, token: Token) {
        self.tokens.insert(token.id, token);
    }
    fn remove_token(&mut self, id: &[u8; 10]) {
        self.tokens.remove(id);
    }
    fn key_table(&self) -> &KeyTable {
        &self.keys
    }
    fn put_key(&mut self, row: KeyRow) {
        self.keys.put(row);
    }
    fn note(&mut self, event: Event) {
        self.events.push((self.globals.position, event));
    }
}
