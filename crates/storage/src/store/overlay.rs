//! Write-behind overlay: the state machine's in-memory write buffer (a memtable) on top of a storage engine.
//!
//! All writes go to the active layer. A flush freezes that layer and writes it to the engine as one batch. Reads check
//! the active layer, then the one that is being flushed, then the engine.

mod due;
mod head_cache;
mod lists;
mod ordered;
mod scans;

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Display,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use semel_core::{
    id::{KeyedHash, Position, Tenant, Time},
    planted,
};
use semel_records::{
    codec::{
        self, CodecError, Entry, KeyRow, KeyTable, encode_globals,
        keys::{
            self, META_CLOCKS, META_ENABLED, META_ENDED, META_GAP_START, META_GLOBALS, META_LOSS, META_SEALING,
            POLICY_PREFIX, StoreKey, recovery_policy_key, recovery_policy_level,
        },
    },
    data::{
        Applied, AuditRow, Counters, Deadline, Ended, Event, Globals, Head, Loss, PolicyLevel, Reading, RecordRef,
        RecoveryPolicy, Row, Sealed, SinceList, TenantState, Token,
    },
    rules::State,
};
use semel_runtime::fatal;

pub use self::ordered::ScanChunk;
use self::{due::Frontier, head_cache::HeadCache, lists::Lists};
use super::{
    engine::{Engine, EngineError, KeyRange},
    layer::{Changes, ENTRY_BYTES, Layer, SincePlace, Slot},
};

/// The replicated state: in-memory layers on top of an engine.
pub struct Overlay {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) active: Layer,
    pub(super) flushing: Option<Arc<Layer>>,
    globals: Globals,
    ended: Option<Ended>,
    gap_start: Option<Time>,
    loss: Option<Loss>,
    clocks: Vec<Reading>,
    // These are small and read by every command, so they are held in memory in full. They are bounded by `tenants_max`,
    // `policies_per_tenant_max` and the number of tokens.
    tenants: BTreeMap<Tenant, Arc<TenantState>>,
    policies: BTreeMap<(Tenant, Option<KeyedHash>), Arc<PolicyLevel>>,
    recovery: BTreeMap<(Tenant, Option<KeyedHash>), RecoveryPolicy>,
    tokens: BTreeMap<[u8; 10], Arc<Token>>,
    keys: KeyTable,
    lists: Lists,
    frontier: Mutex<Frontier>,
    head_cache: Mutex<HeadCache>,
    /// Whether an entry is being applied. Heads that are read then are about to change, so most aren't cached.
    is_applying: bool,
    /// The last head that was removed from a closed tenant. The next scan resumes after it.
    emptied_to: Option<RecordRef>,
    pub(super) touched: Vec<RecordRef>,
    /// The latest heads of the `touched` records, until the listener has seen them. The layer keeps most of them only
    /// encoded.
    pub(super) written: HashMap<RecordRef, Option<Arc<Head>>, foldhash::fast::RandomState>,
    pub(super) events: Vec<(Position, Event)>,
    /// Whether a listener is registered. Without one, touched records and events aren't collected.
    pub(super) is_heard: bool,
}

/// Exits the process. If a test has intercepted fatal errors, this task panics instead.
fn end(what: &str, why: impl Display) -> ! {
    fatal::end(format!("{what}: {why}"));
    panic!("{what}: {why}")
}

fn read<T>(result: Result<T, EngineError>) -> T {
    // Applying an entry can't handle a failed read, and guessing would make the replicas diverge.
    result.unwrap_or_else(|error| end("the store can't be read", crate::ErrorChain(&error)))
}

fn decoded<T: bincode::Decode<()>>(bytes: &[u8]) -> T {
    codec::decode(bytes).unwrap_or_else(|error| end("a value of the store can't be read", error))
}

fn decoded_key(bytes: &[u8]) -> StoreKey {
    StoreKey::decode(bytes).unwrap_or_else(|error: CodecError| end("a key of the store can't be read", error))
}

