//! The public test kit, and the events and values of runs under its faults.

use std::{
    fs,
    sync::{Arc, mpsc},
};

use semel_client::{Done, Error, EventKind, OnFailure, Operation, ValueError, Verdict};
use semel_core::refusal::Code;
use semel_testkit::{TestNode, calls::charge};
use tracing_subscriber::{fmt::format::FmtSpan, util::SubscriberInitExt};

async fn run(operation: Operation) -> Result<Done, Error> {
    operation.run(async |_| Verdict::completed(201, "secret")).await
}

#[tokio::test]
async fn each_store_has_its_own_keys_and_faults() {
    let node = TestNode::start().await;
    let other = node.store();
    let _down = other.store_down();
    for store in [node.store(), node.store()] {
        for tenant in ["default", "acme"] {
            assert!(matches!(run(charge(&store.client(), "k").tenant(tenant)).await, Ok(Done::Ran(_))));
            assert!(matches!(run(charge(&store.client(), "k").tenant(tenant)).await, Ok(Done::Replayed(_))));
        }
    }
    assert_eq!(other.client().list(Default::default()).next_page().await.unwrap_err().code(), Some(Code::Unavailable));
}

#[tokio::test]
async fn faults_show_in_events_and_spans() {
    let node = TestNode::start().await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let lines = tracing_subscriber::fmt().with_env_filter("semel_client=debug").with_span_events(FmtSpan::CLOSE);
    let _logging = lines.with_ansi(false).with_writer(Arc::new(log.reopen().unwrap())).set_default();
    let (store, (sender, events)) = (node.store(), mpsc::channel());
    let builder = store.builder().spans(true).on_event(|event| assert_ne!(event.name, "begin", "a hook may panic"));
    let client = builder.on_event(move |event| sender.send(event.clone()).unwrap()).connect_lazy().unwrap();
    let results = || {
        events.try_iter().filter(|event| event.kind != EventKind::Call).map(|event| event.result).collect::<Vec<_>>()
    };

    store.lose_answer_to("claim");
    store.lose_answer();
    for _ in 0..2 {
        run(charge(&client, "secret")).await.unwrap();
    }
    assert_eq!(results(), ["ran", "replayed"]);
    let text = fs::read_to_string(log.path()).unwrap();
    assert!(text.matches("repeating a call").count() >= 2 && !text.contains("secret"), "{text}");
    assert!(
        text.contains(r#"semel.run{semel.operation="charge.create"}:semel.call{otel.name="semel.complete""#),
        "{text}"
    );

    let resent = charge(&client, "resent").on_failure(OnFailure::Resend).resend_for(std::time::Duration::from_hours(1));
    for (operation, retry) in [(charge(&client, "held"), "indeterminate"), (resent, "ran")] {
        store.crash_after_effect();
        assert!(!run(operation.clone()).await.unwrap_err().is_queued());
        run(operation).await.unwrap();
        assert_eq!(results(), ["unrecorded", retry]);
    }

    let mut outage = None;
    let late = charge(&client, "late").run(async |_| {
        outage = Some(store.store_down());
        Verdict::completed(201, "")
    });
    assert!(late.await.unwrap_err().is_queued());
    run(charge(&client, "refused")).await.unwrap_err();
    drop(outage);
    run(charge(&client, "late")).await.unwrap();
    assert_eq!(results(), ["queued", "unrecorded", "unavailable", "recorded", "replayed"]);

    charge(&client, "k").run(async |_| Verdict::no_effect("refused")).await.unwrap_err();
    charge(&client, "k").run(async |_| Verdict::unknown("timed out")).await.unwrap();
    assert_eq!(results(), ["no_effect", "failed"]);
}

#[tokio::test]
async fn values_survive_or_are_refused() {
    let node = TestNode::start().await;
    let client = node.store().client();
    assert_eq!(charge(&client, "k").request_value(&Some(f64::NAN)).unwrap_err().code(), Some(Code::InvalidArgument));
    let large =
        |id: u128| tokio::spawn(charge(&client, "k").request_value(&id).unwrap().run_value(async move |_| Ok(id)));
    for _ in 0..2 {
        assert_eq!(large(u128::MAX).await.unwrap().unwrap(), u128::MAX);
    }
    assert!(matches!(large(u128::MAX - 1).await.unwrap(), Err(ValueError::NoOutcome(_))));
    let nested = || charge(&client, "nested").run_value(async |_| Ok(Some(None::<u8>)));
    assert_eq!(nested().await.unwrap(), Some(None));
    assert!(matches!(nested().await, Err(ValueError::NotStored)));
}

#[tokio::test]
async fn an_unrecorded_effect_is_among_the_causes_and_an_operation_hides_its_request() {
    let node = TestNode::start().await;
    let store = node.store();
    let operation = charge(&store.client(), "secret").label("card", "secret").request_value(&"secret".to_owned());
    let operation = operation.unwrap();
    assert!(!format!("{operation:?}").contains("secret"), "{operation:?}");
    store.crash_after_effect();
    let error = anyhow::Error::from(operation.run_value(async |_| Ok(1)).await.unwrap_err());
    assert!(error.chain().any(|cause| matches!(cause.downcast_ref(), Some(Error::Unrecorded { .. }))), "{error:?}");
}

#[test]
fn the_directory_of_a_test_node_outlives_its_tasks_and_is_then_removed() {
    let test = || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let dir = runtime.block_on(async { TestNode::start().await.dir().to_owned() });
        assert!(dir.exists());
        dir
    };
    assert!(!std::thread::spawn(test).join().unwrap().exists());
}
