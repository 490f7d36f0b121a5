//! `POST /v1/calls`: independent calls that share one request. They run concurrently, and each gets the status and body
//! that its own route would give. One call a line, so that a malformed call fails alone.

use std::sync::Arc;

use axum::body::Body;
use futures_util::{FutureExt, future::join_all};
use http::{HeaderName, HeaderValue, Response, header};
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_proto::v1;
use semel_runtime::{memory_budget::Account, traces};

use super::{
    problem, read,
    write::{self, ToJson},
};
use crate::{
    admission::delay,
    auth::{Caller, Method},
    service::{Calls, answer::Found, request::*},
};

pub(super) const PATH: &str = "/v1/calls";
/// Tells clients that the route exists, and [`CALLS_MAX`].
pub(super) const SUPPORT: (HeaderName, HeaderValue) =
    (HeaderName::from_static("semel-calls"), HeaderValue::from_static("64"));
const CALLS_MAX: usize = 64;
/// A larger call or outcome would delay the others, and needs the memory limits of its own route.
const CALL_BYTES_MAX: usize = limits::PARSED_FREELY_BYTES_MAX;
const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/vnd.semel.calls");

/// `None`: nothing was granted or changed, and the client sends the call on its own route.
type Answer = Result<Option<Vec<u8>>, Refusal>;

pub(super) async fn answer(
    service: &impl Calls,
    caller: &Caller,
    body: &[u8],
    account: &Arc<Account>,
) -> Result<Response<Body>, Refusal> {
    let lines = lines(body)?;
    let _memory = account.keep(lines.len() * limits::REQUEST_KEPT_BYTES + body.len());
    let answers = join_all(lines.into_iter().map(async |line| {
        let call = Call::parse(line)?;
        let (parent, method) = (traces::named(call.traceparent), call.method.as_str());
        match traces::part_of(parent, method, call.run(service, caller).boxed()).await {
            Err(refusal) if delay::goes_alone(&refusal) => Ok(None),
            answer => answer,
        }
    }));
    let answers = delay::refusing(answers).await;
    let mut text = Vec::with_capacity(answers.len() * limits::JSON_BYTES_USUAL);
    for answer in answers {
        match answer {
            Ok(Some(json)) => {
                text.extend(b"200 ");
                text.extend(json);
            }
            Ok(None) => text.extend(b"alone"),
            Err(refusal) => text.extend(format!("{} {}", refusal.code.http(), problem::document(&refusal)).as_bytes()),
        }
        text.push(b'\n');
    }
    Ok(Response::builder().header(header::CONTENT_TYPE, CONTENT_TYPE).body(text.into()).expect("the header is valid"))
}

/// How many of the calls are claims.
pub(super) fn claims(body: &[u8]) -> usize {
    lines(body).unwrap_or_default().iter().filter(|line| line.starts_with(b"claim ")).count()
}

fn lines(body: &[u8]) -> Result<Vec<&[u8]>, Refusal> {
    let lines: Vec<_> = body.split_inclusive(|byte| *byte == b'\n').take(CALLS_MAX + 1).collect();
    if lines.is_empty() || lines.len() > CALLS_MAX {
        return Err(Refusal::invalid(format!("send 1 to {CALLS_MAX} calls, one on each line")));
    }
    Ok(lines)
}

struct Call<'a> {
    method: Method,
    traceparent: Option<&'a str>,
    body: &'a [u8],
}

impl<'a> Call<'a> {
    fn parse(line: &'a [u8]) -> Result<Self, Refusal> {
        let mut parts = line.trim_ascii_end().splitn(3, |byte| *byte == b' ');
        let (Some(name), Some(traceparent), Some(body)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(Refusal::invalid("write a call as `METHOD TRACEPARENT JSON`, with `-` for no traceparent"));
        };
        let method = match name {
            b"claim" => Method::Claim,
            b"begin" => Method::Begin,
            b"renew" => Method::Renew,
            b"checkpoint" => Method::Checkpoint,
            b"complete" => Method::Complete,
            b"release" => Method::Release,
            b"suspend" => Method::Suspend,
            b"get" => Method::Get,
            _ => {
                let detail = "the method must be claim, begin, renew, checkpoint, complete, release, suspend or get";
                return Err(Refusal::invalid(detail));
            }
        };
        Ok(Self { method, traceparent: str::from_utf8(traceparent).ok().filter(|text| *text != "-"), body })
    }

    async fn run(self, service: &impl Calls, caller: &Caller) -> Answer {
        caller.permit(self.method)?;
        if self.body.len() > CALL_BYTES_MAX {
            return Ok(None);
        }
        let request: OwnerRequest = match self.method {
            Method::Claim => {
                let mut request = Box::new(read::claim(self.body)?);
                request.set_traceparent(self.traceparent);
                return claim(service, caller, request).await;
            }
            Method::Get => {
                // Boxed to keep the future of every other call small.
                let record = Box::pin(service.get(caller, read::request::<v1::GetRequest, _>(self.body)?)).await?;
                return Ok(if_small(&v1::Record::from(record)));
            }
            Method::Begin => read::request::<v1::BeginRequest, _>(self.body)?,
            Method::Renew => read::request::<v1::RenewRequest, _>(self.body)?,
            Method::Checkpoint => read::request::<v1::CheckpointRequest, _>(self.body)?,
            Method::Complete => read::request::<v1::CompleteRequest, _>(self.body)?,
            Method::Release => read::request::<v1::ReleaseRequest, _>(self.body)?,
            _ => read::suspend(self.body)?,
        };
        Ok(Some(v1::OwnerAnswer::from(service.owner(caller, Box::new(request)).await?).to_bytes()))
    }
}

/// A claim never waits here, because the other calls would wait with it.
async fn claim(service: &impl Calls, caller: &Caller, mut request: Box<ClaimRequest>) -> Answer {
    let would_wait = std::mem::take(&mut request.wait_ms) > 0;
    match service.claim_in_line(caller, request).await {
        Ok(answer) if would_wait && matches!(answer.found, Found::InProgress { .. }) => Ok(None),
        Ok(answer) => Ok(if_small(&v1::ClaimAnswer::from(answer))),
        Err(refusal) if would_wait && refusal.code == Code::Unavailable && refusal.index.is_none() => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

fn if_small(answer: &impl write::Answer) -> Option<Vec<u8>> {
    (answer.outcome_bytes() <= CALL_BYTES_MAX).then(|| answer.to_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_header_names_the_limit() {
        assert_eq!(SUPPORT.1, CALLS_MAX.to_string());
    }

    proptest! {
        #[test]
        fn a_call_is_read_whatever_surrounds_it(mut noise in any::<Vec<u8>>(), body in r"\{[^\n]*\}", end in "\r?\n") {
            noise.retain(|byte| *byte != b'\n');
            let text = [&noise[..], format!("\nrenew - {body}{end}").as_bytes(), &noise].concat();
            let calls: Vec<_> = lines(&text).unwrap().into_iter().map(Call::parse).collect();
            let call = calls[1].as_ref().unwrap();
            prop_assert_eq!((call.method, call.traceparent, call.body), (Method::Renew, None, body.as_bytes()));
        }
    }
}
