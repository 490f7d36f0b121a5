//! Tokens of a sealed cluster, where no two sealings of one scope are alike.

use semel_api::auth::TokenText;
use semel_storage::encryption::key_file::{KeySource, generate};

use super::tokens::{Guarded, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn making_a_token_can_be_repeated_and_its_end_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("seal.keys");
    generate(&keys, None).unwrap();
    let guarded = Guarded::with(|config| config.seal = Some(KeySource::File(keys))).await;
    let token = TokenText::draw().reveal();
    let create = async |operation: &str| {
        let body =
            format!(r#"{{"tenant":"acme","operations":["{operation}"],"permissions":["claim"],"token":"{token}"}}"#);
        guarded.create(&guarded.first, &body).await
    };
    let (status, made) = create("charge").await;
    assert_eq!([status, create("charge").await.0, create("refund").await.0], [200, 200, 409]);
    let id = text(&made, "token_id");
    guarded.post("/v1/token/revoke", &guarded.first, &format!(r#"{{"token_id":"{id}","reason":"lost"}}"#)).await;
    let audit = guarded.post("/v1/audit", &guarded.first, r#"{"tenant":"acme"}"#).await.1.to_text();
    assert!(audit.contains(&format!("token {id}: lost")), "{audit}");
    guarded.node.stop().await;
}
