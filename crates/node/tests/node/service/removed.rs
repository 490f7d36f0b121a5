//! Lists and watches behind more that was removed than one step goes over.

use futures_util::{StreamExt, future::join_all};
use semel_api::service::request::{ResolveRequest, Verdict, WatchRequest};
use semel_records::data::StateWord;

use super::*;

/// Leaves a record indeterminate, and answers what would settle it.
async fn suspended(running: &Running, key: String) -> ResolveRequest {
    let (caller, mut claim) = (Caller::open(), request(0));
    claim.record.key = Key::parse(&key).unwrap();
    let record = claim.record.clone();
    let Found::New(new) = running.service.claim(&caller, claim).await.unwrap().found else { panic!("it is new") };
    let suspend = OwnerRequest { record: record.clone(), ..*owner(new.fence, OwnerAction::Suspend { reason: None }) };
    let version = running.service.owner(&caller, suspend.into()).await.unwrap().version.unwrap();
    let (headers, body) = (Headers::default(), Payload(Default::default()));
    let verdict = Verdict::Completed(Outcome { status: 200, headers, content_type: None, body, valid_until: None });
    ResolveRequest {
        record,
        version,
        verdict,
        actor: None,
        evidence: evidence().unwrap(),
        request_id: None,
        resolver: Default::default(),
        receipt_fence: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_stands_behind_many_that_were_resolved_is_listed_and_watched() {
    let (running, caller) = (Running::start().await, Caller::open());
    let numbers: Vec<_> = (0..limits::SCAN_TOMBSTONES_MAX + 50).collect();
    let mut settled = Vec::new();
    for some in numbers.chunks(200) {
        settled.extend(join_all(some.iter().map(|number| suspended(&running, format!("k-{number}")))).await);
    }
    let later = running.log.now().plus_ms(1);
    running.log.tick_to(later).await.unwrap();
    suspended(&running, "left".to_owned()).await;
    // From here on nothing is flushed: this engine would forget at once what is removed.
    let records = running.log.consensus.records();
    records.flush().unwrap();
    records.follow(Arc::new(|| 0));
    for some in settled.chunks(200) {
        let answers = join_all(some.iter().map(|resolve| running.service.resolve(&caller, resolve.clone()))).await;
        assert!(answers.iter().all(Result::is_ok));
    }
    let is_left =
        |found: &[semel_api::service::answer::Record]| found.iter().map(|one| one.id.key.as_str()).eq(["left"]);

    let listed = ListRequest { state: Some(StateWord::Indeterminate), ..list_of_all(100, None) };
    let page = running.service.list(&caller, listed).await.unwrap();
    assert!(is_left(&page.records) && page.cursor.is_none());

    assert!(records.oldest_indeterminate(&caller.tenant(None).unwrap()) >= Some(later));

    let watched = WatchRequest { tenant: None, operation: None, from_index: None };
    let mut changes = running.service.watch(&caller, watched).await.unwrap();
    let (first, second) = (changes.next().await.unwrap().unwrap(), changes.next().await.unwrap().unwrap());
    assert!(first.reset && first.more && first.indeterminate.is_empty());
    assert!(!second.reset && !second.more && is_left(&second.indeterminate));
}
