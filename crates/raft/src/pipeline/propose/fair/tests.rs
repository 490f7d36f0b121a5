//! Tests of the scheduling order. They use only counts, and no clocks.

use std::{cell::RefCell, rc::Rc};

use super::{Route::*, *};

const BOUNDS: Bounds = Bounds {
    queued: Size { commands: 1000, bytes: 100_000 },
    batch: Size { commands: 20, bytes: 2000 },
    turn_bytes: 100,
    enough_bytes: 1000,
    light_bytes: 50,
    tenant_messages: 6,
};

/// A command: its tenant, and its sequence number within that tenant.
type Item = (Tenant, usize);

fn tenant(name: &str) -> Tenant {
    Tenant::parse(name).expect("a tenant")
}

fn key(name: &str) -> Key {
    Key { tenant: Some(tenant(name)), shared: false }
}

/// Releases a batch when it is dropped.
struct InFlight(Rc<RefCell<FairQueue<Item>>>, Usage);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.borrow_mut().release(&self.1);
    }
}

struct Lines {
    fair: Rc<RefCell<FairQueue<Item>>>,
    joined: HashMap<Tenant, usize>,
}

impl Lines {
    fn new() -> Self {
        Self { fair: Rc::new(FairQueue::new(BOUNDS).into()), joined: HashMap::new() }
    }

    /// Queues `count` commands of `bytes` each, and returns how many were accepted.
    fn join(&mut self, name: &str, count: usize, bytes: usize) -> usize {
        let mut let_in = 0;
        for _ in 0..count {
            let next = self.joined.entry(tenant(name)).or_default();
            let joined = self.fair.borrow_mut().push(key(name), bytes, (tenant(name), *next));
            if joined.is_ok() {
                *next += 1;
                let_in += 1;
            }
        }
        let_in
    }

    fn take(&mut self, route: Route) -> (Vec<Item>, InFlight) {
        let mut taken = Vec::new();
        let usage = self.fair.borrow_mut().take(route, |item| {
            taken.push(item);
            true
        });
        (taken, InFlight(Rc::clone(&self.fair), usage))
    }
}

fn of(name: &str, taken: &[Item]) -> Vec<usize> {
    taken.iter().filter(|item| item.0 == tenant(name)).map(|item| item.1).collect()
}

#[test]
fn one_tenant_alone_is_a_plain_queue() {
    let mut lines = Lines::new();
    assert_eq!(lines.join("a", 50, 10), 50);
    let mut seen = Vec::new();
    for whole in [20, 20, 10, 0] {
        let (taken, _) = lines.take(Log);
        assert_eq!(taken.len(), whole, "batches are as full as they can be");
        seen.extend(of("a", &taken));
    }
    assert_eq!(seen, (0..50).collect::<Vec<_>>());
    assert_eq!(lines.fair.borrow().queued(), Size::default());
}

#[test]
fn a_command_queued_behind_a_flood_is_in_the_next_batch() {
    let mut lines = Lines::new();
    lines.join("flood", 400, 50);
    let flying: Vec<_> = (0..2).map(|_| lines.take(Log)).collect();
    lines.join("quiet", 1, 50);
    let (taken, _shares) = lines.take(Log);
    assert_eq!(of("quiet", &taken), [0]);
    drop(flying);
}

#[test]
fn turns_are_shared_out_by_bytes_and_not_by_commands() {
    let mut lines = Lines::new();
    lines.fair.borrow_mut().bounds.batch = Size { commands: 1000, bytes: 600 };
    lines.join("small", 400, 10);
    lines.join("large", 200, 90);
    let (mut small, mut large) = (0, 0);
    for _ in 0..10 {
        let (taken, _) = lines.take(Log);
        small += of("small", &taken).len() * 10;
        large += of("large", &taken).len() * 90;
    }
    assert!(small.abs_diff(large) <= 2 * BOUNDS.turn_bytes, "{small} and {large} bytes");
}

#[test]
fn order_within_a_tenant_is_kept_whatever_the_others_do() {
    let mut lines = Lines::new();
    let (mut seen, mut counts) = (HashMap::<Tenant, Vec<usize>>::new(), [0; 3]);
    for round in 0..60 {
        for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
            counts[at] += lines.join(name, (round * (at + 3)) % 7, 5 + 31 * at);
        }
        for (tenant, number) in lines.take(Log).0 {
            seen.entry(tenant).or_default().push(number);
        }
    }
    while !lines.fair.borrow().waiting.is_empty() {
        for (tenant, number) in lines.take(Log).0 {
            seen.entry(tenant).or_default().push(number);
        }
    }
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(seen[&tenant(name)], (0..counts[at]).collect::<Vec<_>>(), "{name}");
    }
}

