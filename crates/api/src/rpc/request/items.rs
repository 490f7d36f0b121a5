//! Checks what a claim says about the items of a step.

use semel_core::{id::KeyedHash, refusal::Refusal};
use semel_proto::v1;
use semel_records::data::{Feature, ITEMS_LIMIT_MAX};

use super::{Checked, fence, record};
use crate::service::request::ItemRequest;

/// What a claim says about items.
pub(super) enum Each {
    /// It is for a step that has them, and may give a cursor.
    Step(Option<KeyedHash>),
    Item(Box<ItemRequest>),
}

impl Each {
    /// The rules that the claim needs.
    pub(super) fn feature(&self) -> Feature {
        if matches!(self, Self::Item(item) if item.limit.is_some()) { Feature::ItemsAsSteps } else { Feature::Items }
    }
}

/// Whether the claim is for a step with items, or for an item. An item loses its fingerprints, because it may be read again.
pub(super) fn each(m: &mut v1::ClaimRequest) -> Checked<Option<Each>> {
    let Some(of) = m.item_of.take() else {
        let Some(of) = m.step_of.as_ref().filter(|of| of.each()) else { return Ok(None) };
        if m.on_failure() != v1::OnFailure::Retry || of.optional() || of.link.is_some() {
            return Err(Refusal::invalid("step_of.each needs a required step with on_failure=retry, and no link"));
        }
        return Ok(Some(Each::Step(of.finished_after.as_deref().map(cursor).transpose()?)));
    };
    let has_method = matches!(m.on_failure(), v1::OnFailure::Hold | v1::OnFailure::Resend);
    if !has_method || m.staged() == of.limit.is_some() || !m.formerly.is_empty() || m.within.is_some() {
        return Err(Refusal::invalid(
            "item_of needs either limit or staged, needs on_failure set to hold or resend, and cannot be combined with formerly or within",
        ));
    }
    if of.limit.is_some_and(|limit| !(1..=ITEMS_LIMIT_MAX).contains(&limit)) {
        return Err(Refusal::invalid(format!("item_of: limit must be from 1 to {ITEMS_LIMIT_MAX}")));
    }
    let checked = record(of.record).and_then(|step| Ok(ItemRequest { step, fence: fence(of.fence)?, limit: of.limit }));
    (m.fingerprints, m.request, m.ignore) = (Vec::new(), Some("null".into()), Vec::new());
    checked
        .map(|item| Some(Each::Item(Box::new(item))))
        .map_err(|refusal| Refusal::invalid(format!("item_of: {}", refusal.detail)))
}

fn cursor(text: &str) -> Checked<KeyedHash> {
    let place = if text.is_empty() { Some(KeyedHash([0; 16])) } else { KeyedHash::parse(text) };
    place.ok_or_else(|| Refusal::invalid("step_of.finished_after must be empty, or the cursor of an earlier answer"))
}
