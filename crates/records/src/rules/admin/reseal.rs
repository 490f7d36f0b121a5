//! Re-encrypts stored fields under the current data key, which changes nothing that a caller can see. Each replacement
//! names the ciphertext that it replaces, so a field that has changed meanwhile is left alone.

use semel_core::{
    id::Time,
    refusal::{Code, Refusal},
};

use super::rekey;
use crate::{
    codec::bundle,
    data::{
        Answer, BodyPlace, Completed, Head, KEPT_REQUEST, ORIGIN, Outcome, Place, RecordRef, Replacement, Resealed,
        ResealedRecord, Row, Sealed, Stored, Token, WAIT_DATA,
    },
    rules::{index::change::rewrite, state::State},
};

fn changed() -> Refusal {
    Refusal::new(Code::VersionChanged, "the value changed while it was being re-encrypted")
}

pub(crate) fn reseal(state: &mut impl State, resealed: &Resealed, now: Time) -> Result<Answer, Refusal> {
    match resealed {
        Resealed::Record(resealed) => reseal_record(state, resealed, now)?,
        Resealed::Token(resealed) => {
            rekey::admit(state, resealed.of.as_ref(), [&resealed.scope.field])?;
            let known = state.token(&resealed.id).filter(|token| token.tenant == resealed.of);
            let known = known.filter(|token| resealed.scope.replaces(&token.scope)).ok_or_else(changed)?;
            state.put_token(Token { scope: resealed.scope.field.clone(), ..(*known).clone() });
        }
    }
    Ok(Answer::Done)
}

fn reseal_record(state: &mut impl State, resealed: &ResealedRecord, now: Time) -> Result<(), Refusal> {
    let record = &resealed.record;
    rekey::admit(state, Some(&record.tenant), resealed.fields.iter().map(|one| &one.field))?;
    let old = state.load(record).filter(|head| head.version == resealed.version).ok_or_else(changed)?;
    let mut new = Parts { head: (*old).clone(), body: None, rows: Vec::new() };
    for one in &resealed.fields {
        new.replace(&*state, record, one)?;
    }
    let Parts { mut head, body, rows } = new;
    let id = head.id.clone();
    if let Some(grant) = head.grant_mut() {
        bundle::resolve_all(grant, &id);
    }
    if let Some(body) = body {
        state.put_body(record, Some(body));
    }
    for (slot, row) in rows {
        state.put_row(record, slot, Some(row));
    }
    rewrite(state, record, &old, head, now);
    Ok(())
}

/// A record on its way to other keys.
struct Parts {
    head: Head,
    body: Option<Sealed>,
    rows: Vec<(u8, Row)>,
}

impl Parts {
    fn replace(&mut self, state: &impl State, record: &RecordRef, one: &Replacement) -> Result<(), Refusal> {
        let put = |field: Option<&mut Sealed>| {
            *field.filter(|field| one.replaces(field)).ok_or_else(changed)? = one.field.clone();
            Ok(())
        };
        match one.place {
            KEPT_REQUEST => self.head.terms.edit(|terms| put(terms.request.as_mut())),
            ORIGIN => self.head.terms.edit(|terms| {
                put(terms.function.as_mut().and_then(|function| Some(&mut function.progress.origin.as_mut()?.sealed)))
            }),
            WAIT_DATA => self
                .head
                .terms
                .edit(|terms| put(terms.function.as_mut().and_then(|function| function.progress.waits.data.as_mut()))),
            Place::RowActor(slot) | Place::RowDetail(slot) => self.replace_in_row(state, record, slot, one),
            Place::OutcomeBody(()) if self.head.has_body() => self.replace_body(state, record, one),
            Place::OutcomeMeta(()) | Place::OutcomeBody(()) => {
                self.head.edit_completion(|done| put(outcome_field(done, &one.place))).ok_or_else(changed)?
            }
            _ => put(field_of(&mut self.head, &one.place)),
        }
    }

    fn replace_body(&mut self, state: &impl State, record: &RecordRef, one: &Replacement) -> Result<(), Refusal> {
        state.body(record).filter(|body| one.replaces(body)).ok_or_else(changed)?;
        if let Stored::Completed(_, done) = &mut self.head.stored
            && let Some(outcome) = &mut done.outcome
        {
            outcome.body = BodyPlace::Separate(u32::try_from(one.field.len()).unwrap_or(u32::MAX));
        }
        self.body = Some(one.field.clone());
        Ok(())
    }