/// Reads the table of encryption keys. It is empty if the cluster isn't encrypted.
fn key_table(engine: &dyn Engine) -> Result<KeyTable, super::StoreError> {
    let mut table = KeyTable::default();
    for name in [META_SEALING, META_ENABLED] {
        let key = StoreKey::Meta(name.into());
        if let Some(row) = engine.get(&key.encode())?.map(|value| KeyRow::read(&key, &value)).transpose()?.flatten() {
            table.put(row);
        }
    }
    for row in engine.scan(&KeyRange::new(vec![keys::KEY_RING], vec![keys::CLOSINGS + 1]))? {
        let (key, value) = row?;
        if let Some(row) = KeyRow::read(&StoreKey::decode(&key)?, &value)? {
            table.put(row);
        }
    }
    Ok(table)
}

impl Overlay {
    /// Opens the state that an engine holds.
    ///
    /// # Errors
    /// If the engine can't be read, or holds data that can't be decoded.
    pub(super) fn open(engine: Arc<dyn Engine>) -> Result<Self, super::StoreError> {
        let globals = match engine.get(&StoreKey::Meta(META_GLOBALS.into()).encode())? {
            Some(bytes) => codec::decode(&bytes)?,
            None => Globals::default(),
        };
        let total = if planted!(QuotaCountedTwice) { globals.total } else { Default::default() };
        let globals = Globals { total: globals.total.changed(total, Default::default()), ..globals };
        let ended = engine.get(&StoreKey::Meta(META_ENDED.into()).encode())?;
        let ended = ended.map(|bytes| codec::decode(&bytes)).transpose()?;
        let gap_start = engine.get(&StoreKey::Meta(META_GAP_START.into()).encode())?;
        let gap_start = gap_start.map(|bytes| codec::decode(&bytes)).transpose()?;
        let loss = engine.get(&StoreKey::Meta(META_LOSS.into()).encode())?;
        let loss = loss.map(|bytes| codec::decode(&bytes)).transpose()?;
        let clocks = engine.get(&StoreKey::Meta(META_CLOCKS.into()).encode())?;
        let clocks = clocks.map(|bytes| codec::decode(&bytes)).transpose()?.unwrap_or_default();
        let (mut tenants, mut policies, mut tokens) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for row in engine.scan(&KeyRange::prefix(vec![keys::TENANTS]))? {
            let (key, value) = row?;
            if let StoreKey::Tenant(tenant) = StoreKey::decode(&key)? {
                tenants.insert(tenant, Arc::new(codec::decode(&value)?));
            }
        }
        for row in engine.scan(&KeyRange::prefix(vec![keys::POLICIES]))? {
            let (key, value) = row?;
            if let StoreKey::Policy(tenant, operation) = StoreKey::decode(&key)? {
                policies.insert((tenant, operation), Arc::new(codec::decode(&value)?));
            }
        }
        for row in engine.scan(&KeyRange::prefix(vec![keys::TOKENS]))? {
            let (key, value) = row?;
            if let StoreKey::Token(id) = StoreKey::decode(&key)? {
                tokens.insert(id, Arc::new(codec::decode(&value)?));
            }
        }
        let mut recovery = BTreeMap::new();
        for row in engine.scan(&KeyRange::prefix(StoreKey::Meta(POLICY_PREFIX.into()).encode()))? {
            let (key, value) = row?;
            if let StoreKey::Meta(name) = StoreKey::decode(&key)? {
                recovery.insert(recovery_policy_level(&name)?, codec::decode(&value)?);
            }
        }
        let (keys, lists) = (key_table(&*engine)?, Lists::read(&*engine, tenants.keys())?);
        // Find the first deadline now. Skipping the tombstones before it can take seconds, which would otherwise delay
        // the first entry.
        let first_due = engine.scan(&KeyRange::prefix(vec![keys::DEADLINES]))?.next().transpose()?;
        let due_from = match first_due.map(|(key, _)| StoreKey::decode(&key)).transpose()? {
            Some(StoreKey::Deadline(at, _)) => at,
            _ => Time(u64::MAX),
        };
        Ok(Self {
            engine,
            active: Layer::default(),
            flushing: None,
            globals,
            ended,
            gap_start,
            loss,
            clocks,
            tenants,
            policies,
            recovery,
            tokens,
            keys,
            lists,
            frontier: Mutex::new(Frontier::at(due_from)),
            head_cache: Mutex::default(),
            is_applying: false,
            emptied_to: None,
            touched: Vec::new(),
            written: HashMap::default(),
            events: Vec::new(),
            is_heard: false,
        })
    }

    /// Applies an entry.
    pub(super) fn apply(&mut self, entry: &Entry) -> Vec<Applied> {
        self.is_applying = true;
        let answers = semel_records::driver::apply(self, entry);
        self.is_applying = false;
        answers
    }

