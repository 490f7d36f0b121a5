//! Decides which texts go into the search index, and which a search looks for. The index is in
//! [`semel_records::rules::index::search`].

use semel_core::{
    id::{Key, Operation, Uuid},
    limits, planted,
    refusal::Refusal,
};
use semel_records::{
    data::{Feature, OnFailure, OutcomeDetails, SearchTerm},
    rules::State,
};
use sha2::{Digest, Sha256};

use crate::service::{
    replica::{Replica, Target, log::Log, names::Names},
    request::{ClaimKind, ClaimRequest, Labels, Outcome},
};

/// The labels that the proxy and the middleware give every request. Indexing them would make every record larger.
pub const AUTOMATIC_LABELS: [&str; 4] = ["method", "path", "request_id", "alias_of"];

/// The label in which a step has its id. It is shown, but not indexed.
pub const STEP_ID_LABEL: &str = "id";

/// The most labels of a request that is still running. Further names are dropped.
const EARLY_LABELS_MAX: usize = 2 * limits::LABELS_MAX;

/// How many ids of a URL's path count, and as many of its query.
const URL_IDS_MAX: usize = 2;

/// Lower case, with one space for each run of separators, so that "order 7" finds `Order-7`.
pub(crate) fn normalized(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || matches!(c, '-' | '_' | ':' | '=' | '#');
    let words: Vec<_> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    words.join(" ").to_lowercase()
}

/// The parts of a URL that look like ids, the most specific first.
fn ids_in_url(url: &str) -> Vec<String> {
    let url = url.split('#').next().unwrap_or_default();
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let path = address.split_once("://").map_or(address, |(_, rest)| rest.split_once('/').map_or("", |(_, path)| path));
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let segments: Vec<_> = segments.map(|one| percent_decoded(one.strip_suffix(".json").unwrap_or(one))).collect();
    let is_version = |text: &str| text.strip_prefix('v').is_some_and(|rest| rest.len() <= 2);
    let is_id = |text: &String| text.contains(|c: char| c.is_ascii_digit()) && !is_version(text);
    let mut ids: Vec<_> = segments.iter().rev().filter(|one| is_id(one)).take(URL_IDS_MAX).cloned().collect();
    // A slug, as in /users/ann. One segment alone, such as /thanks, names a page.
    ids.extend(segments.last().filter(|_| ids.is_empty() && segments.len() > 1).cloned());
    let values = form_urlencoded::parse(query.as_bytes()).map(|(_, value)| value.into_owned());
    ids.extend(values.filter(is_id).take(URL_IDS_MAX));
    ids
}

fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn is_url(text: &str) -> bool {
    text.starts_with('/') || text.contains("://")
}

/// The UUID form of a downstream key. `tests/vectors/downstream-uuid.json` pins it.
pub fn downstream_uuid(key: &str) -> String {
    let mut bytes: [u8; 16] = *Sha256::digest(key).first_chunk().expect("16 of 32 bytes");
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    Uuid(bytes).hyphenated()
}

/// The texts that a label's value is found by.
pub(crate) fn texts_of(value: &str) -> Vec<String> {
    let ids = if is_url(value) { ids_in_url(value) } else { Vec::new() };
    if ids.is_empty() { vec![value.to_owned()] } else { ids }
}

/// What a search looks for, normalized, the most exact first.
pub(crate) fn wanted(text: &str) -> Vec<String> {
    let mut texts = vec![text.to_owned()];
    if text.starts_with("sml_") {
        // A handler may have added a suffix for each of its calls.
        texts.push(downstream_uuid(text.split('/').next().unwrap_or(text)));
    } else if is_url(text) {
        texts.extend(ids_in_url(text).into_iter().take(1));
    } else {
        // "order 1234" and "order=1234" name the value 1234.
        let last = text.rsplit(|c: char| c.is_whitespace() || matches!(c, ':' | '=' | '#')).next();
        texts.extend(last.map(str::to_owned));
    }
    let mut texts: Vec<_> = texts.iter().map(|text| normalized(text)).filter(|text| !text.is_empty()).collect();
    texts.dedup();
    texts
}