    fn replace_in_row(
        &mut self,
        state: &impl State,
        record: &RecordRef,
        slot: u8,
        one: &Replacement,
    ) -> Result<(), Refusal> {
        let at = match self.rows.iter().position(|(known, _)| *known == slot) {
            Some(at) => at,
            None => {
                let row = (slot < self.head.rows).then(|| state.row(record, slot)).flatten().ok_or_else(changed)?;
                self.rows.push((slot, (*row).clone()));
                self.rows.len() - 1
            }
        };
        let row = &mut self.rows[at].1;
        let before = row.bytes();
        let field = if matches!(one.place, Place::RowActor(_)) { &mut row.actor } else { &mut row.detail };
        let field = field.as_mut().filter(|field| one.replaces(field)).ok_or_else(changed)?;
        *field = one.field.clone();
        self.head.row_bytes = self.head.row_bytes - before + row.bytes();
        Ok(())
    }
}

/// A field of the head itself, of its grant, or of the reason why it is held.
fn field_of<'a>(head: &'a mut Head, place: &Place) -> Option<&'a mut Sealed> {
    match place {
        Place::Id(()) => head.holders().is_none().then_some(&mut head.id),
        Place::Fingerprints(()) => Some(&mut head.grant_mut()?.fingerprints.sealed),
        Place::Labels(()) => head.grant_mut()?.labels.as_mut(),
        Place::Claimer(()) => Some(&mut head.grant_mut()?.actor),
        Place::Checkpoint(()) => Some(&mut head.grant_mut()?.checkpoint.as_mut()?.sealed),
        _ => match (place, &mut head.stored) {
            (Place::Reason(()), Stored::Indeterminate(_, why)) => why.reason.as_mut(),
            (Place::Investigator(()), Stored::Indeterminate(_, why)) => Some(&mut why.investigation.as_mut()?.by.actor),
            _ => None,
        },
    }
}

fn outcome_field<'a>(done: &'a mut Completed, place: &Place) -> Option<&'a mut Sealed> {
    match (place, done.outcome.as_mut()?) {
        (Place::OutcomeMeta(()), Outcome { meta, .. }) => Some(meta),
        (_, Outcome { body: BodyPlace::Inline(body), .. }) => Some(body),
        _ => None,
    }
}

/// Every sealed field of a record with its place, as they stand now.
pub fn fields(state: &impl State, record: &RecordRef, head: &Head) -> Vec<(Place, Sealed)> {
    let mut found = Vec::from_iter(head.holders().is_none().then(|| (Place::Id(()), head.id.clone())));
    if let Some(grant) = head.grant().or(head.kept_attempt().map(|freed| &freed.grant)) {
        found.push((Place::Fingerprints(()), grant.fingerprints.sealed.clone()));
        found.extend(grant.labels.clone().map(|labels| (Place::Labels(()), labels)));
        found.extend(head.terms.request.clone().map(|request| (KEPT_REQUEST, request)));
        found.extend(head.terms.origin().map(|origin| (ORIGIN, origin.sealed.clone())));
        found.extend(head.terms.progress().and_then(|progress| Some((WAIT_DATA, progress.waits.data.clone()?))));
        found.push((Place::Claimer(()), grant.actor.clone()));
        found.extend(grant.checkpoint.as_ref().map(|point| (Place::Checkpoint(()), point.sealed.clone())));
    }
    if let Stored::Indeterminate(_, why) = &head.stored {
        found.extend(why.reason.clone().map(|reason| (Place::Reason(()), reason)));
        let by = why.investigation.as_ref().map(|running| running.by.actor.clone());
        found.extend(by.map(|actor| (Place::Investigator(()), actor)));
    }
    if let Some(outcome) = head.outcome().cloned() {
        found.push((Place::OutcomeMeta(()), outcome.meta));
        let body = match outcome.body {
            BodyPlace::Inline(body) => Some(body),
            BodyPlace::Separate(_) => state.body(record),
            BodyPlace::NotStored(()) => None,
        };
        found.extend(body.map(|body| (Place::OutcomeBody(()), body)));
    }
    for slot in 0..head.rows {
        if let Some(row) = state.row(record, slot) {
            found.extend(row.actor.clone().map(|actor| (Place::RowActor(slot), actor)));
            found.extend(row.detail.clone().map(|detail| (Place::RowDetail(slot), detail)));
        }
    }
    found
}

#[cfg(test)]
mod tests;
