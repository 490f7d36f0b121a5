//! The calls of the gRPC API, each as its own method or as an item of a session.
//!
//! Messages are forwarded as they came. Only the fields that name a call and its answer are decoded.

use std::{collections::HashMap, sync::Arc};

use anyhow::{Result, ensure};
use axum::body::{Body, to_bytes};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http::{Response, request::Parts};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::{Message, encoding};
use semel_proto::{
    frames::{Answers, Commands},
    v1,
};

use super::{Answer, Details, MESSAGE_BYTES_MAX, Pending, Record, Shared, is_noted};
use crate::call::{Check, DECLINED};

/// A message starts with a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
/// The commands of an `Item`, by their tags from 1.
const ITEMS: [&str; 11] =
    ["claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get", "suspend", "claim", "claim"];

/// Decodes a session's message into its items, each with a message of its own.
type Split<T> = fn(&[u8]) -> Option<Vec<(Bytes, T)>>;

/// Any request about one record.
#[derive(Message)]
struct AboutRecord {
    #[prost(message, optional, tag = "1")]
    record: Option<v1::RecordId>,
}

pub(super) async fn relay(shared: Arc<Shared>, head: Parts, body: Body) -> Result<Response<Body>> {
    let name = match head.uri.path().strip_prefix("/semel.v1.Records/") {
        Some("Session") => return session(shared, head, body).await,
        None
        | Some(
            "List" | "WatchIndeterminate" | "OpenKeys" | "KeyStatus" | "Cancel" | "Find" | "Due" | "Wake" | "Result"
            | "Describe",
        ) => {
            return shared.forward(&head, reqwest::Body::wrap_stream(body.into_data_stream())).await;
        }
        Some("ClaimAtLevel") => "claim".to_owned(),
        Some(method) => method.trim_end_matches("WithOptions").trim_end_matches("InFlight").to_ascii_lowercase(),
    };
    let request = to_bytes(body, MESSAGE_BYTES_MAX).await?;
    // A compressed call is still a point of failure, although its record stays unknown.
    let record = payload(&request).map_or_else(|| Some(Record::new("", "", "", "")), record_in);
    let record = record.filter(|_| name != "batch");
    if !is_noted(&name, record.as_ref()) {
        return shared.forward(&head, request.into()).await;
    }
    let pending = shared.before(&name, record, details_in(&name, payload(&request).unwrap_or_default())).await?;
    let (head, body) = shared.forward(&head, request.into()).await?.into_parts();
    // Passed on as it is: a refusal has its status in the headers, and no frames.
    if head.headers.contains_key("grpc-status") {
        shared.after(pending, word("refused")).await?;
        return Ok(Response::from_parts(head, Body::empty()));
    }
    let mut frames: Vec<_> = messages(body).try_collect().await?;
    let message = frames.first().and_then(Frame::data_ref).and_then(|message| payload(message));
    let claim = message.filter(|_| name == "claim").and_then(|message| v1::ClaimAnswer::decode(message).ok());
    if let Some(claim) = claim.as_ref().filter(|claim| claim.takes_reads() || claim.takes_reached()) {
        frames[0] = Frame::data(framed(&v1::ClaimAnswer { takes_reads: None, takes_reached: None, ..claim.clone() }));
    }
    let answer = claim.clone().map_or_else(|| word("ok"), claim_answer);
    if let Some((ms, claim)) = shared.after(pending, answer).await?.zip(claim) {
        frames[0] = Frame::data(framed(&with_early_check(claim, ms)));
    }
    Ok(Response::from_parts(head, Body::new(StreamBody::new(stream::iter(frames).map(anyhow::Ok)))))
}