/// The terms of labels and of an outcome's `Location`. A record that has any is found by its downstream key too.
fn terms(target: &Target, labels: &Labels, outcome: Option<&Outcome>, sends_key: bool) -> Vec<SearchTerm> {
    let own = labels.as_map().iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()));
    let mut texts: Vec<_> = own.flat_map(|(_, value)| texts_of(value)).collect();
    let location = outcome.and_then(|outcome| outcome.headers.as_map().get("location"));
    texts.extend(location.into_iter().flat_map(|url| ids_in_url(url)));
    if sends_key || !texts.is_empty() {
        texts.push(downstream_uuid(&target.names.downstream_key(&target.id)));
    }
    let mut terms: Vec<_> = texts.iter().map(|text| target.names.term(&normalized(text))).collect();
    terms.sort_unstable();
    terms.dedup();
    terms
}

/// R82: the term that wakes the calls with exactly this label. No normalized text has a line break.
pub(crate) fn wake_term(names: &Names, name: &str, value: &str) -> SearchTerm {
    names.term(&format!("{}\n{name}{value}", name.len()))
}

fn wake_terms<'a>(target: &Target, labels: impl IntoIterator<Item = &'a Labels>) -> Vec<SearchTerm> {
    let own =
        labels.into_iter().flat_map(Labels::as_map).filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()));
    own.map(|(name, value)| wake_term(&target.names, name, value)).collect()
}

/// The wake terms of the labels in a call's claim. It gets here only if the cluster has the level that it needs.
pub(crate) fn claim_wakes(target: &Target, claim: &ClaimRequest) -> Vec<SearchTerm> {
    let has_them = claim.recovery.needs_level >= Feature::WakeTerms.level();
    wake_terms(target, has_them.then_some(&claim.labels))
}

/// The wake terms of labels that are added to a record, and whether it lacks one of them. Only a call has any.
fn added_wakes<'a>(
    replica: &Replica<impl Log>,
    target: &Target,
    labels: impl IntoIterator<Item = &'a Labels>,
) -> (Vec<SearchTerm>, bool) {
    let call = {
        let state = replica.records.read();
        state.load(&target.record).filter(|head| head.terms.is_call() && Feature::WakeTerms.is_on(state.globals()))
    };
    let Some(call) = call else { return (Vec::new(), false) };
    let wakes = wake_terms(target, labels);
    let lacks_one = wakes.iter().any(|term| !call.terms.wakes.contains(term));
    (wakes, lacks_one)
}

/// The terms of a claim on this record. `outcome` is that of a lost report.
pub(crate) fn claim_terms(target: &Target, claim: &ClaimRequest, outcome: Option<&Outcome>) -> Vec<SearchTerm> {
    let sends_key = match claim.recovery.on_failure {
        Some(OnFailure::Resend) => true,
        method => claim.recovery.kind.step().is_some() && method != Some(OnFailure::Receipt),
    };
    // The id of a loop's item recurs in many requests, and would crowd out their own labels.
    let is_wanted = |(name, _): &(String, String)| {
        (claim.recovery.kind.step().is_none() && !claim.recovery.is_item()) || name != STEP_ID_LABEL
    };
    let labels = Labels::stored(claim.labels.as_map().clone().into_iter().filter(is_wanted).collect());
    let mut terms = terms(target, &labels, outcome, sends_key);
    if let ClaimKind::Item(item) = &claim.recovery.kind {
        terms.push(items_term(&target.names, &item.step.operation, &item.step.key));
    }
    terms
}

/// The search term of a step's items. No normalized text has a line break.
pub(crate) fn items_term(names: &Names, step: &Operation, key: &Key) -> SearchTerm {
    names.term(&format!("items\n{}\n{}", step.as_str(), key.as_str()))
}

