//! Fair queuing: one queue per tenant, served by deficit round robin, and a window that limits what is in flight.
//!
//! The *window* is a fixed number of slots. A batch holds one or more of them from when it is sent until it is
//! answered. A *turn* is what one tenant adds to a batch before the round robin moves on.
//!
//! # Invariants
//!
//! - Q1. Each tenant's queue is first in, first out. There is no order between queues.
//! - Q2. No queue grows beyond the capacity that is still free: one tenant gets half, two get a third each. So there is
//!   always room for another tenant.
//! - Q3. While another tenant waits, a tenant has at most half of the window, plus one turn.
//! - Q4. An entry takes at least one command, however large.
//! - Q5. The leader answers a forwarded message only when all its commands are done. So only *light* tenants, which
//!   have little queued, share a message, and the leader never queues a shared message's commands behind a tenant's
//!   backlog.

use std::collections::{HashMap, VecDeque};

use semel_core::{id::Tenant, limits};

/// A shared message is sent early once one in this many active tenants is waiting for it.
const SHARED_TENANTS_RATIO: usize = 4;

/// A number of commands and their encoded size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub commands: usize,
    pub bytes: usize,
}

impl Size {
    fn one(bytes: usize) -> Self {
        Self { commands: 1, bytes }
    }

    fn plus(self, other: Self) -> Self {
        Self { commands: self.commands + other.commands, bytes: self.bytes + other.bytes }
    }

    fn minus(self, other: Self) -> Self {
        Self { commands: self.commands - other.commands, bytes: self.bytes - other.bytes }
    }

    /// Whether `more` can be added without exceeding `max`. An empty batch or queue accepts anything (Q4).
    fn has_room(self, more: Self, max: Self) -> bool {
        let sum = self.plus(more);
        self.commands == 0 || (sum.commands <= max.commands && sum.bytes <= max.bytes)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// All queues together.
    pub queued: Size,
    /// One log entry or forwarded message.
    pub batch: Size,
    /// The round robin's quantum.
    pub turn_bytes: usize,
    /// With this many bytes queued, a batch is sent however much is in flight.
    pub enough_bytes: usize,
    /// A tenant with at most this many bytes queued and in flight is light (Q5).
    pub light_bytes: usize,
    /// The maximum number of unanswered messages that carry one tenant's commands.
    pub tenant_messages: usize,
}

impl Bounds {
    pub(super) const NODE: Self = Self {
        queued: Size { commands: limits::PROPOSE_QUEUE_MAX, bytes: limits::PROPOSE_QUEUE_BYTES_MAX },
        batch: Size { commands: limits::ENTRY_COMMANDS_MAX, bytes: limits::ENTRY_BYTES_MAX },
        turn_bytes: limits::PROPOSE_TURN_BYTES,
        enough_bytes: limits::ENTRY_BYTES_ENOUGH,
        light_bytes: limits::FORWARD_PLACE_BYTES,
        tenant_messages: limits::FORWARDS_OF_TENANT_MAX,
    };
}

/// Where a batch goes. Each route has its own window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Into this node's log, as an entry.
    Log,
    /// To the leader, as a message.
    Forward,
}

/// Identifies a queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub tenant: Option<Tenant>,
    /// Commands that reach the leader in a shared message use a second queue of their tenant (Q5).
    pub shared: bool,
}

/// What a batch has in flight until it is passed to [`FairQueue::release`].
pub(super) struct Usage {
    route: Route,
    total: Size,
    turns: Vec<(Key, Size)>,
}

struct TenantQueue<T> {
    items: VecDeque<(usize, T)>,
    queued: Size,
    in_flight: Size,
    messages: usize,
    /// The bytes that the tenant may still send in its turn of the round robin.
    credit: usize,
    /// Whether the tenant's last turn left commands queued. They may be the rest of a call, whose next message must
    /// wait for the previous one (P3). Such a tenant isn't light, because that wait would delay the others in a shared
    /// message.
    is_split: bool,
}

impl<T> TenantQueue<T> {
    fn new(credit: usize) -> Self {
        let (items, queued, in_flight) = Default::default();
        Self { items, queued, in_flight, messages: 0, credit, is_split: false }
    }

    /// Whether the tenant has queued at least as many commands as it has in flight. As in Nagle's algorithm (RFC 896),
    /// a few commands wait for more, because each batch has a high fixed cost. A tenant with nothing in flight never
    /// waits.
    fn is_worth_a_batch(&self) -> bool {
        self.queued.commands >= self.in_flight.commands
    }

