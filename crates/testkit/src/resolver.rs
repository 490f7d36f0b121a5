//! A scripted HTTP resolver.

use std::sync::{Arc, Mutex};

use axum::{Router, routing::post};
use http::{HeaderMap, StatusCode};
use semel_client::{
    Client,
    resolver::{HttpResolver, Options, Settler},
};
use serde_json::Value;
use tokio::net::TcpListener;

pub const COMPLETED: &str =
    r#"{"verdict":"completed","evidence":"in the ledger","outcome":{"status":201,"body_text":"paid"}}"#;
pub const NO_EFFECT: &str = r#"{"verdict":"no_effect","evidence":"not in the ledger"}"#;

/// An HTTP resolver, which ends with the test's runtime.
pub struct Endpoint {
    pub url: String,
    pub questions: Arc<Mutex<Vec<(HeaderMap, Value)>>>,
}

impl Endpoint {
    /// `answer` receives the key, and how often it was asked about before.
    pub async fn start<F>(answer: impl Fn(String, usize) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = (u16, String)> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint =
            Self { url: format!("http://{}/resolve", listener.local_addr().unwrap()), questions: Arc::default() };
        let questions = endpoint.questions.clone();
        let handler = move |headers: HeaderMap, body: String| {
            let question: Value = serde_json::from_str(&body).unwrap();
            let mut questions = questions.lock().unwrap();
            let before = questions.iter().filter(|(_, earlier)| earlier["record"] == question["record"]).count();
            let answer = answer(question["record"]["key"].as_str().unwrap().to_owned(), before);
            questions.push((headers, question));
            async move {
                let (status, body) = answer.await;
                (StatusCode::from_u16(status).unwrap(), body)
            }
        };
        tokio::spawn(axum::serve(listener, Router::new().route("/resolve", post(handler))).into_future());
        endpoint
    }

    pub fn asked(&self) -> usize {
        self.questions.lock().unwrap().len()
    }

    pub fn settler(&self, client: &Client) -> Settler {
        Settler::new(client, Arc::new(HttpResolver::new(&self.url, None, None).unwrap()), Options::default())
    }
}
