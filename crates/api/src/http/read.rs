//! Decodes JSON into protobuf messages, and checks only types, names and spellings. All other validation is shared with
//! gRPC, in [`rpc::request`](crate::rpc::request).

use std::collections::BTreeMap;

use bytes::Bytes;
use semel_core::{
    fingerprint::Fingerprint,
    json::{FieldError, Fields, Json},
    refusal::Refusal,
};
use semel_proto::v1;

use super::{envelope::Envelope, moment, syntax, words::Words};
use crate::{
    admission::work::in_steps,
    rpc::request::{POLICY_FIELDS, Suspend, check_batch_size, no_command, page_size, tenant},
    service::request::AuditRequest,
};

type Read<T> = Result<T, FieldError>;

/// A message that a JSON object carries.
pub(super) trait Message: Sized {
    /// Reads all fields, and refuses what is left over.
    fn read(fields: Fields) -> Read<Self>;

    /// Puts back what the envelope took out of the body.
    fn restore(&mut self, _envelope: &Envelope<'_>) {}
}

/// The message that this body carries.
///
/// # Errors
/// `invalid_argument`: what is wrong, and where.
pub(super) fn message<M: Message>(body: &[u8]) -> Result<M, Refusal> {
    let envelope = Envelope::split(body)?;
    let mut message = M::read(fields(&envelope)?)?;
    message.restore(&envelope);
    Ok(message)
}

fn fields(envelope: &Envelope<'_>) -> Result<Fields, Refusal> {
    let json = Json::parse_envelope(&envelope.text).map_err(|e| {
        Refusal::invalid(format!("the body is not valid JSON: {}", syntax::describe(envelope.body, &e)))
    })?;
    Ok(Fields::new(json)?)
}

fn record(fields: &mut Fields) -> Read<Option<v1::RecordId>> {
    record_in(fields, "record")
}

fn record_in(fields: &mut Fields, name: &'static str) -> Read<Option<v1::RecordId>> {
    let Some(mut own) = fields.opt_object(name)? else { return Ok(None) };
    let id = v1::RecordId {
        tenant: own.opt_string_or_empty("tenant")?,
        principal: own.opt_string_or_empty("principal")?,
        operation: own.opt_string_or_empty("operation")?.unwrap_or_default(),
        key: own.opt_string_or_empty("key")?.unwrap_or_default(),
    };
    own.finish()?;
    Ok(Some(id))
}

fn time(fields: &mut Fields, name: &'static str) -> Read<Option<prost_types::Timestamp>> {
    match fields.opt_string_or_empty(name)? {
        None => Ok(None),
        Some(text) => match moment::parse(&text) {
            Some(time) => Ok(Some(time)),
            None => Err(fields.unfit(name, moment::EXPECTED, "that string")),
        },
    }
}

fn word<W: Words + Into<i32>>(fields: &mut Fields, name: &'static str) -> Read<Option<i32>> {
    Ok(fields.opt_word(name, W::WORDS)?.map(Into::into))
}

fn bytes(fields: &mut Fields, name: &'static str) -> Read<Option<Bytes>> {
    Ok(fields.opt_bytes(name)?.map(Bytes::from))
}

fn strings(fields: &mut Fields, name: &'static str) -> Read<Vec<String>> {
    let items = fields.opt_array(name)?.unwrap_or_default();
    let string = |item: Json| match item {
        Json::String(text) => Ok(text),
        other => Err(fields.unfit(name, "an array of strings", other.kind_name())),
    };
    items.into_iter().map(string).collect()
}

fn fingerprints(fields: &mut Fields) -> Read<Vec<v1::Fingerprint>> {
    let mut read = Vec::new();
    for mut own in fields.opt_objects("fingerprints")?.unwrap_or_default() {
        let scheme = own.u32("scheme")?;
        let hex = own.string("digest")?;
        let digest = match Fingerprint::from_hex(scheme, &hex) {
            Ok(fingerprint) => fingerprint.digest().to_vec().into(),
            Err(_) => return Err(own.unfit("digest", "a string of 64 lower-case hexadecimal digits", "that string")),
        };
        own.finish()?;
        read.push(v1::Fingerprint { scheme, digest });
    }
    Ok(read)
}

fn labels(fields: &mut Fields) -> Read<BTreeMap<String, String>> {
    Ok(fields.opt_strings("labels")?.unwrap_or_default().into_iter().collect())
}

fn boxed<M: Message>(fields: &mut Fields, name: &'static str) -> Read<Option<Box<M>>> {
    fields.opt_object(name)?.map(|own| M::read(own).map(Box::new)).transpose()
}

fn repeated<M: Message>(fields: &mut Fields, name: &'static str) -> Read<Vec<M>> {
    fields.opt_objects(name)?.unwrap_or_default().into_iter().map(M::read).collect()
}

fn outcome(fields: &mut Fields) -> Read<Option<v1::Outcome>> {
    let Some(mut own) = fields.opt_object("outcome")? else { return Ok(None) };
    let outcome = v1::Outcome {
        status: own.opt_i32("status")?,
        headers: own.opt_strings("headers")?.unwrap_or_default().into_iter().collect(),
        content_type: own.opt_string_or_empty("content_type")?,
        body: outcome_body(&mut own)?,
        valid_until: time(&mut own, "valid_until")?,
        not_stored: own.opt_bool("not_stored")?.unwrap_or(false),
    };
    own.finish()?;
    Ok(Some(outcome))
}

/// An outcome's body: base64 in `body`, or UTF-8 text in `body_text`.
fn outcome_body(fields: &mut Fields) -> Read<Option<Bytes>> {
    let expected = "a base64 string (use body_text for plain text)";
    let body = bytes(fields, "body").map_err(|_| fields.unfit("body", expected, "that value"))?;
    match (body, fields.opt_string_or_empty("body_text")?) {
        (Some(_), Some(_)) => Err(fields.unfit("body_text", "omitted when body is set", "a string")),
        (body, text) => Ok(body.or(text.map(Bytes::from))),
    }
}

impl Message for Suspend {
    fn read(mut fields: Fields) -> Read<Self> {
        let in_flight = fields.opt_bool("in_flight")?.unwrap_or(false);
        Ok(Self { message: Message::read(fields)?, in_flight })
    }
}

impl Message for v1::ClaimRequest {
    fn restore(&mut self, envelope: &Envelope<'_>) {
        envelope.restore(None, &mut self.request);
    }