/// Passes each item on as a message of its own, so that a failure can come between any two.
async fn session(shared: Arc<Shared>, head: Parts, body: Body) -> Result<Response<Body>> {
    let state = Arc::new((Arc::clone(&shared), Mutex::new(HashMap::<u64, Pending>::new())));
    let split_commands = |message: &[u8]| {
        let items = Commands::decode(message).ok()?.items.into_iter();
        Some(items.map(|item| (framed(&Commands { items: vec![item.clone()] }), item)).collect())
    };
    let commands = items(body, split_commands).and_then({
        let state = Arc::clone(&state);
        move |(frame, command)| {
            let state = Arc::clone(&state);
            async move {
                if let Some(command) = command {
                    let (name, record, details) = command_in(&command.item);
                    let pending = state.0.before(name, record, details).await?;
                    state.1.lock().insert(command.id, pending);
                }
                Ok(frame.into_data().unwrap_or_default())
            }
        }
    });
    let (head, body) = shared.forward(&head, reqwest::Body::wrap_stream(commands)).await?.into_parts();
    if head.headers.contains_key("grpc-status") {
        return Ok(Response::from_parts(head, Body::empty()));
    }
    let split_answers = |message: &[u8]| {
        let items = Answers::decode(message).ok()?.items.into_iter().map(|mut item| {
            item.answer = without_reads(&item.answer).unwrap_or(item.answer);
            item
        });
        Some(items.map(|item| (framed(&Answers { items: vec![item.clone()] }), item)).collect())
    };
    let answers = items(body, split_answers).and_then(move |(frame, answer)| {
        let state = Arc::clone(&state);
        async move {
            let Some(mut answer) = answer else { return Ok(frame) };
            let pending = state.1.lock().remove(&answer.id).unwrap_or_default();
            let Some(ms) = state.0.after(pending, answer_in(&answer.answer)).await? else { return Ok(frame) };
            let mut item = v1::ItemAnswer::decode(&answer.answer[..])?;
            if let Some(v1::item_answer::Answer::Claim(claim)) = &mut item.answer {
                *claim = with_early_check(claim.clone(), ms);
            }
            answer.answer = item.encode_to_vec().into();
            Ok(Frame::data(framed(&Answers { items: vec![answer] })))
        }
    });
    Ok(Response::from_parts(head, Body::new(StreamBody::new(answers))))
}

/// The frames of a session, each with its one item. Trailers, and messages without readable items, have none.
fn items<T: Send>(body: Body, split: Split<T>) -> impl Stream<Item = Result<(Frame<Bytes>, Option<T>)>> + Send {
    let split = move |frame: Frame<Bytes>| {
        let items = frame.data_ref().and_then(|message| split(payload(message)?)).filter(|items| !items.is_empty());
        let frames: Vec<_> = match items {
            Some(items) => items.into_iter().map(|(message, item)| Ok((Frame::data(message), Some(item)))).collect(),
            None => vec![Ok((frame, None))],
        };
        stream::iter(frames)
    };
    messages(body).map_ok(split).try_flatten()
}

/// The frames of a body, cut so that each has one whole message.
fn messages(body: Body) -> impl Stream<Item = Result<Frame<Bytes>>> + Send {
    stream::try_unfold((BodyStream::new(body), BytesMut::new()), |(mut body, mut buffer)| async move {
        loop {
            if let [_, a, b, c, d, ..] = buffer[..] {
                let length = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
                ensure!(length <= MESSAGE_BYTES_MAX, "the message is too large");
                if buffer.len() >= length {
                    return Ok(Some((Frame::data(buffer.split_to(length).freeze()), (body, buffer))));
                }
            }
            match body.frame().await.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => buffer.extend_from_slice(&data),
                Some(Err(trailers)) => return Ok(Some((trailers, (body, buffer)))),
                None => return Ok(None),
            }
        }
    })
}

/// A message without its prefix, unless it is compressed.
fn payload(message: &[u8]) -> Option<&[u8]> {
    message.get(PREFIX_BYTES..).filter(|_| message[0] == 0)
}

fn framed(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).expect("it came in one message");
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat().into()
}

fn record_of(id: v1::RecordId) -> Record {
    Record::new(id.tenant(), id.principal(), &id.operation, &id.key)
}

fn record_in(request: &[u8]) -> Option<Record> {
    AboutRecord::decode(request).ok()?.record.map(record_of)
}