    /// Whether enough has changed for a flush, and none is under way.
    pub fn is_flush_due(&self) -> bool {
        self.flushing.is_none() && self.active.bytes >= self.engine.flush_at().bytes
    }

    /// Freezes the active layer for a flush. Returns it with the encoded globals and tenants as of the same moment.
    pub(super) fn start_flush(&mut self) -> (Arc<Layer>, Changes) {
        let next = Layer { heads: self.active.heads.next(), ..Layer::default() };
        let layer = Arc::new(std::mem::replace(&mut self.active, next));
        self.flushing = Some(Arc::clone(&layer));
        let mut small = vec![(StoreKey::Meta(META_GLOBALS.into()).encode(), Some(encode_globals(&self.globals)))];
        if layer.ended {
            let value = self.ended.as_ref().map(codec::encode);
            small.push((StoreKey::Meta(META_ENDED.into()).encode(), value));
        }
        for tenant in layer.tenants.keys() {
            let state = self.tenants.get(tenant).map(|state| codec::encode(&**state));
            small.push((StoreKey::Tenant(tenant.clone()).encode(), state));
        }
        (layer, small)
    }

    /// Takes the flushed layer out of the overlay. Dropping it takes milliseconds, so the caller does that outside the
    /// lock.
    pub(super) fn end_flush(&mut self) -> Option<Arc<Layer>> {
        let layer = self.flushing.take()?;
        let frontier = self.frontier.get_mut();
        *frontier = Frontier::at(frontier.from);
        Some(layer)
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.active).chain(self.flushing.as_deref())
    }

    fn stored<T: bincode::Decode<()>>(&self, key: &StoreKey) -> Option<T> {
        read(self.engine.get(&key.encode())).map(|bytes| decoded(&bytes))
    }

    /// All tokens, in the order of their ids.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.values()
    }

    /// The tenants that are open, in order.
    pub fn tenants(&self) -> impl Iterator<Item = (&Tenant, &Arc<TenantState>)> {
        self.tenants.iter()
    }

    /// For a listener: the head of a touched record, without the cost of decoding it. None if it was removed.
    pub fn written(&self, record: &RecordRef) -> Option<&Head> {
        self.written.get(record)?.as_deref()
    }

    fn touch(&mut self, record: &RecordRef, head: Option<&Arc<Head>>) {
        if self.is_heard {
            self.touched.push(record.clone());
            self.written.insert(record.clone(), head.cloned());
        }
    }
}

