//! What a batch asks of the log.

use semel_api::service::{
    answer::ItemAnswer,
    request::{BatchRequest, Command as Item},
};

use super::*;

fn get() -> Item {
    Item::Get(GetRequest { record: name(), with_outcome: false })
}

fn claim() -> Item {
    Item::Claim(request(0))
}

fn release(fence: Fence) -> Item {
    Item::Owner(owner(fence, OwnerAction::Release { evidence: evidence() }))
}

impl Running {
    /// A word for each answer.
    async fn batch(&self, items: impl IntoIterator<Item = Item>) -> Vec<&'static str> {
        self.spent();
        let request = BatchRequest { items: items.into_iter().map(Ok).collect() };
        let word = |answer: Result<_, Refusal>| match answer {
            Ok(ItemAnswer::Claim(ClaimAnswer { found: Found::New(_), .. })) => "new",
            Ok(ItemAnswer::Claim(_)) => "taken",
            Ok(ItemAnswer::Owner(..)) => "changed",
            Ok(ItemAnswer::Get(_)) => "found",
            Err(refusal) => refusal.code.as_str(),
        };
        self.service.batch(&Caller::open(), request).await.unwrap().items.into_iter().map(word).collect()
    }
}

#[tokio::test]
async fn without_a_quorum_a_batch_waits_once_and_a_slow_one_goes_on() {
    let running = Running::start().await;
    let fence = running.own().await;
    *running.log.delay.lock() = Some(Duration::from_millis(limits::BATCH_UNDECIDED_MS));
    *running.log.barrier.lock() = Some(Code::Unavailable);
    // It asks for the time, while the release before it is not proposed yet.
    let timed = Item::Claim(Box::new(ClaimRequest { ttl_ms: Some(60_000), ..*request(0) }));
    assert_eq!(running.batch([release(fence), timed, get(), claim(), get()]).await, ["unavailable"; 5]);
    assert_eq!(running.spent(), (1, 0));

    *running.log.barrier.lock() = None;
    assert_eq!(running.batch([get(), release(fence), claim()]).await, ["found", "changed", "new"]);
}

#[tokio::test]
async fn items_that_change_nothing_share_a_barrier_and_take_no_entry() {
    let running = Running::start().await;
    running.own().await;
    let items = (0..100).flat_map(|_| [claim(), get()]);
    assert_eq!(running.batch(items).await, ["taken", "found"].repeat(100));
    assert_eq!(running.spent(), (1, 0));

    *running.log.barrier.lock() = Some(Code::Unavailable);
    assert_eq!(running.batch([claim(), get(), claim()]).await, ["unavailable"; 3], "one that failed covers nothing");
}

#[tokio::test]
async fn an_item_sees_those_before_it_whatever_the_state_said_before_them() {
    let running = Running::start().await;
    let fence = running.own().await;
    let items = [claim(), release(fence), claim(), claim(), get(), claim()];
    assert_eq!(running.batch(items).await, ["taken", "changed", "new", "taken", "found", "taken"]);
    assert_eq!(running.spent(), (2, 1), "a barrier before the proposal, and one behind it");
}