fn details_in(name: &str, request: &[u8]) -> Details {
    let mut details = Details::default();
    let is_refusal = |outcome: &Option<v1::Outcome>| outcome.iter().any(|own| own.headers.contains_key(DECLINED));
    match name {
        "claim" => {
            let claim = v1::ClaimRequest::decode(request).unwrap_or_default();
            details.is_optional = claim.step_of.as_ref().is_some_and(|step| step.optional());
            (details.is_durable, details.settles_after_ms) = (claim.durable(), claim.settles_after_ms.map(u64::from));
            details.carries_refusal = claim.after.as_ref().is_some_and(|step| is_refusal(&step.outcome));
            details.step_of = claim.step_of.and_then(|step| step.record).map(record_of);
            details.after = claim.after.and_then(|step| step.record).map(record_of);
        }
        "complete" => {
            let complete = v1::CompleteRequest::decode(request).unwrap_or_default();
            details.is_refusal = is_refusal(&complete.outcome);
            details.carries_refusal = complete.after.as_ref().is_some_and(|step| is_refusal(&step.outcome));
            details.after = complete.after.and_then(|step| step.record).map(record_of);
        }
        "release" => {
            let release = v1::ReleaseRequest::decode(request).unwrap_or_default();
            [details.later_ms, details.retry_after_ms] =
                [release.later_ms, release.retry_after_ms].map(|ms| ms.map(u64::from));
            details.reason = release.evidence;
        }
        "suspend" => {
            let suspend = v1::SuspendRequest::decode(request).unwrap_or_default();
            [details.later_ms, details.retry_after_ms] =
                [suspend.later_ms, suspend.retry_after_ms].map(|ms| ms.map(u64::from));
            (details.reason, details.data) = (suspend.reason, suspend.data);
        }
        _ => {}
    }
    details
}

fn command_in(mut item: &[u8]) -> (&'static str, Option<Record>, Details) {
    let tag = encoding::decode_key(&mut item).map_or(0, |(tag, _)| tag as usize);
    let request = if encoding::decode_varint(&mut item).is_ok() { item } else { &[] };
    let name = ITEMS.get(tag.wrapping_sub(1)).unwrap_or(&"call");
    (name, record_in(request), details_in(name, request))
}

/// Makes the SDK claim its `retry` steps and its finished ones, so that the test can tell what happens in them.
fn without_reads(item: &[u8]) -> Option<Bytes> {
    let mut item = v1::ItemAnswer::decode(item).ok()?;
    let Some(v1::item_answer::Answer::Claim(claim)) = &mut item.answer else { return None };
    claim.takes_reads.take().or(claim.takes_reached.take()).map(|_| item.encode_to_vec().into())
}

/// Tells a check that its "not found" doesn't count for so long, and that nothing may be sent.
fn with_early_check(claim: v1::ClaimAnswer, settles_in_ms: u64) -> v1::ClaimAnswer {
    v1::ClaimAnswer { check: Some(v1::Check { settles_in_ms, may_send: false }), ..claim }
}

fn answer_in(item: &[u8]) -> Answer {
    match v1::ItemAnswer::decode(item).ok().and_then(|item| item.answer) {
        Some(v1::item_answer::Answer::Claim(claim)) => claim_answer(claim),
        Some(v1::item_answer::Answer::Refused(refused)) => word(&refused.code),
        _ => word("ok"),
    }
}

fn claim_answer(claim: v1::ClaimAnswer) -> Answer {
    let plain = |name: &str, prefix| name.trim_start_matches(prefix).to_ascii_lowercase();
    Answer {
        word: plain(claim.answer().as_str_name(), "ANSWER_"),
        on_failure: claim.on_failure.map(|_| plain(claim.on_failure().as_str_name(), "ON_FAILURE_")),
        has_steps: claim.steps(),
        is_durable: claim.durable(),
        is_nested: claim.nested(),
        divergence: (claim.held() == "diverged").then(|| claim.reason().to_owned()),
        lease_ms: claim.lease_ms.map(u64::from),
        is_waiting: claim.waiting.is_some(),
        check: claim.check.map(|check| Check { settles_in_ms: check.settles_in_ms, is_held_back: false }),
    }
}

fn word(word: &str) -> Answer {
    Answer { word: word.to_owned(), ..Answer::default() }
}