#[test]
fn a_tenant_has_at_most_half_the_window_while_another_waits() {
    let mut lines = Lines::new();
    lines.join("flood", 400, 10);
    // A tenant that is alone may use the whole window.
    let mut flying: Vec<InFlight> = (0..2).map(|_| lines.take(Log).1).collect();
    assert_eq!(lines.fair.borrow().tenants[&key("flood")].in_flight.commands, 40);
    // It has half the window, so the other tenant is served alone.
    lines.join("quiet", 3, 10);
    let (taken, shares) = lines.take(Log);
    assert_eq!((of("quiet", &taken), of("flood", &taken)), (vec![0, 1, 2], vec![]));
    flying.push(shares);
    // No other tenant is waiting, so it continues.
    let (taken, shares) = lines.take(Log);
    assert_eq!(of("flood", &taken).len(), 20);
    drop(shares);
    // Released batches don't count.
    flying.clear();
    lines.join("quiet", 1, 10);
    let (taken, _shares) = lines.take(Log);
    assert!(of("quiet", &taken).len() == 1 && of("flood", &taken).len() == 19, "{taken:?}");
}

#[test]
fn half_the_window_is_also_measured_in_bytes() {
    let mut lines = Lines::new();
    lines.join("flood", 40, 1000);
    let _flying: Vec<_> = (0..2).map(|_| lines.take(Log)).collect();
    lines.join("quiet", 1, 1000);
    assert_eq!(lines.take(Log).0, [(tenant("quiet"), 0)]);
}

#[test]
fn tenants_that_all_exceed_half_the_window_still_make_progress() {
    let mut lines = Lines::new();
    let joined = lines.join("a", 8, 5000) + lines.join("b", 6, 5000);
    assert_eq!(joined, 14);
    // Each command is more than half of what may be in flight, and far more than a turn.
    let mut flying = Vec::new();
    for _ in 0..joined {
        let (taken, shares) = lines.take(Log);
        assert_eq!(taken.len(), 1);
        flying.push(shares);
    }
    assert!(lines.fair.borrow().waiting.is_empty());
}

#[test]
fn a_queue_leaves_capacity_for_later_tenants() {
    let mut lines = Lines::new();
    assert_eq!(lines.join("a", 2000, 1), BOUNDS.queued.commands / 2);
    assert!(lines.join("b", 2000, 1).abs_diff(BOUNDS.queued.commands / 4) <= 1);
    for name in ["c", "d", "e", "f"] {
        assert!(lines.join(name, 5, 1) >= 2, "{name}");
    }
    // The same limit applies to bytes.
    let mut lines = Lines::new();
    assert_eq!(lines.join("a", 200, 1000), 50);
    assert_eq!(lines.join("b", 200, 1000), 25);
    // An empty queue accepts one command, however large.
    let mut lines = Lines::new();
    assert_eq!(lines.join("a", 2, 1_000_000), 1);
    assert_eq!(lines.join("b", 1, 1), 0, "and then it is full");
}

#[test]
fn a_heavy_tenant_is_forwarded_alone_and_leaves_messages_to_others() {
    let mut lines = Lines::new();
    lines.join("flood", 400, 10);
    lines.join("quiet", 1, 10);
    let mut flying = Vec::new();
    let mut whose = Vec::new();
    for _ in 0..3 {
        let (taken, shares) = lines.take(Forward);
        let names: std::collections::BTreeSet<_> = taken.iter().map(|item| item.0.clone()).collect();
        assert_eq!(names.len(), 1, "{taken:?}");
        whose.extend(names);
        flying.push(shares);
    }
    assert_eq!(whose, [tenant("flood"), tenant("quiet"), tenant("flood")]);
    flying.push(lines.take(Forward).1);
    lines.join("quiet", 1, 10);
    let (taken, _shares) = lines.take(Forward);
    assert_eq!(of("quiet", &taken), [1], "the flood has half of its allowed messages");
}

#[test]
fn withdrawn_commands_are_not_charged_to_their_tenant() {
    let mut lines = Lines::new();
    lines.join("a", 10, 50);
    let usage = lines.fair.borrow_mut().take(Log, |_| false);
    assert!(usage.turns.is_empty() && lines.fair.borrow().tenants.is_empty());
}

#[test]
fn idle_queues_are_dropped_and_the_round_robin_keeps_its_order() {
    let mut lines = Lines::new();
    for number in 0..4 {
        lines.join(&format!("gone-{number}"), 1, 10);
    }
    lines.take(Log);
    for number in 0..1000 {
        lines.join(&format!("here-{number}"), 1, 1);
    }
    assert!(!lines.fair.borrow().tenants.contains_key(&key("gone-0")));
    let mut seen = Vec::new();
    while !lines.fair.borrow().waiting.is_empty() {
        seen.extend(lines.take(Log).0.into_iter().map(|item| item.0.as_str().to_owned()));
    }
    let first: Vec<_> = seen.iter().take(3).map(String::as_str).collect();
    assert_eq!(first, ["here-0", "here-1", "here-2"], "tenants are served in order of arrival");
}