/// The labels and search terms that an outcome adds to its record, if any. `fence` is the reporter's.
pub(crate) async fn outcome_labels(
    replica: &Replica<impl Log>,
    target: &Target,
    outcome: &Outcome,
    labels: &Labels,
    fence: u64,
) -> Result<OutcomeDetails, Refusal> {
    let terms = terms(target, labels, Some(outcome), false);
    if terms.is_empty() && labels.is_empty() {
        return Ok(OutcomeDetails::default());
    }
    let stored = if labels.is_empty() { None } else { Some(Box::pin(stored_labels(replica, target, fence)).await?) };
    let (wakes, _) = added_wakes(replica, target, [labels]);
    let labels = stored.map(|stored| target.names.labels(&target.record, &stored.with(labels)));
    Ok(OutcomeDetails { labels, search: terms, wakes, ..Default::default() })
}

/// The labels and search terms of a running request with these labels added. None if that changes nothing.
pub(crate) async fn early_labels(
    replica: &Replica<impl Log>,
    target: &Target,
    added: &Labels,
    replaced: &[Labels],
    fence: u64,
) -> Result<Option<OutcomeDetails>, Refusal> {
    let stored = stored_labels(replica, target, fence).await?;
    let replaced = replaced.iter().filter(|_| !planted!(ReplacedLabelDropped));
    let (wakes, lacks_one) = added_wakes(replica, target, replaced.chain([added]));
    let room = EARLY_LABELS_MAX.saturating_sub(stored.as_map().len());
    let (known, new): (Vec<_>, Vec<_>) =
        added.as_map().clone().into_iter().partition(|(name, _)| stored.as_map().contains_key(name));
    let added = Labels::stored(known.into_iter().chain(new.into_iter().take(room)).collect());
    let all = stored.clone().with(&added);
    Ok((all != stored || lacks_one).then(|| OutcomeDetails {
        labels: Some(target.names.labels(&target.record, &all)),
        search: terms(target, &added, None, false),
        wakes,
        ..Default::default()
    }))
}

/// The labels that the attempt with this fence has stored so far.
async fn stored_labels(replica: &Replica<impl Log>, target: &Target, fence: u64) -> Result<Labels, Refusal> {
    // A request with steps may have added some through another node.
    let has_steps = replica.records.read().load(&target.record).is_some_and(|head| head.terms.has_steps());
    let grant = || replica.records.read().load(&target.record)?.grant().cloned();
    if has_steps || grant().is_none_or(|grant| grant.fence().0 < fence) {
        replica.log.barrier().await?;
    }
    let stored = grant().and_then(|grant| grant.labels.clone());
    target.names.opened_labels(&target.record, stored.as_ref())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_location_is_found_by_its_ids() {
        for (url, ids) in [
            ("/orders/1234", &["1234"][..]),
            ("https://shop1.example:8443/v1/orders/1234/confirmation/?utm=mail#top2", &["1234"]),
            ("/shops/7/orders/A%2F12.json", &["A/12", "7"]),
            ("/thanks?order=1234&lang=en", &["1234"]),
            ("/users/ann", &["ann"]),
            ("orders/12", &["12"]),
            ("/login", &[]),
            ("https://shop1.example", &[]),
        ] {
            assert_eq!(ids_in_url(url), ids, "{url}");
        }
    }

    #[test]
    fn downstream_uuids_match_the_shared_vectors() {
        let vectors = include_str!("../../../../../tests/vectors/downstream-uuid.json");
        let vectors: serde_json::Value = serde_json::from_str(vectors).unwrap();
        let cases = vectors.as_array().unwrap();
        let whole: Vec<_> = cases.iter().filter(|case| case["step"] == "").collect();
        assert!(!whole.is_empty());
        for case in whole {
            assert_eq!(downstream_uuid(case["downstream_key"].as_str().unwrap()), case["uuid"]);
        }
    }

    proptest! {
        #[test]
        fn a_label_is_found_by_its_own_value(value in "(/|https?://)?[-_:=#/?&%. 0-9aZé]{0,24}") {
            let stored: Vec<_> = texts_of(&value).iter().map(|text| normalized(text)).collect();
            let is_blank = stored[0].is_empty();
            prop_assert!(is_blank || wanted(&value).iter().any(|text| stored.contains(text)));
        }
    }
}
