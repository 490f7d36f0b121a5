//! A real node behind the released `Calls` trait.

use futures_util::StreamExt;
use semel_testkit::{TestNode, calls::id};

use crate::{
    auth::Caller,
    proto::v1,
    service::{
        Calls,
        answer::{Found, ItemAnswer},
        request::*,
    },
};

#[tokio::test]
async fn released_requests_take_a_record_from_its_claim_to_its_replay() {
    let (node, caller) = (TestNode::start().await, &Caller::open());
    let calls = &**node.calls();
    let claim = v1::ClaimRequest { record: Some(id("k")), request: Some("1".into()), ..Default::default() };
    let claim = Box::new(ClaimRequest::try_from(claim).unwrap());
    let record = claim.record.clone();
    let Found::New(new) = calls.claim(caller, claim.clone()).await.unwrap().found else { panic!("the key is free") };

    let suspend =
        OwnerRequest { record: record.clone(), fence: new.fence, action: OwnerAction::Suspend { reason: None } };
    let get = GetRequest { record: record.clone(), with_outcome: false };
    let items = vec![Ok(Command::Owner(Box::new(suspend))), Ok(Command::Get(get))];
    let batch = calls.batch(caller, BatchRequest { items }).await.unwrap();
    let [Ok(ItemAnswer::Owner(..)), Ok(ItemAnswer::Get(open))] = &batch.items[..] else { panic!("{batch:?}") };

    let listed = calls.list(caller, v1::ListRequest::default().try_into().unwrap()).await.unwrap();
    let watch = WatchRequest { tenant: None, operation: None, from_index: None };
    let watched = calls.watch(caller, watch).await.unwrap().next().await.unwrap().unwrap();
    assert_eq!([listed.records[0].version, watched.indeterminate[0].version], [open.version; 2]);

    let (headers, body) = (Headers::default(), Payload("paid".into()));
    let verdict = Verdict::Completed(Outcome { status: 201, headers, content_type: None, body, valid_until: None });
    let evidence = Statement::parse("evidence", "in the ledger".to_owned()).unwrap();
    let resolve = ResolveRequest { record, version: open.version, verdict, actor: None, evidence, request_id: None };
    calls.resolve(caller, resolve).await.unwrap();
    let replay = v1::ClaimAnswer::from(calls.claim(caller, claim).await.unwrap());
    assert_eq!(replay.outcome.unwrap().body.unwrap(), "paid");
}
