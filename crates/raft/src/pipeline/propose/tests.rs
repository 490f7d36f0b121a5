//! Tests of the contract between the callers' and the proposer's ends of the queue.

use futures_util::FutureExt;
use semel_core::id::Tenant;
use semel_records::data::{Blob, TenantOpened, Wrapped};

use super::{
    fair::Size,
    queue::{InFlight, Queued},
    *,
};

const LONG: Duration = Duration::from_secs(60);

fn queue(commands: usize) -> (Queue, Receiver) {
    queue::queue(Bounds { queued: Size { commands, ..Bounds::NODE.queued }, ..Bounds::NODE })
}

fn command(tenant: &str, bytes: usize) -> Arc<Logged> {
    let index_key = Wrapped { wrapping_id: 0, bytes: Blob(vec![7; bytes].into()) };
    Arc::new(Logged::from(Command::TenantOpened(&TenantOpened { tenant: Tenant::parse(tenant).unwrap(), index_key })))
}

fn push(queue: &Queue, tenant: &str) -> Ticket {
    queue.push_one(command(tenant, 1)).unwrap()
}

/// Takes the next batch, which stays in flight until it is dropped.
fn take(receiver: &Receiver) -> (Vec<Queued>, InFlight) {
    let batch = receiver.take(Route::Log);
    (batch.commands, batch.in_flight)
}

/// The ticket's error code, if it has already been refused.
fn refused(ticket: Ticket) -> Option<Code> {
    tokio::task::unconstrained(ticket.answer(LONG)).now_or_never()?.err().map(|refusal| refusal.code)
}

#[tokio::test]
async fn a_flood_leaves_queue_capacity_for_another_tenant_while_the_proposer_is_idle() {
    let (queue, _receiver) = queue(8);
    let alone: Vec<_> = (0..100).map(|_| refused(push(&queue, "loud"))).collect();
    assert_eq!((&alone[..4], &alone[4..]), (&[None; 4][..], &[Some(Code::RateLimited); 96][..]));
    let batch = queue.push(vec![command("loud", 1); 100]).unwrap();
    assert!(batch.into_iter().all(|ticket| refused(ticket) == Some(Code::RateLimited)));
    assert_eq!((refused(push(&queue, "quiet")), queue.waiting().0), (None, 5));
}

#[test]
fn one_oversized_command_rejects_its_whole_call() {
    let (queue, receiver) = queue(8);
    let refusal = queue.push(vec![command("acme", 1), command("acme", limits::COMMAND_BYTES_MAX)]).err().unwrap();
    assert!(refusal.code == Code::RequestTooLarge && receiver.is_empty());
}

#[tokio::test]
async fn the_proposer_is_woken_for_the_first_command_and_for_a_batch_that_is_worth_it() {
    let (queue, receiver) = queue(100);
    let wakes = |tenant| {
        let _ticket = push(&queue, tenant);
        receiver.pushed().now_or_never().is_some()
    };
    assert_eq!(["acme"; 4].map(wakes), [true; 4], "nothing is in flight");
    let _in_flight = take(&receiver);
    assert_eq!(["acme", "acme", "acme", "acme"].map(wakes), [true, false, false, true]);
    let _in_flight = take(&receiver);
    assert_eq!(["acme", "acme"].map(wakes), [true, false]);
    assert!(!receiver.is_ready(Route::Log));
    assert!(queue.tick(LONG).now_or_never().is_none() && receiver.pushed().now_or_never().is_some());
    assert!(receiver.is_ready(Route::Log));
    assert!(wakes("another"));
}

#[tokio::test]
async fn closing_keeps_queued_commands_and_dropping_the_receiver_fails_them() {
    let (queue, receiver) = queue(8);
    let ticket = push(&queue, "acme");
    receiver.close();
    assert_eq!(queue.push_one(command("acme", 1)).err().unwrap().code, Code::Unavailable);
    assert_eq!(queue.tick(LONG).now_or_never().unwrap().unwrap_err().code, Code::Unavailable);
    assert_eq!(queue.waiting().0, 1);
    drop(receiver);
    assert_eq!(refused(ticket), Some(Code::ResultUnknown));
}

#[tokio::test]
async fn queued_ticks_are_bounded_until_the_next_entry_takes_them() {
    let (queue, receiver) = queue(8);
    let refused = || queue.tick(LONG).now_or_never().map(|told| told.unwrap_err().code);
    assert!((0..limits::PROPOSE_TICKS_MAX).all(|_| refused().is_none()));
    assert_eq!((refused(), queue.waiting().0), (Some(Code::Unavailable), limits::PROPOSE_TICKS_MAX));
    drop(take(&receiver));
    assert_eq!(refused(), None);
}

#[tokio::test]
async fn errors_say_truthfully_whether_the_command_may_take_effect() {
    let (queue, receiver) = queue(8);
    let short = Duration::from_millis(1);
    assert_eq!(push(&queue, "acme").answer(short).await.unwrap_err().code, Code::Unavailable);
    assert!(take(&receiver).0.is_empty(), "a withdrawn command is not proposed");

    let (ticket, (in_flight, _)) = (push(&queue, "acme"), take(&receiver));
    assert_eq!(in_flight.len(), 1);
    assert_eq!(ticket.answer(short).await.unwrap_err().code, Code::ResultUnknown);

    let ticket = push(&queue, "acme");
    drop(take(&receiver));
    assert_eq!(refused(ticket), Some(Code::ResultUnknown));
}

#[test]
fn joined_commands_are_the_encoding_of_the_entry() {
    for count in [0_usize, 1, 3, 300] {
        let commands: Vec<_> = (0..count).map(|n| command(&format!("tenant-{n}"), n)).collect();
        let encoded: Vec<Bytes> = commands.iter().map(|c| codec::encode(&**c).slice(1..)).collect();
        let proposal = proposal(commands, &encoded, Time(1_700_000_000_000));
        assert_eq!(proposal.bytes, codec::encode(&proposal.take_entry()), "{count} commands");
    }
}

#[tokio::test]
async fn a_shared_message_does_not_wait_for_the_backlog_of_one_of_its_tenants() {
    let (queue, receiver) = queue(100);
    let _backlog = queue.push(vec![command("loud", limits::ENTRY_BYTES_MAX); 50]).unwrap();
    let forward =
        |tenants: [&str; 2]| queue.push_forwarded(tenants.map(|name| queue::encoded(command(name, 1))).into());
    let alone = forward(["loud", "loud"]).unwrap();
    assert!(alone.into_iter().all(|ticket| refused(ticket) == Some(Code::RateLimited)));
    let _shared = forward(["loud", "quiet"]).unwrap();
    let (entry, _) = take(&receiver);
    assert_eq!(entry.iter().map(|queued| queued.bytes.len() < 100).collect::<Vec<_>>(), [true, true]);
}
