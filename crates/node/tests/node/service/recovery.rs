//! A scan for open keys that races with a takeover.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt, future::maybe_done};
use semel_api::{
    auth::Caller,
    service::{
        Calls,
        answer::{Found, New},
        request::{OpenKeysRequest, *},
    },
};
use semel_records::data::OnFailure;

use super::{Running, request};

fn with_receipt() -> Box<ClaimRequest> {
    let mut claim = request(0);
    claim.recovery.on_failure = Some(OnFailure::Receipt);
    claim
}

fn suspend(fence: semel_core::id::Fence) -> Box<OwnerRequest> {
    super::owner(fence, OwnerAction::Suspend { reason: None })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_takeover_at_any_step_of_the_scan_leaves_the_key_open() {
    let running = Running::start().await;
    let (service, caller) = (&*running.service, &Caller::open());
    for steps in 1..8 {
        let mut claim = with_receipt();
        claim.record.key = semel_core::id::Key::parse(&steps.to_string()).unwrap();
        let own = async || match service.claim(caller, claim.clone()).await.unwrap().found {
            Found::New(new) => *new,
            other => panic!("{other:?}"),
        };
        let New { fence, downstream_key, .. } = own().await;
        service
            .owner(caller, Box::new(OwnerRequest { record: claim.record.clone(), ..*suspend(fence) }))
            .await
            .unwrap();
        let mut scan = pin!(maybe_done(service.open_keys(caller, OpenKeysRequest(vec![downstream_key.clone()]))));
        for _ in 0..steps {
            scan.as_mut().now_or_never();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        own().await;
        scan.as_mut().await;
        assert_eq!(scan.take_output().unwrap().unwrap().open, [downstream_key], "after {steps} steps");
    }
}