    fn has_half_the_window(&self, bounds: &Bounds) -> bool {
        let batches = limits::PROPOSALS_IN_FLIGHT_MAX / 2;
        self.in_flight.commands >= batches * bounds.batch.commands
            || self.in_flight.bytes >= batches * bounds.batch.bytes
            || self.messages >= bounds.tenant_messages / 2
    }

    fn may_forward(&self, bounds: &Bounds) -> bool {
        self.messages < bounds.tenant_messages
    }

    fn is_light(&self, bounds: &Bounds) -> bool {
        !self.is_split && self.queued.bytes + self.in_flight.bytes <= bounds.light_bytes
    }
}

/// The queues of all tenants.
pub(super) struct FairQueue<T> {
    bounds: Bounds,
    /// Tenants with commands queued or in flight.
    tenants: HashMap<Key, TenantQueue<T>>,
    /// Tenants with commands queued, in round-robin order.
    waiting: VecDeque<Key>,
    queued: Size,
    /// Window slots in use, by route.
    slots: [usize; 2],
}

impl<T> FairQueue<T> {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self { bounds, tenants: HashMap::new(), waiting: VecDeque::new(), queued: Size::default(), slots: [0; 2] }
    }

    pub(super) fn queued(&self) -> Size {
        self.queued
    }

    /// Whether nothing is in flight on this route.
    pub(super) fn is_idle(&self, route: Route) -> bool {
        self.slots[route as usize] == 0
    }

    pub(super) fn has_slot(&self, route: Route) -> bool {
        let max = if route == Route::Log { limits::PROPOSALS_IN_FLIGHT_MAX } else { limits::FORWARDS_IN_FLIGHT_MAX };
        self.slots[route as usize] < max
    }

    /// Whether a batch should follow those in flight now, rather than grow.
    pub(super) fn is_worth_a_batch(&self, route: Route) -> bool {
        let enough_bytes = self.queued.bytes >= self.bounds.enough_bytes;
        let enough_tenants = self.waiting.len() * SHARED_TENANTS_RATIO >= self.tenants.len();
        self.waiting.iter().map(|key| &self.tenants[key]).any(|queue| match route {
            Route::Forward if !queue.may_forward(&self.bounds) => false,
            Route::Forward if queue.is_light(&self.bounds) && !enough_tenants => enough_bytes,
            _ => enough_bytes || queue.is_worth_a_batch(),
        })
    }

    /// Queues a command and returns whether to wake the proposer. Gives the command back if its queue is full (Q2).
    pub(super) fn push(&mut self, key: Key, bytes: usize, item: T) -> Result<bool, T> {
        let own = self.tenants.get(&key).map(|queue| queue.queued).unwrap_or_default();
        let size = Size::one(bytes);
        if !self.queued.has_room(own.plus(size), self.bounds.queued) {
            return Err(item);
        }
        if own.commands == 0 {
            self.waiting.push_back(key.clone());
        }
        let queue = self.tenants.entry(key).or_insert_with(|| TenantQueue::new(self.bounds.turn_bytes));
        queue.items.push_back((bytes, item));
        (queue.queued, self.queued) = (own.plus(size), self.queued.plus(size));
        Ok(self.queued.commands == 1 || self.queued.bytes >= self.bounds.enough_bytes || queue.is_worth_a_batch())
    }

    /// Passes the commands of the next batch to `accept`, which returns false for those that were withdrawn.
    pub(super) fn take(&mut self, route: Route, mut accept: impl FnMut(T) -> bool) -> Usage {
        let mut usage = Usage { route, total: Size::default(), turns: Vec::new() };
        match route {
            Route::Log => self.fill_entry(&mut usage, &mut accept),
            Route::Forward => self.fill_message(&mut usage, &mut accept),
        }
        self.slots[route as usize] += self.slots_of(&usage);
        usage
    }

    /// Records that a batch is no longer in flight.
    pub(super) fn release(&mut self, usage: &Usage) {
        self.slots[usage.route as usize] -= self.slots_of(usage);
        for (key, size) in &usage.turns {
            let queue = self.tenants.get_mut(key).expect("a tenant stays while it has commands in flight");
            queue.in_flight = queue.in_flight.minus(*size);
            queue.messages -= usize::from(usage.route == Route::Forward);
            if queue.in_flight.commands == 0 && queue.items.is_empty() {
                self.tenants.remove(key);
            }
        }
    }

    /// The window slots that a batch takes. An oversized log entry takes several, even more than are free, because the
    /// next entry must wait for all its bytes. Messages travel concurrently, so an oversized one takes no more than a
    /// full one.
    fn slots_of(&self, usage: &Usage) -> usize {
        let (bytes, batch) = (usage.total.bytes.max(1), self.bounds.batch.bytes);
        match usage.route {
            Route::Log => bytes.div_ceil(batch),
            Route::Forward => bytes.min(batch).div_ceil(limits::FORWARD_PLACE_BYTES),
        }
    }

    fn fill_entry(&mut self, usage: &mut Usage, accept: &mut impl FnMut(T) -> bool) {
        let contended = self.waiting.len() > 1;
        while !self.waiting.is_empty() {
            // Even if every tenant already has half the window, the first one still starts an entry (Q4).
            let is_due = !contended || self.skip_to(|queue, bounds| !queue.has_half_the_window(bounds));
            if (!is_due && usage.total.commands > 0) || !self.serve(contended, usage, accept) {
                return;
            }
        }
    }

    /// Takes one turn of a heavy tenant, or the whole queues of the light tenants (Q5).
    fn fill_message(&mut self, usage: &mut Usage, accept: &mut impl FnMut(T) -> bool) {
        while usage.total.commands == 0
            && (self.skip_to(|queue, bounds| !queue.has_half_the_window(bounds))
                || self.skip_to(TenantQueue::may_forward))
        {
            if !self.tenants[&self.waiting[0]].is_light(&self.bounds) {
                self.serve(self.waiting.len() > 1, usage, accept);
                continue;
            }
            for _ in 0..self.waiting.len() {
                let (queue, bounds) = (&self.tenants[&self.waiting[0]], &self.bounds);
                let fits = usage.total.has_room(queue.queued, bounds.batch);
                if !(fits && queue.is_light(bounds) && queue.may_forward(bounds) && self.serve(false, usage, accept)) {
                    self.waiting.rotate_left(1);
                }
            }
        }
    }

    /// Advances the round robin to the next tenant that matches, if there is one.
    fn skip_to(&mut self, matches: impl Fn(&TenantQueue<T>, &Bounds) -> bool) -> bool {
        let found = self.waiting.iter().position(|key| matches(&self.tenants[key], &self.bounds));
        self.waiting.rotate_left(found.unwrap_or(0));
        found.is_some()
    }

    /// Gives the first waiting tenant its turn, which is limited by its credit if `contended`. Returns false if the
    /// batch fills up first; the turn then continues in the next batch.
    fn serve(&mut self, contended: bool, usage: &mut Usage, accept: &mut impl FnMut(T) -> bool) -> bool {
        let key = self.waiting.pop_front().expect("a tenant is waiting");
        let queue = self.tenants.get_mut(&key).expect("a waiting tenant has a queue");
        let (before, mut has_room) = (usage.total, true);
        while let Some(&(bytes, _)) = queue.items.front() {
            let size = Size::one(bytes);
            has_room = usage.total.has_room(size, self.bounds.batch);
            if !has_room || (contended && bytes > queue.credit) {
                break;
            }
            (queue.queued, self.queued) = (queue.queued.minus(size), self.queued.minus(size));
            if queue.items.pop_front().is_some_and(|(_, item)| accept(item)) {
                queue.credit = queue.credit.saturating_sub(bytes);
                usage.total = usage.total.plus(size);
            }
        }
        let taken = usage.total.minus(before);
        if taken.commands > 0 {
            queue.in_flight = queue.in_flight.plus(taken);
            queue.messages += usize::from(usage.route == Route::Forward);
            usage.turns.push((key.clone(), taken));
        }
        queue.is_split = !queue.items.is_empty();
        if !has_room {
            self.waiting.push_front(key);
        } else if queue.is_split {
            queue.credit += self.bounds.turn_bytes;
            self.waiting.push_back(key);
        } else if queue.in_flight.commands > 0 {
            queue.credit = self.bounds.turn_bytes;
            queue.items.shrink_to(limits::PROPOSE_LINE_KEPT);
        } else {
            self.tenants.remove(&key);
        }
        has_room
    }
}

#[cfg(test)]
mod tests;
