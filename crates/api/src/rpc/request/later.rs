//! Validates the fields and requests for delayed outcomes: checks, delays, the data of a wait, `wake` and `result`.

use semel_core::{id::Operation, refusal::Refusal};
use semel_proto::v1;
use semel_records::data::{CallEnding, Delay, WAIT_MS_MAX, WAKE_TERMS_MAX};

use super::{Checked, keys, record, recovery, tenant};
use crate::service::{
    command::terms::AUTOMATIC_LABELS,
    durable::{detached::ResultRequest, wake::WakeRequest},
    request::{DATA_BYTES_MAX, Labels, Payload},
};

fn within_limit(field: &str, ms: u32) -> Checked<u32> {
    if ms > WAIT_MS_MAX {
        return Err(Refusal::invalid(format!("{field} is {ms}; at most {WAIT_MS_MAX} (28 days) is allowed")));
    }
    Ok(ms)
}

pub(super) fn settles_after_ms(m: &v1::ClaimRequest, is_step: bool) -> Checked<Option<u32>> {
    let Some(ms) = m.settles_after_ms else { return Ok(None) };
    if !is_step || !matches!(m.on_failure(), v1::OnFailure::Hold | v1::OnFailure::Resend) {
        return Err(Refusal::invalid("settles_after_ms needs step_of, and on_failure set to hold or resend"));
    }
    if ms == 0 {
        return Err(Refusal::invalid(
            "settles_after_ms must be more than 0, because a request may still be on its way",
        ));
    }
    within_limit("settles_after_ms", ms).map(Some)
}

/// The delay of a step's report. `excluded` names another member that is set and rules one out.
pub(super) fn delay(
    later_ms: Option<u32>,
    retry_after_ms: Option<u32>,
    excluded: Option<&str>,
) -> Checked<Option<Delay>> {
    let (field, ms) = match (later_ms, retry_after_ms) {
        (None, None) => return Ok(None),
        (Some(ms), None) => ("later_ms", ms),
        (None, Some(ms)) => ("retry_after_ms", ms),
        (Some(_), Some(_)) => return Err(Refusal::invalid("give later_ms or retry_after_ms, not both")),
    };
    if let Some(other) = excluded {
        return Err(Refusal::invalid(format!("{field} cannot be combined with {other}; remove one of them")));
    }
    Ok(Some(Delay { ms: within_limit(field, ms)?, is_wait: later_ms.is_some() }))
}

pub(super) fn data(text: Option<String>, ending: Option<CallEnding>) -> Checked<Option<Payload>> {
    if text.is_some() && ending != Some(CallEnding::Wait) {
        return Err(Refusal::invalid("data needs the ending wait; set it, or leave data out"));
    }
    text.map(|text| recovery::json_text("data", text, DATA_BYTES_MAX)).transpose()
}

pub(super) fn replaced_labels(labels: Vec<v1::Label>) -> Checked<Vec<Labels>> {
    if labels.len() > WAKE_TERMS_MAX {
        let detail = format!("replaced_labels has {} entries; at most {WAKE_TERMS_MAX} are allowed", labels.len());
        return Err(Refusal::invalid(detail));
    }
    labels.into_iter().map(|label| Labels::parse([(label.name, label.value)].into())).collect()
}

impl TryFrom<v1::WakeRequest> for WakeRequest {
    type Error = Refusal;

    fn try_from(m: v1::WakeRequest) -> Checked<Self> {
        let labels = Labels::parse(m.labels)?;
        let mut all = labels.as_map().iter();
        match (&m.record, all.next(), all.next()) {
            (Some(_), None, _) if m.tenant.is_none() => {
                keys::key_request(m.record, m.formerly, m.stored_principal).map(Self::Key)
            }
            (None, Some((name, _)), None) if AUTOMATIC_LABELS.contains(&name.as_str()) => Err(Refusal::invalid(
                format!("the label {name} is not indexed; give the call's label another name, or wake it by its key"),
            )),
            (None, Some((name, value)), None) if m.formerly.is_empty() => {
                Ok(Self::Label(tenant(m.tenant)?, name.clone(), value.clone()))
            }
            _ => Err(Refusal::invalid("give either record and its formerly, or exactly one label and its tenant")),
        }
    }
}

impl TryFrom<v1::ResultRequest> for ResultRequest {
    type Error = Refusal;

    fn try_from(m: v1::ResultRequest) -> Checked<Self> {
        keys::check_formerly(&m.formerly)?;
        let formerly: Result<_, _> = m.formerly.iter().map(|name| Operation::parse(name)).collect();
        Ok(Self {
            record: record(m.record)?,
            formerly: formerly.map_err(|error| Refusal::invalid(format!("formerly: {error}")))?,
            wait_ms: m.wait_ms.unwrap_or(0),
        })
    }
}