impl State for Overlay {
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
        self.active.ended = true;
        self.active.bytes += ENTRY_BYTES;
        self.ended = ended;
    }

    fn gap_start(&self) -> Option<Time> {
        self.gap_start
    }

    fn put_gap_start(&mut self, start: Option<Time>) {
        self.active.keys.insert(StoreKey::Meta(META_GAP_START.into()).encode(), start.as_ref().map(codec::encode));
        self.active.bytes += ENTRY_BYTES;
        self.gap_start = start;
    }

    fn last_loss(&self) -> Option<Loss> {
        self.loss
    }

    fn put_last_loss(&mut self, loss: Loss) {
        self.active.keys.insert(StoreKey::Meta(META_LOSS.into()).encode(), Some(codec::encode(&loss)));
        self.active.bytes += ENTRY_BYTES;
        self.loss = Some(loss);
    }

    fn clock_readings(&self) -> &[Reading] {
        &self.clocks
    }

    fn put_clock_readings(&mut self, readings: Vec<Reading>) {
        self.active.keys.insert(StoreKey::Meta(META_CLOCKS.into()).encode(), Some(codec::encode(&readings)));
        self.active.bytes += ENTRY_BYTES;
        self.clocks = readings;
    }

    fn tenant(&self, tenant: &Tenant) -> Option<Arc<TenantState>> {
        self.tenants.get(tenant).cloned()
    }

    fn put_tenant(&mut self, tenant: &Tenant, state: TenantState) {
        self.active.tenants.insert(tenant.clone(), ());
        self.active.bytes += ENTRY_BYTES;
        self.tenants.insert(tenant.clone(), Arc::new(state));
    }

    fn policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Option<Arc<PolicyLevel>> {
        // Most operations and many tenants have no policy, so check before building a key.
        if self.policies.is_empty() {
            return None;
        }
        self.policies.get(&(tenant.clone(), operation)).cloned()
    }

    fn put_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, level: Option<PolicyLevel>) {
        let place = (tenant.clone(), operation);
        self.active.policies.insert(place.clone(), level.as_ref().map(codec::encode));
        self.active.bytes += 2 * ENTRY_BYTES;
        match level {
            Some(level) => self.policies.insert(place, Arc::new(level)),
            None => self.policies.remove(&place),
        };
    }

    fn recovery_policy(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> RecoveryPolicy {
        if self.recovery.is_empty() {
            return RecoveryPolicy::default();
        }
        self.recovery.get(&(tenant.clone(), operation)).copied().unwrap_or_default()
    }

    fn put_recovery_policy(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, policy: RecoveryPolicy) {
        let (level, stored) = ((tenant.clone(), operation), policy.stored());
        self.active.keys.insert(recovery_policy_key(tenant, operation).encode(), stored.as_ref().map(codec::encode));
        self.active.bytes += 2 * ENTRY_BYTES;
        match stored {
            Some(policy) => self.recovery.insert(level, policy),
            None => self.recovery.remove(&level),
        };
    }

    fn load(&self, record: &RecordRef) -> Option<Arc<Head>> {
        if let Some(head) = self.head_cache.lock().get(record) {
            return head;
        }
        let changed = self.layers().find_map(|layer| layer.heads.get(record));
        let head = changed.unwrap_or_else(|| self.stored(&StoreKey::Head(record.clone())).map(Arc::new));
        if !self.is_applying || HeadCache::is_wide(&head) {
            self.head_cache.lock().remember(record, &head);
        }
        head
    }

    fn save(&mut self, record: &RecordRef, head: Option<Arc<Head>>) {
        self.head_cache.get_mut().forget(record);
        self.lists.follow(record, head.is_some());
        self.touch(record, head.as_ref());
        self.active.heads.put(record, head, &mut self.active.bytes);
    }

    fn records_of(&mut self, tenant: &Tenant, max: usize) -> Vec<(RecordRef, Arc<Head>)> {
        // A closed tenant gets no new heads, so resume after the last one removed instead of skipping its tombstones
        // again.
        let mut after = self.emptied_to.take().filter(|record| record.tenant == *tenant);
        let mut found = Vec::new();
        // Where a chunk ends differs between replicas, and the result must not. So read on until there are `max` heads.
        while found.len() < max {
            let stretch = self.scan_heads(tenant, None, after.as_ref(), max - found.len());
            found.extend(stretch.found);
            if stretch.reached.is_none() {
                break;
            }
            after = stretch.reached;
        }
        self.emptied_to = after.max(found.last().map(|(record, _)| record.clone()));
        found
    }

    fn heads_after(&self, cursor: Option<&RecordRef>, max: usize) -> Vec<(RecordRef, Arc<Head>)> {
        scans::heads_after(self, cursor, max)
    }

    fn in_progress_until(&self, until: Time, max: usize) -> Vec<RecordRef> {
        scans::in_progress_until(self, until, max)
    }

    fn policies_of(&self, tenant: &Tenant, max: usize) -> Vec<Option<KeyedHash>> {
        let own = self.policies.range((tenant.clone(), None)..).take_while(|((of, _), _)| of == tenant);
        own.take(max).map(|((_, operation), _)| *operation).collect()
    }

    fn body(&self, record: &RecordRef) -> Option<Sealed> {
        match self.layers().find_map(|layer| layer.bodies.get(record)) {
            Some(body) => body.clone(),
            None => self.stored(&StoreKey::Body(record.clone())),
        }
    }

    fn put_body(&mut self, record: &RecordRef, body: Option<Sealed>) {
        self.active.bytes += ENTRY_BYTES + body.as_ref().map_or(0, Sealed::len);
        self.active.bodies.insert(record.clone(), body);
    }

    fn row(&self, record: &RecordRef, slot: u8) -> Option<Arc<Row>> {
        let place = (record.clone(), slot);
        match self.layers().find_map(|layer| layer.rows.get(&place)) {
            Some(row) => row.clone(),
            None => self.stored(&StoreKey::Row(place.0, slot)).map(Arc::new),
        }
    }

    fn put_row(&mut self, record: &RecordRef, slot: u8, row: Option<Row>) {
        self.active.bytes += ENTRY_BYTES + row.as_ref().map_or(0, |row| row.bytes() as usize);
        self.active.rows.insert((record.clone(), slot), row.map(Arc::new));
    }

    fn counters(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Counters {
        match self.layers().find_map(|layer| layer.counters.get(tenant)?.get(&operation)) {
            Some(counters) => *counters,
            None => self.stored(&StoreKey::Counters(tenant.clone(), operation)).unwrap_or_default(),
        }
    }

    fn count(&mut self, record: &RecordRef, more: Counters, less: Counters) {
        let (tenant, levels) = (&record.tenant, [None, Some(record.operation)]);
        let own = self.active.counters.get_mut(tenant);
        if let Some([Some(all), Some(of_operation)]) = own.map(|own| own.get_disjoint_mut(levels.each_ref())) {
            (*all, *of_operation) = (all.changed(more, less), of_operation.changed(more, less));
            return;
        }
        for level in levels {
            self.count_level(tenant, level, more, less);
        }
    }

    fn count_level(&mut self, tenant: &Tenant, operation: Option<KeyedHash>, more: Counters, less: Counters) {
        let counters = self.counters(tenant, operation).changed(more, less);
        self.active.counters.entry(tenant.clone()).or_default().insert(operation, counters);
        self.active.bytes += ENTRY_BYTES;
    }

    fn has_deadline(&self, at: Time, record: &RecordRef) -> bool {
        match self.layers().find_map(|layer| layer.deadlines.get(at, record)) {
            Some(deadline) => deadline.is_some(),
            None => read(self.engine.get(&StoreKey::Deadline(at, record.clone()).encode())).is_some(),
        }
    }

    fn put_deadline(&mut self, at: Time, record: &RecordRef, deadline: Option<Deadline>, is_new: bool) {
        if deadline.is_some() {
            let from = &mut self.frontier.get_mut().from;
            *from = at.min(*from);
        }
        self.active.deadlines.put(at, record, Slot { value: deadline, is_new }, &mut self.active.bytes);
    }

    fn due(&self, now: Time, max: usize) -> Vec<(Time, RecordRef, Deadline)> {
        self.first_due(now, max)
    }

    fn put_since(&mut self, list: SinceList, at: Time, record: &RecordRef, swept: Option<Position>) {
        self.active.put_since(&record.tenant, SincePlace::new(list, at, record), swept);
    }

    fn audit_row(&self, chain: Option<&Tenant>, sequence: u64) -> Option<Arc<AuditRow>> {
        let place = (chain.cloned(), sequence);
        let bytes = match self.layers().find_map(|layer| layer.audit.get(&place)) {
            Some(bytes) => bytes.clone(),
            None => read(self.engine.get(&StoreKey::Audit(place.0, sequence).encode())),
        };
        bytes.map(|bytes| Arc::new(decoded(&bytes)))
    }

    fn put_audit_row(&mut self, chain: Option<&Tenant>, sequence: u64, row: Option<Bytes>) {
        self.active.bytes += ENTRY_BYTES + row.as_ref().map_or(0, Bytes::len);
        self.active.audit.insert((chain.cloned(), sequence), row);
    }

    fn token(&self, id: &[u8; 10]) -> Option<Arc<Token>> {
        self.tokens.get(id).cloned()
    }

    fn count_tokens(&self, tenant: Option<&Tenant>) -> (usize, usize) {
        let own = self.tokens.values().filter(|token| token.tenant.as_ref() == tenant).count();
        (own, self.tokens.len())
    }

    fn put_token(&mut self, token: Token) {
        self.active.bytes += 2 * ENTRY_BYTES;
        let token = Arc::new(token);
        self.active.tokens.insert(token.id, Some(Arc::clone(&token)));
        self.tokens.insert(token.id, token);
    }

    fn remove_token(&mut self, id: &[u8; 10]) {
        self.active.bytes += ENTRY_BYTES;
        self.active.tokens.insert(*id, None);
        self.tokens.remove(id);
    }

    fn key_table(&self) -> &KeyTable {
        &self.keys
    }

    fn put_key(&mut self, row: KeyRow) {
        let (key, value) = row.stored();
        self.active.bytes += 2 * ENTRY_BYTES;
        self.active.keys.insert(key.encode(), value);
        self.keys.put(row);
    }

    fn note(&mut self, event: Event) {
        if self.is_heard {
            self.events.push((self.globals.position, event));
        }
    }
}