#[test]
fn a_small_batch_waits_only_for_its_own_tenants_commands_in_flight() {
    // With ten commands of `busy` in flight, queue this tenant's commands, by number and size.
    for (name, count, bytes, is_worth) in
        [("busy", 9, 10, false), ("busy", 10, 10, true), ("busy", 1, BOUNDS.enough_bytes, true), ("quiet", 1, 10, true)]
    {
        let mut lines = Lines::new();
        lines.join("busy", 10, 10);
        let (_, in_flight) = lines.take(Log);
        lines.join(name, count, bytes);
        assert_eq!(lines.fair.borrow().is_worth_a_batch(Log), is_worth, "{count} of {name}, {bytes} bytes each");
        drop(in_flight);
        assert!(lines.fair.borrow().is_worth_a_batch(Log));
    }
}

#[test]
fn a_large_entry_behind_a_small_one_keeps_all_its_slots() {
    let mut lines = Lines::new();
    let window = |lines: &Lines| (lines.fair.borrow().has_slot(Log), lines.fair.borrow().is_idle(Log));
    let small = lines.take(Log);
    assert_eq!(window(&lines), (true, false));
    lines.join("a", 1, limits::PROPOSALS_IN_FLIGHT_MAX * BOUNDS.batch.bytes);
    let large = lines.take(Log);
    drop(small);
    assert_eq!(window(&lines), (false, false), "the small one's slot would let a second large one in");
    drop(large);
    assert_eq!(window(&lines), (true, true));
}

#[test]
fn light_tenants_share_a_message_without_heavy_ones_or_the_rest_of_a_call() {
    let mut lines = Lines::new();
    lines.join("split", BOUNDS.batch.commands + 1, 10);
    lines.take(Forward);
    for (name, count) in [("a", 2), ("heavy", 6), ("b", 1)] {
        lines.join(name, count, 10);
    }
    assert_eq!(lines.take(Forward).0, [(tenant("a"), 0), (tenant("a"), 1), (tenant("b"), 0)]);
    assert_eq!([lines.take(Forward).0.len(), lines.take(Forward).0.len()], [6, 1]);
}

#[test]
fn tenants_that_arrive_one_by_one_need_few_messages_and_the_first_ones_do_not_wait() {
    let (mut lines, mut in_flight) = (Lines::new(), Vec::new());
    lines.fair.borrow_mut().bounds.batch.commands = 1000;
    for number in 0..256 {
        lines.join(&format!("t{number}"), 1, 1);
        if lines.fair.borrow().is_worth_a_batch(Forward) {
            in_flight.push(lines.take(Forward));
        }
    }
    let sizes: Vec<_> = in_flight.iter().map(|(taken, _)| taken.len()).collect();
    assert!(sizes[..4] == [1; 4] && sizes.len() <= 18 && sizes.iter().sum::<usize>() > 192, "{sizes:?}");
}

proptest::proptest! {
    #[test]
    fn any_schedule_keeps_order_makes_progress_and_leaves_nothing_behind(
        steps in proptest::collection::vec((0..8_u8, 0..5_usize, 1..30_usize, 0..13_u32), 0..80),
    ) {
        let (mut lines, mut in_flight, mut seen) = (Lines::new(), Vec::new(), Vec::new());
        for (action, name, count, size) in steps {
            match action {
                0..3 => drop(lines.join(&format!("t{name}"), count, 1 << size)),
                3 if !in_flight.is_empty() => drop(in_flight.remove(count % in_flight.len())),
                _ => {
                    let route = if action == 4 { Log } else { Forward };
                    let is_worth = lines.fair.borrow().is_worth_a_batch(route);
                    let (taken, batch) = lines.take(route);
                    assert!(taken.len() <= BOUNDS.batch.commands && taken.len() >= usize::from(is_worth));
                    seen.extend(taken);
                    in_flight.push(batch);
                }
            }
            assert!(lines.fair.borrow().tenants.values().all(|queue| queue.messages <= BOUNDS.tenant_messages));
        }
        while !lines.fair.borrow().waiting.is_empty() {
            seen.extend(lines.take(Log).0);
        }
        for (tenant, count) in &lines.joined {
            assert!(of(tenant.as_str(), &seen).into_iter().eq(0..*count));
        }
        drop(in_flight);
        let fair = lines.fair.borrow();
        assert!(fair.tenants.is_empty() && fair.is_idle(Log) && fair.is_idle(Forward));
    }
}
