//! The calls of the HTTP API, each on its own route or several in `/v1/calls`.

use anyhow::Result;
use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::{Response, header, request::Parts};
use serde_json::{Value, json};

use super::{Answer, Details, MESSAGE_BYTES_MAX, Record, Shared, is_noted};
use crate::call::{Check, DECLINED};

pub(super) async fn relay(shared: &Shared, head: Parts, body: Body) -> Result<Response<Body>> {
    let body = to_bytes(body, MESSAGE_BYTES_MAX).await?;
    let (name, (record, details)) = (head.uri.path().trim_start_matches("/v1/"), request_in(&body));
    if name == "calls" && !body.is_empty() {
        return relay_each_line(shared, &head, &body).await;
    }
    if !is_noted(name, record.as_ref()) {
        return shared.forward(&head, body.into()).await;
    }
    let pending = shared.before(name, record, details).await?;
    let (mut head, mut body) = exchange(shared, &head, body).await?.into_parts();
    if let Some(ms) = shared.after(pending, answer_in(&body)).await? {
        head.headers.remove(header::CONTENT_LENGTH);
        body = with_early_check(&body, ms)?;
    }
    Ok(Response::from_parts(head, body.into()))
}

/// Forwards the calls one by one, so that a failure can come between any two. None of them waits.
async fn relay_each_line(shared: &Shared, head: &Parts, body: &Bytes) -> Result<Response<Body>> {
    let (mut last, mut answers) = (Response::default(), Vec::new());
    for line in body.split_inclusive(|byte| *byte == b'\n') {
        let mut fields = line.splitn(3, |byte| *byte == b' ');
        let name = String::from_utf8_lossy(fields.next().unwrap_or_default());
        let (record, details) = request_in(fields.nth(1).unwrap_or_default());
        let pending = shared.before(&name, record, details).await?;
        last = exchange(shared, head, body.slice_ref(line)).await?;
        if last.status() != 200 {
            return Ok(last.map(Body::from));
        }
        let json = last.body().splitn(2, |byte| *byte == b' ').nth(1);
        let answer = match json {
            Some(json) => answer_in(json),
            None => Answer { word: "send it alone".to_owned(), ..Answer::default() },
        };
        match shared.after(pending, answer).await?.zip(json) {
            Some((ms, json)) => {
                let status = &last.body()[..last.body().len() - json.len()];
                answers.extend([status, &with_early_check(json, ms)?, b"\n"].concat());
            }
            None => answers.extend_from_slice(last.body()),
        }
    }
    last.headers_mut().remove(header::CONTENT_LENGTH);
    Ok(last.map(|_| answers.into()))
}

async fn exchange(shared: &Shared, head: &Parts, body: Bytes) -> Result<Response<Bytes>> {
    let (head, body) = shared.forward(head, body.into()).await?.into_parts();
    Ok(Response::from_parts(head, without_reads(to_bytes(body, MESSAGE_BYTES_MAX).await?)))
}

/// Makes the SDK claim its `retry` steps and its finished ones, so that the test can tell what happens in them. The length stays the same.
fn without_reads(answer: Bytes) -> Bytes {
    let without = |text: &str, name| text.replace(&format!(r#""{name}":true"#), &format!(r#""{name}":null"#));
    let edited = str::from_utf8(&answer).ok().map(|text| without(&without(text, "takes_reads"), "takes_reached"));
    edited.map_or(answer, Bytes::from)
}

/// Tells a check that its "not found" doesn't count for so long, and that nothing may be sent.
fn with_early_check(answer: &[u8], ms: u64) -> Result<Bytes> {
    let mut answer: Value = serde_json::from_slice(answer)?;
    answer["check"] = json!({ "settles_in_ms": ms.to_string(), "may_send": false });
    Ok(answer.to_string().into())
}

fn request_in(request: &[u8]) -> (Option<Record>, Details) {
    let json: Value = serde_json::from_slice(request).unwrap_or_default();
    let details = Details {
        step_of: Record::from_json(&json["step_of"]["record"]),
        is_optional: json["step_of"]["optional"] == true,
        after: Record::from_json(&json["after"]["record"]),
        reason: json["reason"].as_str().or(json["evidence"].as_str()).map(str::to_owned),
        is_durable: json["durable"] == true,
        is_refusal: !json["outcome"]["headers"][DECLINED].is_null(),
        carries_refusal: !json["after"]["outcome"]["headers"][DECLINED].is_null(),
        settles_after_ms: json["settles_after_ms"].as_u64(),
        later_ms: json["later_ms"].as_u64(),
        retry_after_ms: json["retry_after_ms"].as_u64(),
        data: json["data"].as_str().map(str::to_owned),
        ..Details::default()
    };
    (Record::from_json(&json["record"]), details)
}

fn answer_in(response: &[u8]) -> Answer {
    let json: Value = serde_json::from_slice(response).unwrap_or_default();
    Answer {
        word: json["answer"].as_str().or(json["code"].as_str()).unwrap_or("ok").to_owned(),
        on_failure: json["on_failure"].as_str().map(str::to_owned),
        has_steps: json["steps"] == true,
        is_durable: json["durable"] == true,
        is_nested: json["nested"] == true,
        divergence: (json["held"] == "diverged").then(|| json["reason"].as_str().unwrap_or_default().to_owned()),
        lease_ms: json["lease_ms"].as_u64(),
        is_waiting: json["waiting"].is_object(),
        check: json["check"].is_object().then(|| {
            let settles_in_ms = json["check"]["settles_in_ms"].as_str().and_then(|ms| ms.parse().ok());
            Check { settles_in_ms: settles_in_ms.unwrap_or_default(), is_held_back: false }
        }),
    }
}
