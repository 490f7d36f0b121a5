//! Decodes request bodies into protobuf messages, and checks only types, names and spellings. The mapping is derived in
//! [`semel_proto::json`]. All other validation is shared with gRPC, in [`rpc::request`](crate::rpc::request).

use semel_core::{
    json::{Fields, Json},
    refusal::Refusal,
};
use semel_proto::{
    json::{self, field::Decimal},
    v1::{self, item::Command},
};
use serde::{Deserialize, de::DeserializeOwned};

use super::{envelope::Envelope, syntax};
use crate::{
    admission::work::in_steps,
    rpc::request::{POLICY_FIELDS, Suspend, check_batch_size, no_command, page_size, tenant},
    service::request::{AuditRequest, ClaimRequest, OwnerRequest, SetPolicyRequest},
};

/// The request in a body that carries the message `M`.
///
/// # Errors
/// `invalid_argument`: what is wrong, and where. The same holds for the other functions here.
pub(super) fn request<M: DeserializeOwned, R: TryFrom<M, Error = Refusal>>(body: &[u8]) -> Result<R, Refusal> {
    json::read::<M>(parse(&Envelope::split(body)?)?)?.try_into()
}

fn parse(envelope: &Envelope<'_>) -> Result<Json, Refusal> {
    Json::parse_envelope(&envelope.text)
        .map_err(|e| Refusal::invalid(format!("the body is not valid JSON: {}", syntax::describe(envelope.body, &e))))
}

/// A claim, whose `request` stays text if the body is large.
pub(super) fn claim(body: &[u8]) -> Result<ClaimRequest, Refusal> {
    let envelope = Envelope::split(body)?;
    let mut claim: v1::ClaimRequest = json::read(parse(&envelope)?)?;
    envelope.restore(None, &mut claim.request);
    claim.try_into()
}

pub(super) fn suspend(body: &[u8]) -> Result<OwnerRequest, Refusal> {
    suspend_of(parse(&Envelope::split(body)?)?)?.try_into()
}

/// JSON has the member `in_flight` where gRPC has a second method.
fn suspend_of(mut body: Json) -> Result<Suspend, json::Error> {
    const IN_FLIGHT: &str = "in_flight";
    let mut in_flight = false;
    if let Json::Object(members) = &mut body
        && let Some((_, value)) = members.extract_if(.., |(name, _)| name == IN_FLIGHT).next()
        && value != Json::Null
    {
        in_flight = json::read(value).map_err(|error| error.at(IN_FLIGHT))?;
    }
    Ok(Suspend { message: json::read_beside(body, &[IN_FLIGHT])?, in_flight })
}

/// In a policy, null is not the same as absent: it removes the override.
pub(super) fn set_policy(body: &[u8]) -> Result<SetPolicyRequest, Refusal> {
    let body = parse(&Envelope::split(body)?)?;
    let is_null = |name: &&&str| body.member("policy").and_then(|policy| policy.member(name)) == Some(&Json::Null);
    let nulls: Vec<_> = POLICY_FIELDS.iter().filter(is_null).map(|name| (*name).to_owned()).collect();
    let mut message: v1::SetPolicyRequest = json::read(body)?;
    message.remove.extend(nulls);
    message.try_into()
}

/// The body of `/v1/audit`, which has no protobuf message.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Audit {
    tenant: Option<String>,
    #[serde(with = "Decimal")]
    from_seq: Option<u64>,
    page_size: Option<u32>,
}

impl TryFrom<Audit> for AuditRequest {
    type Error = Refusal;

    fn try_from(m: Audit) -> Result<Self, Refusal> {
        Ok(Self { tenant: tenant(m.tenant)?, from_seq: m.from_seq.unwrap_or(1), page_size: page_size(m.page_size) })
    }
}

type ReadCommand = fn(Json) -> Result<Command, json::Error>;

/// How the body of each kind of item is read.
const KINDS: &[(&str, ReadCommand)] = &[
    ("claim", |body| json::read::<v1::ClaimRequest>(body).map(Command::from)),
    ("begin", |body| json::read(body).map(Command::Begin)),
    ("renew", |body| json::read(body).map(Command::Renew)),
    ("checkpoint", |body| json::read(body).map(Command::Checkpoint)),
    ("complete", |body| json::read(body).map(Command::Complete)),
    ("release", |body| json::read(body).map(Command::Release)),
    ("suspend", |body| {
        let Suspend { message, in_flight } = suspend_of(body)?;
        Ok(if in_flight { Command::SuspendInFlight(message) } else { Command::Suspend(message) })
    }),
    ("get", |body| json::read(body).map(Command::Get)),
];

/// The items of a batch. An item that isn't exactly one known kind fails the batch, and one whose body doesn't fit its
/// kind is refused alone.
pub(super) async fn batch(body: &[u8]) -> Result<Vec<Result<v1::Item, Refusal>>, Refusal> {
    let envelope = Envelope::split(body)?;
    let mut fields = Fields::new(parse(&envelope)?)?;
    let items = fields.opt_objects("items")?.unwrap_or_default();
    fields.finish()?;
    check_batch_size(items.len())?;
    in_steps(items.into_iter().enumerate().map(|(index, fields)| item(index, fields, &envelope))).await
}

fn item(index: usize, mut fields: Fields, envelope: &Envelope<'_>) -> Result<Result<v1::Item, Refusal>, Refusal> {
    let mut found = None;
    for (name, read) in KINDS {
        match fields.opt_value(name) {
            None | Some(Json::Null) => {}
            Some(_) if found.is_some() => return Err(no_command()),
            Some(body) => found = Some((*name, *read, body)),
        }
    }
    fields.finish()?;
    let (name, read, body) = found.ok_or_else(no_command)?;
    let mut command = read(body).map_err(|error| error.at(&format!("items[{index}].{name}")));
    if let Ok(Command::Claim(claim) | Command::ClaimWithOptions(claim)) = &mut command {
        envelope.restore(Some(index), &mut claim.request);
    }
    Ok(command.map(|command| v1::Item { command: Some(command) }).map_err(Into::into))
}

#[cfg(test)]
mod tests;