    fn read(mut fields: Fields) -> Read<Self> {
        let message = v1::ClaimRequest {
            record: record(&mut fields)?,
            fingerprints: fingerprints(&mut fields)?,
            // Null too is a request. It goes on as text, so that both doors hash it by one path.
            request: fields.opt_value("request").map(|request| Bytes::from(request.to_text())),
            ignore: strings(&mut fields, "ignore")?,
            attempt_id: fields.opt_string_or_empty("attempt_id")?,
            lease_ms: fields.opt_u32("lease_ms")?,
            wait_ms: fields.opt_u32("wait_ms")?,
            staged: fields.opt_bool("staged")?,
            on_lapse: word::<v1::OnLapse>(&mut fields, "on_lapse")?,
            labels: labels(&mut fields)?,
            first_sent_at: time(&mut fields, "first_sent_at")?,
            replay_s: fields.opt_u32("replay_s")?,
            evidence_s: fields.opt_u32("evidence_s")?,
            ttl_ms: fields.opt_u32("ttl_ms")?,
            on_failure: word::<v1::OnFailure>(&mut fields, "on_failure")?,
            resend_for_s: fields.opt_u32("resend_for_s")?,
            service: fields.opt_string_or_empty("service")?,
            kept_request: fields.opt_string_or_empty("kept_request")?,
            formerly: repeated(&mut fields, "formerly")?,
            within: fields.opt_string_or_empty("within")?,
            never_retake: fields.opt_bool("never_retake")?,
            created_at: time(&mut fields, "created_at")?,
            steps: fields.opt_bool("steps")?,
            step_of: boxed(&mut fields, "step_of")?,
            durable: fields.opt_bool("durable")?,
            resumes: fields.opt_bool("resumes")?,
            after: boxed(&mut fields, "after")?,
            reads: repeated(&mut fields, "reads")?,
            supports: strings(&mut fields, "supports")?,
            context: fields.opt_string_or_empty("context")?,
            keep: fields.opt_bool("keep")?,
            start: fields.opt_bool("start")?,
            settles_after_ms: fields.opt_u32("settles_after_ms")?,
            needs_level: fields.opt_u32("needs_level")?,
        };
        fields.finish()?;
        Ok(message)
    }
}

/// Declares how a message is read: its fields in order, each by what reads it.
macro_rules! messages {
    ($($Message:ident { $($field:ident: $read:expr),* $(,)? })*) => {$(
        impl Message for v1::$Message {
            fn read(mut fields: Fields) -> Read<Self> {
                let f = &mut fields;
                let message = v1::$Message { $($field: { let read: fn(&mut Fields) -> Read<_> = $read; read(f)? }),* };
                fields.finish()?;
                Ok(message)
            }
        }
    )*};
}

messages! {
    StepOf {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        optional: |f| f.opt_bool("optional"),
        labels: labels,
        link: |f| f.opt_object("link")?.map(Message::read).transpose(),
    }
    Link { call: |f| record_in(f, "call"), inside: |f| record_in(f, "inside") }
    StepResult {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        outcome: outcome,
        receipt_fence: |f| f.opt_u64_text("receipt_fence"),
    }
    StepRead { record: record, fingerprints: fingerprints, outcome: outcome }
    BeginRequest { record: record, fence: |f| f.opt_u64_text("fence"), lease_ms: |f| f.opt_u32("lease_ms") }
    RenewRequest { record: record, fence: |f| f.opt_u64_text("fence"), lease_ms: |f| f.opt_u32("lease_ms") }
    CheckpointRequest {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        name: |f| text(f, "name"),
        data: |f| bytes(f, "data"),
    }
    CompleteRequest {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        outcome: outcome,
        claim: |f| boxed(f, "claim"),
        proof: |f| f.opt_string_or_empty("proof"),
        receipt_fence: |f| f.opt_u64_text("receipt_fence"),
        labels: labels,
        after: |f| boxed(f, "after"),
        reads: |f| repeated(f, "reads"),
        checked: |f| f.opt_bool("checked"),
    }
    ReleaseRequest {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        evidence: |f| f.opt_string_or_empty("evidence"),
        fenced: |f| f.opt_bool("fenced"),
        checked: |f| f.opt_bool("checked"),
        later_ms: |f| f.opt_u32("later_ms"),
        retry_after_ms: |f| f.opt_u32("retry_after_ms"),
    }
    SuspendRequest {
        record: record,
        fence: |f| f.opt_u64_text("fence"),
        reason: |f| f.opt_string_or_empty("reason"),
        ended: |f| f.opt_bool("ended"),
        ending: |f| f.opt_string_or_empty("ending"),
        data: |f| f.opt_string_or_empty("data"),
        later_ms: |f| f.opt_u32("later_ms"),
        retry_after_ms: |f| f.opt_u32("retry_after_ms"),
        labels: labels,
    }
    GetRequest { record: record, with_outcome: |f| f.opt_bool("with_outcome") }
    ListRequest {
        tenant: |f| f.opt_string_or_empty("tenant"),
        principal: |f| f.opt_string_or_empty("principal"),
        state: |f| word::<v1::State>(f, "state"),
        operation: |f| f.opt_string_or_empty("operation"),
        older_than_ms: |f| f.opt_u32("older_than_ms"),
        page_size: |f| f.opt_u32("page_size"),
        cursor: |f| f.opt_string_or_empty("cursor"),
        services: |f| strings(f, "services"),
        needs_person: |f| f.opt_bool("needs_person"),
    }
    InvestigateRequest {
        record: record,
        lease_ms: |f| f.opt_u32("lease_ms"),
        actor: |f| f.opt_string_or_empty("actor"),
        version: |f| f.opt_u64_text("version"),
        services: |f| strings(f, "services"),
        resend: |f| f.opt_bool("resend"),
    }
    ResolveRequest {
        record: record,
        version: |f| f.opt_u64_text("version"),
        verdict: |f| Ok(word::<v1::Verdict>(f, "verdict")?.unwrap_or_default()),
        outcome: outcome,
        check_again_at: |f| time(f, "check_again_at"),
        actor: |f| f.opt_string_or_empty("actor"),
        evidence: |f| text(f, "evidence"),
        request_id: |f| f.opt_string_or_empty("request_id"),
        services: |f| strings(f, "services"),
        basis: |f| word::<v1::Basis>(f, "basis"),
        receipt_fence: |f| f.opt_u64_text("receipt_fence"),
    }
    FormerIdentity {
        operation: |f| f.string("operation"),
        principal: |f| f.opt_string_or_empty("principal"),
        key: |f| f.string("key"),
        fingerprints: fingerprints,
        reserve: |f| f.opt_bool("reserve"),
        keep_fingerprints: |f| f.opt_bool("keep_fingerprints"),
        shared: |f| f.opt_bool("shared"),
        optional: |f| f.opt_bool("optional"),
        window_s: |f| f.opt_u32("window_s"),
    }
    OpenKeysRequest { downstream_keys: |f| strings(f, "downstream_keys") }
    StatusRequest {
        record: record,
        formerly: |f| strings(f, "formerly"),
        stored_principal: |f| f.opt_bool("stored_principal"),
    }
    CancelRequest {
        record: record,
        formerly: |f| strings(f, "formerly"),
        reason: |f| f.opt_string_or_empty("reason"),
        stored_principal: |f| f.opt_bool("stored_principal"),
    }
    FindRequest {
        tenant: |f| f.opt_string_or_empty("tenant"),
        text: |f| text(f, "text"),
        principal: |f| f.opt_string_or_empty("principal"),
        cursor: |f| f.opt_string_or_empty("cursor"),
    }
    DueRequest {
        tenant: |f| f.opt_string_or_empty("tenant"),
        operations: |f| strings(f, "operations"),
        service: |f| f.opt_string_or_empty("service"),
        limit: |f| f.opt_u32("limit"),
        before: |f| time(f, "before"),
        supports: |f| strings(f, "supports"),
    }
    SteerRequest {
        record: record,
        reason: |f| text(f, "reason"),
        request_id: |f| f.opt_string_or_empty("request_id"),
        skip_steps: |f| f.opt_bool("skip_steps"),
    }
    WakeRequest {
        record: record,
        formerly: |f| strings(f, "formerly"),
        tenant: |f| f.opt_string_or_empty("tenant"),
        labels: labels,
    }
    ResultRequest { record: record, formerly: |f| strings(f, "formerly"), wait_ms: |f| f.opt_u32("wait_ms") }
    ForgetRequest { record: record, reason: |f| f.opt_string_or_empty("reason") }
    HistoryRequest {
        record: record,
        page_size: |f| f.opt_u32("page_size"),
        cursor: |f| f.opt_string_or_empty("cursor"),
    }
    GetPolicyRequest {
        tenant: |f| f.opt_string_or_empty("tenant"),
        operation: |f| f.opt_string_or_empty("operation"),
    }
    Policy {
        lease_ms_default: |f| f.opt_u32("lease_ms_default"),
        lease_ms_max: |f| f.opt_u32("lease_ms_max"),
        wait_ms_max: |f| f.opt_u32("wait_ms_max"),
        on_lapse: |f| word::<v1::OnLapse>(f, "on_lapse"),
        replay_s: |f| f.opt_u32("replay_s"),
        evidence_s: |f| f.opt_u32("evidence_s"),
        outcome_bytes_max: |f| f.opt_u32("outcome_bytes_max"),
        oversize: |f| word::<v1::Oversize>(f, "oversize"),
        expired_claims: |f| word::<v1::ExpiredClaims>(f, "expired_claims"),
        records_max: |f| f.opt_u64_text("records_max"),
        bytes_max: |f| f.opt_u64_text("bytes_max"),
        indeterminate_max: |f| f.opt_u64_text("indeterminate_max"),
        claims_per_s: |f| f.opt_u32("claims_per_s"),
        key_bytes_min: |f| f.opt_u32("key_bytes_min"),
        replay_s_max: |f| f.opt_u32("replay_s_max"),
        evidence_s_max: |f| f.opt_u32("evidence_s_max"),
        checkpoint_bytes_max: |f| f.opt_u32("checkpoint_bytes_max"),
        effect_ms_max: |f| f.opt_u32("effect_ms_max"),
        low_entropy_keys: |f| word::<v1::LowEntropyKeys>(f, "low_entropy_keys"),
        on_failure: |f| word::<v1::OnFailure>(f, "on_failure"),
        resend_for_s: |f| f.opt_u32("resend_for_s"),
        attempts_max: |f| f.opt_u32("attempts_max"),
        key_time: |f| f.opt_bool("key_time"),
    }
}

fn text(fields: &mut Fields, name: &'static str) -> Read<String> {
    Ok(fields.opt_string_or_empty(name)?.unwrap_or_default())
}

impl Message for v1::CreateTokenRequest {
    fn read(mut fields: Fields) -> Read<Self> {
        let message = v1::CreateTokenRequest {
            tenant: fields.opt_string_or_empty("tenant")?,
            operations: strings(&mut fields, "operations")?,
            permissions: strings(&mut fields, "permissions")?,
            ttl_s: fields.opt_u32("ttl_s")?,
            expires_at: time(&mut fields, "expires_at")?,
            note: fields.opt_string_or_empty("note")?,
            token: fields.opt_string_or_empty("token")?,
        };
        fields.finish()?;
        Ok(message)
    }
}

impl Message for v1::ListTokensRequest {
    fn read(mut fields: Fields) -> Read<Self> {
        let message = v1::ListTokensRequest {
            tenant: fields.opt_string_or_empty("tenant")?,
            page_size: fields.opt_u32("page_size")?,
            cursor: fields.opt_string_or_empty("cursor")?,
        };
        fields.finish()?;
        Ok(message)
    }
}

impl Message for v1::RevokeTokenRequest {
    fn read(mut fields: Fields) -> Read<Self> {
        let message = v1::RevokeTokenRequest {
            token_id: fields.opt_string_or_empty("token_id")?.unwrap_or_default(),
            reason: fields.opt_string_or_empty("reason")?.unwrap_or_default(),
        };
        fields.finish()?;
        Ok(message)
    }
}

impl Message for v1::SetPolicyRequest {
    fn read(mut fields: Fields) -> Read<Self> {
        let mut message = v1::SetPolicyRequest {
            tenant: fields.opt_string_or_empty("tenant")?,
            operation: fields.opt_string_or_empty("operation")?,
            remove: strings(&mut fields, "remove")?,
            policy: None,
        };
        // Here alone null isn't the same as absent: it removes the override.
        match fields.opt_value("policy") {
            None | Some(Json::Null) => {}
            Some(Json::Object(mut members)) => {
                members.retain(|(name, value)| {
                    let known = POLICY_FIELDS.iter().find(|own| *own == name).filter(|_| *value == Json::Null);
                    message.remove.extend(known.map(|name| (*name).to_owned()));
                    known.is_none()
                });
                let own = Fields::at(fields.path_of("policy"), Json::Object(members))?;
                message.policy = Some(v1::Policy::read(own)?);
            }
            Some(other) => return Err(fields.unfit("policy", "an object", other.kind_name())),
        }
        fields.finish()?;
        Ok(message)
    }
}

/// What is asked of an audit chain: a call that has no message.
///
/// # Errors
/// `invalid_argument`: what is wrong, and where.
pub(super) fn audit(body: &[u8]) -> Result<AuditRequest, Refusal> {
    let mut fields = fields(&Envelope::split(body)?)?;
    let tenant = tenant(fields.opt_string_or_empty("tenant")?)?;
    let from_seq = fields.opt_u64_text("from_seq")?.unwrap_or(1);
    let page_size = page_size(fields.opt_u32("page_size")?);
    fields.finish()?;
    Ok(AuditRequest { tenant, from_seq, page_size })
}

type Command = v1::item::Command;
type ReadCommand = fn(Fields) -> Read<Command>;

/// How the body of each kind of item is read.
const KINDS: &[(&str, ReadCommand)] = &[
    ("claim", |f| v1::ClaimRequest::read(f).map(Command::from)),
    ("begin", |f| Message::read(f).map(Command::Begin)),
    ("renew", |f| Message::read(f).map(Command::Renew)),
    ("checkpoint", |f| Message::read(f).map(Command::Checkpoint)),
    ("complete", |f| Message::read(f).map(Command::Complete)),
    ("release", |f| Message::read(f).map(Command::Release)),
    ("suspend", |f| {
        let Suspend { message, in_flight } = Message::read(f)?;
        Ok(if in_flight { Command::SuspendInFlight(message) } else { Command::Suspend(message) })
    }),
    ("get", |f| Message::read(f).map(Command::Get)),
];

/// The items of a batch, each with a known kind: one whose body doesn't fit its kind is refused alone.
///
/// # Errors
/// `invalid_argument` for the whole batch, where an item isn't exactly one known kind.
pub(super) async fn batch(body: &[u8]) -> Result<Vec<Result<v1::Item, Refusal>>, Refusal> {
    let envelope = Envelope::split(body)?;
    let mut fields = fields(&envelope)?;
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
    let mut command = Fields::at(format!("items[{index}].{name}"), body).and_then(read);
    if let Ok(Command::Claim(claim) | Command::ClaimWithOptions(claim)) = &mut command {
        envelope.restore(Some(index), &mut claim.request);
    }
    Ok(command.map(|command| v1::Item { command: Some(command) }).map_err(Into::into))
}

#[cfg(test)]
mod tests;
