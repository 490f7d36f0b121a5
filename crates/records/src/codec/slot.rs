//! The extension slot of packed commands and heads. See FORMAT.md.
//!
//! The structs of release 0.2.0 cannot gain fields. What later levels add is stored in one of their sealed fields
//! instead: under a reserved key id, that field holds an [`Extension`] and its usual content. A value is written in the
//! form of the lowest feature level that can hold it.
//!
//! Up to level 9, whole commands were hidden in a slot too: a correction is logged as a verdict with a special actor.
//! Those stay, because logs contain them. A new command gets its own tag in `entry`, which `tests/tidy.rs` checks.

use std::borrow::Cow;

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::Time;

use super::{
    flat::{CallOptions, EachClaim, FlatOptions},
    value,
};
use crate::data::{
    Blob, CallEnding, Cancellation, Delay, Freed, Function, Holder, Identities, Identity, Leads, LostReport, Name,
    NameOwner, OutcomeDetails, Path, Progress, RecoveryPatch, ResolverOptions, Sealed, SearchTerm, SharedTerms,
    Steering, Terms, unknown_tag,
};

/// Data keys are numbered from 1 and never reach this id.
const KEY_ID: u32 = u32::MAX;

const CLAIM_OF_LEVEL_5: u8 = 1;
const TERMS_OF_LEVEL_5: u8 = 2;
const ENDED: u8 = 3;
const RESOLVER: u8 = 4;
const POLICY: u8 = 5;
const RESERVATION_OF_LEVEL_5: u8 = 6;
const GAP_START: u8 = 7;
const CLAIM: u8 = 8;
const TERMS: u8 = 9;
const RESERVATION: u8 = 10;
const CLOCKS: u8 = 11;
const TERMS_WITH_SEARCH: u8 = 12;
const LABELS: u8 = 13;
const DETAILS: u8 = 14;
const REPORT_WITH_DETAILS: u8 = 15;
const TERMS_WITH_EVIDENCE: u8 = 16;
const PARTIAL_RESERVATION: u8 = 17;
const FREED: u8 = 18;
const MOVED: u8 = 19;
const RECEIPTS_TRUSTED: u8 = 20;
const CLAIM_OF_FUNCTION: u8 = 21;
const TERMS_WITH_PATH: u8 = 22;
const STEERING: u8 = 23;
const CLAIM_WITH_RESULT: u8 = 24;
const CLAIM_OF_LEVEL_8: u8 = 25;
const TERMS_OF_LEVEL_8: u8 = 26;
const CALL_ENDED: u8 = 27;
const DELAYED: u8 = 28;
const CHECKED: u8 = 29;
const WAKE: u8 = 30;
const ALL_RECORDED: u8 = 31;
/// Stands before the tag of a claim.
const WITH_HASHED_IDS: u8 = 32;
/// Stands, with its two values, before every other tag of a claim, of terms or of details.
const WITH_WAKES: u8 = 40;
const NEEDS_PERSON: u8 = 41;
const CORRECTION: u8 = 45;
/// Stands with its value before any other tag of a claim.
const CLAIM_OF_EACH: u8 = 50;
/// Stands with its value before another tag of terms.
const TERMS_OF_EACH: u8 = 51;
const REACHED: u8 = 60;
/// Stands with its value before the tag of a claim. Only the tag of wakes comes earlier.
const CLAIM_WITH_WAIT: u8 = 61;
/// Stands with its value before any other tag of terms.
const TERMS_WITH_UNRECORDED: u8 = 62;
/// Takes the place of [`CLAIM_OF_EACH`] for an item that runs at once.
const CLAIM_OF_ITEM: u8 = 70;
/// Takes the place of [`STEERING`] for a decision about items.
const STEERING_OF_ITEMS: u8 = 71;
/// Stands with its value before any other tag of terms, also before [`TERMS_WITH_UNRECORDED`].
const TERMS_WITH_UNKNOWN_ITEMS: u8 = 72;

/// What a slot holds beside the field's usual content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Extension<'a> {
    /// In a claim's labels.
    Claim(Box<FlatOptions>, Option<Box<LostReport>>, Option<Box<Cancellation>>),
    /// In a grant's labels.
    Terms(SharedTerms),
    /// In the identity of a trace, with whether the list is partial.
    Reservation(Cow<'a, [Holder]>, bool),
    /// In the identity of a trace.
    Freed(Box<Freed>),
    /// In the actor of a suspend or a release.
    Ended,
    /// In the actor of a suspend.
    NeedsPerson,
    /// In the actor of a suspend.
    CallEnded(CallEnding, Option<Sealed>),
    /// In the actor of a suspend or a release, with whether the attempt has ended.
    Delayed(Delay, bool),
    /// In the actor of a completion or a release, with whether the outcome is a refusal.
    Checked(bool),
    /// In the actor of a renewal.
    Reached(Vec<Name>),
    /// In the actor of a verdict.
    Wake,
    /// In the actor of an investigation or a verdict.
    Resolver(ResolverOptions),
    /// In the actor of a completion or a verdict.
    Details(OutcomeDetails, ResolverOptions),
    /// In the actor of a policy change.
    Policy(RecoveryPatch),
    /// In the actor of a restore.
    GapStart(Time),
    /// In the actor of a note.
    Clocks(Leads),
    /// In the actor of a restore, with the gap's start.
    Moved(Option<Time>),
    /// In the actor of a note.
    ReceiptsTrusted,
    /// In the actor of a note.
    AllRecorded,
    /// In the actor of a verdict.
    Steering(Steering),
    /// In the actor of a verdict, with its search terms and whether it is a refusal.
    Correction(Vec<SearchTerm>, bool),
}

impl Extension<'_> {
    /// The field that holds this extension and `content`.
    pub(super) fn attach(&self, content: Option<&Sealed>) -> Sealed {
        Sealed { key_id: KEY_ID, bytes: Blob(value::encode(&(self, content))) }
    }

    /// The length of that field.
    pub(super) fn attached_len(&self, content: Option<&Sealed>) -> usize {
        value::encoded_len(&(self, content))
    }
}

pub(super) fn is_extended(field: &Sealed) -> bool {
    field.key_id == KEY_ID
}

/// The extension and the usual content of an extended field.
#[inline]
pub(super) fn split(field: &Sealed) -> Option<(Extension<'static>, Option<Sealed>)> {
    if is_extended(field) { value::decode(&field.bytes.0).ok() } else { None }
}

/// The feature level that can read an extended field, by the tag that follows its version byte.
pub(super) fn level(field: &Sealed) -> Option<u32> {
    is_extended(field).then(|| match field.bytes.0.get(1).copied().unwrap_or_default() {
        ..=GAP_START => 5,
        CLAIM..=LABELS => 6,
        DETAILS..=CLAIM_WITH_RESULT => 7,
        CLAIM_OF_LEVEL_8..=ALL_RECORDED => 8,
        WITH_HASHED_IDS => 9,
        CLAIM_OF_EACH | TERMS_OF_EACH => 9,
        WITH_WAKES | NEEDS_PERSON => 9,
        CORRECTION => 9,
        REACHED..=TERMS_WITH_UNRECORDED => 9,
        CLAIM_OF_ITEM..=TERMS_WITH_UNKNOWN_ITEMS => 10,
        // A tag without a level never enters the log.
        _ => u32::MAX,
    })
}

impl Encode for Extension<'_> {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let (wakes, needs_person) = match self {
            Self::Claim(options, ..) => (&options.wakes[..], false),
            Self::Terms(terms) => (&terms.wakes[..], terms.needs_person),
            Self::Details(details, _) => (&details.wakes[..], false),
            _ => (&[][..], false),
        };
        if needs_person || !wakes.is_empty() {
            (WITH_WAKES, wakes, needs_person).encode(to)?;
        }
        match self {
            Self::Claim(options, report, by) => encode_claim(options, report.as_deref(), by.as_deref(), to),
            Self::Terms(terms) => encode_terms(terms, to),
            Self::Reservation(holders, true) => (PARTIAL_RESERVATION, &**holders).encode(to),
            Self::Reservation(holders, _) if holders.iter().all(Holder::is_unbound) => {
                (RESERVATION_OF_LEVEL_5, holders.len()).encode(to)?;
                holders.iter().try_for_each(|holder| holder.name.encode(to))
            }
            Self::Reservation(holders, _) => (RESERVATION, &**holders).encode(to),
            Self::Ended => ENDED.encode(to),
            Self::NeedsPerson => NEEDS_PERSON.encode(to),
            Self::CallEnded(ending, data) => (CALL_ENDED, ending, data).encode(to),
            Self::Delayed(delay, has_ended) => (DELAYED, delay, has_ended).encode(to),
            Self::Checked(is_refusal) => (CHECKED, is_refusal).encode(to),
            Self::Reached(steps) => (REACHED, steps).encode(to),
            Self::Wake => WAKE.encode(to),
            Self::Resolver(options) => (RESOLVER, options).encode(to),
            Self::Details(OutcomeDetails { labels, search, wakes: _, receipt: None, is_refusal: false }, options) => {
                (LABELS, labels, search, options).encode(to)
            }
            Self::Details(OutcomeDetails { labels, search, wakes: _, receipt, is_refusal }, options) => {
                (DETAILS, labels, search, options, receipt, is_refusal).encode(to)
            }
            Self::Freed(freed) => {
                (FREED, &freed.grant).encode(to)?;
                encode_terms(&freed.terms, to)
            }
            Self::Moved(start) => (MOVED, start).encode(to),
            Self::ReceiptsTrusted => RECEIPTS_TRUSTED.encode(to),
            Self::AllRecorded => ALL_RECORDED.encode(to),
            Self::Steering(steering) if steering.unknown_items().is_some() => (STEERING_OF_ITEMS, steering).encode(to),
            Self::Steering(steering) => (STEERING, steering).encode(to),
            Self::Correction(search, is_refusal) => (CORRECTION, search, is_refusal).encode(to),
            Self::Policy(patch) => (POLICY, patch).encode(to),
            Self::GapStart(time) => (GAP_START, time).encode(to),
            Self::Clocks(leads) => (CLOCKS, leads).encode(to),
        }
    }
}

impl<C> Decode<C> for Extension<'static> {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let tag = u8::decode(from)?;
        if tag != WITH_WAKES {
            return Self::decode_tagged(tag, from);
        }
        let (wakes, needs_person, tag) = Decode::decode(from)?;
        let mut extension = Self::decode_tagged(tag, from)?;
        match &mut extension {
            Self::Terms(terms) => terms.edit(|terms| (terms.wakes, terms.needs_person) = (wakes, needs_person)),
            Self::Claim(options, ..) if !needs_person => options.wakes = wakes,
            Self::Details(details, _) if !needs_person => details.wakes = wakes,
            _ => return Err(DecodeError::Other("this Extension takes no wake terms")),
        }
        Ok(extension)
    }
}

impl Extension<'static> {
    fn decode_tagged<D: Decoder>(tag: u8, from: &mut D) -> Result<Self, DecodeError> {
        let (later_ms, tag) = match tag {
            CLAIM_WITH_WAIT => (Some(Decode::decode(from)?), u8::decode(from)?),
            tag => (None, tag),
        };
        let (each, tag) = match tag {
            CLAIM_OF_EACH | CLAIM_OF_ITEM => (Some(Decode::decode(from)?), u8::decode(from)?),
            tag => (None, tag),
        };
        Ok(match if tag == WITH_HASHED_IDS { u8::decode(from)? } else { tag } {
            tag @ (CLAIM_OF_LEVEL_5 | CLAIM | REPORT_WITH_DETAILS | CLAIM_OF_FUNCTION | CLAIM_WITH_RESULT
            | CLAIM_OF_LEVEL_8) => decode_claim(tag, each, later_ms, from)?,
            tag @ (TERMS_OF_LEVEL_5
            | TERMS
            | TERMS_WITH_SEARCH
            | TERMS_WITH_EVIDENCE
            | TERMS_WITH_PATH
            | TERMS_OF_LEVEL_8
            | TERMS_OF_EACH
            | TERMS_WITH_UNRECORDED
            | TERMS_WITH_UNKNOWN_ITEMS) => Self::Terms(decode_terms(tag, from)?.into()),
            RESERVATION_OF_LEVEL_5 => {
                Self::Reservation(Vec::decode(from)?.into_iter().map(Holder::unbound).collect(), false)
            }
            tag @ (RESERVATION | PARTIAL_RESERVATION) => {
                Self::Reservation(Vec::decode(from)?.into(), tag == PARTIAL_RESERVATION)
            }
            FREED => {
                let (grant, tag) = Decode::decode(from)?;
                Self::Freed(Box::new(Freed { grant, terms: decode_terms(tag, from)?.into() }))
            }
            MOVED => Self::Moved(Decode::decode(from)?),
            RECEIPTS_TRUSTED => Self::ReceiptsTrusted,
            ALL_RECORDED => Self::AllRecorded,
            STEERING | STEERING_OF_ITEMS => Self::Steering(Decode::decode(from)?),
            CORRECTION => Self::Correction(Decode::decode(from)?, Decode::decode(from)?),
            ENDED => Self::Ended,
            NEEDS_PERSON => Self::NeedsPerson,
            CALL_ENDED => Self::CallEnded(Decode::decode(from)?, Decode::decode(from)?),
            DELAYED => Self::Delayed(Decode::decode(from)?, Decode::decode(from)?),
            CHECKED => Self::Checked(Decode::decode(from)?),
            REACHED => Self::Reached(Decode::decode(from)?),
            WAKE => Self::Wake,
            RESOLVER => Self::Resolver(Decode::decode(from)?),
            tag @ (LABELS | DETAILS) => {
                let (labels, search, options) = Decode::decode(from)?;
                let (receipt, is_refusal) = if tag == DETAILS { Decode::decode(from)? } else { (None, false) };
                Self::Details(OutcomeDetails { labels, search, wakes: Vec::new(), receipt, is_refusal }, options)
            }
            POLICY => Self::Policy(Decode::decode(from)?),
            GAP_START => Self::GapStart(Decode::decode(from)?),
            CLOCKS => Self::Clocks(Decode::decode(from)?),
            tag => return Err(unknown_tag("Extension", tag)),
        })
    }
}

fn encode_claim<E: Encoder>(
    options: &FlatOptions,
    report: Option<&LostReport>,
    by: Option<&Cancellation>,
    to: &mut E,
) -> Result<(), EncodeError> {
    let FlatOptions {
        on_failure,
        resend_for_s,
        service,
        request,
        never_retake,
        identities,
        created_at,
        has_steps,
        step_of,
        search,
        wakes: _,
        runner,
        after,
        result,
        later_ms,
        call,
        each,
    } = options;
    if let Some(ms) = later_ms {
        (CLAIM_WITH_WAIT, ms).encode(to)?;
    }
    if let Some(each) = each {
        (if each.limit().is_some() { CLAIM_OF_ITEM } else { CLAIM_OF_EACH }, each).encode(to)?;
    }
    if identities.tell_hashes() {
        WITH_HASHED_IDS.encode(to)?;
    }
    let needs_level_8 = *call != CallOptions::default();
    let is_of_function = needs_level_8 || runner.is_some() || after.is_some() || result.is_some();
    let settings = (on_failure, resend_for_s, service, request, never_retake);
    let needs_level_6 = report.is_some()
        || by.is_some()
        || *has_steps
        || step_of.is_some()
        || !search.is_empty()
        || identities.all.iter().any(|one| one.is_renamed || one.owner != NameOwner::Named);
    if needs_level_6 || is_of_function {
        let reported = report.map(|report| (report.fence, &report.outcome));
        let fields = (settings, identities, created_at, reported, has_steps, step_of, search, by);
        if is_of_function {
            let details = report.map_or((false, &None), |report| (report.is_refusal, &report.request));
            return match result {
                _ if needs_level_8 => (CLAIM_OF_LEVEL_8, fields, details, runner, after, result, call).encode(to),
                Some(result) => (CLAIM_WITH_RESULT, fields, details, runner, after, result).encode(to),
                None => (CLAIM_OF_FUNCTION, fields, details, runner, after).encode(to),
            };
        }
        return match report.filter(|report| report.is_refusal || report.request.is_some()) {
            Some(report) => (REPORT_WITH_DETAILS, fields, report.is_refusal, &report.request).encode(to),
            None => (CLAIM, fields).encode(to),
        };
    }
    let Identities { within, all, kept_schemes, read_only } = identities;
    (CLAIM_OF_LEVEL_5, settings, within, all.len()).encode(to)?;
    for one in all {
        (one.name, &one.fingerprints, one.reserve, one.shared, one.window_s).encode(to)?;
    }
    (kept_schemes, read_only, created_at).encode(to)
}

fn decode_claim<D: Decoder>(
    tag: u8,
    each: Option<EachClaim>,
    later_ms: Option<u32>,
    from: &mut D,
) -> Result<Extension<'static>, DecodeError> {
    let (on_failure, resend_for_s, service, request, never_retake) = Decode::decode(from)?;
    let identities = if tag != CLAIM_OF_LEVEL_5 {
        Decode::decode(from)?
    } else {
        let (within, all, kept_schemes, read_only): (_, Vec<_>, _, _) = Decode::decode(from)?;
        let identity = |(name, fingerprints, reserve, shared, window_s)| Identity {
            fingerprints,
            reserve,
            shared,
            window_s,
            ..Identity::named(name)
        };
        Identities { within, all: all.into_iter().map(identity).collect(), kept_schemes, read_only }
    };
    let created_at = Decode::decode(from)?;
    let (report, has_steps, step_of, search, by): (Option<_>, _, _, _, _) =
        if tag != CLAIM_OF_LEVEL_5 { Decode::decode(from)? } else { Default::default() };
    let (is_refusal, lost) = if tag >= REPORT_WITH_DETAILS { Decode::decode(from)? } else { (false, None) };
    let (runner, after) = if tag >= CLAIM_OF_FUNCTION { Decode::decode(from)? } else { (None, None) };
    let (result, call) = match tag {
        CLAIM_OF_LEVEL_8 => Decode::decode(from)?,
        CLAIM_WITH_RESULT => (Some(Decode::decode(from)?), CallOptions::default()),
        _ => Default::default(),
    };
    let report = report.map(|(fence, outcome)| Box::new(LostReport { fence, outcome, is_refusal, request: lost }));
    let options = FlatOptions {
        on_failure,
        resend_for_s,
        service,
        request,
        never_retake,
        identities,
        created_at,
        has_steps,
        step_of,
        search,
        wakes: Vec::new(),
        runner,
        after,
        result,
        later_ms,
        call,
        each,
    };
    Ok(Extension::Claim(Box::new(options), report, by))
}

fn encode_terms<E: Encoder>(terms: &Terms, to: &mut E) -> Result<(), EncodeError> {
    let Terms {
        service,
        recovery,
        request,
        owner,
        has_other_names,
        has_own_window,
        earlier_fences,
        waiting,
        steps,
        step_of,
        search,
        is_barred,
        no_receipt_before,
        is_inferred,
        function,
        path,
        check,
        waits_until,
        each,
        needs_person: _,
        wakes: _,
    } = terms;
    let Path { unreached, failed, waived, diverged, waits_since, has_strayed, has_freed, unrecorded } = path;
    if let Some(unknown_items) = function.as_ref().and_then(|function| function.unknown_items) {
        (TERMS_WITH_UNKNOWN_ITEMS, unknown_items).encode(to)?;
    }
    if !unrecorded.is_empty() {
        (TERMS_WITH_UNRECORDED, unrecorded).encode(to)?;
    }
    if let Some(each) = each {
        (TERMS_OF_EACH, each).encode(to)?;
    }
    let of_level_5 = (service, recovery, request);
    let of_level_6 = (owner, has_other_names, has_own_window, earlier_fences, waiting, steps, step_of);
    let progress = function.as_ref().map(|function| &function.progress).filter(|it| **it != Progress::default());
    let needs_level_8 = progress.is_some() || check.is_some() || waits_until.is_some();
    if needs_level_8 || function.is_some() || *path != Path::default() {
        let tag = if needs_level_8 { TERMS_OF_LEVEL_8 } else { TERMS_WITH_PATH };
        let function = function.as_ref().map(|function| {
            let Function {
                runner,
                since,
                taken_at,
                wanted,
                is_stopped,
                reads,
                reread,
                windows,
                queued_at,
                progress: _,
                unknown_items: _,
            } = function;
            (runner, since, taken_at, wanted, is_stopped, reads, reread, windows, queued_at)
        });
        let path = (unreached, failed, waived, diverged, waits_since, has_strayed, has_freed);
        (tag, of_level_5, of_level_6, search, is_barred, no_receipt_before, is_inferred, function, path).encode(to)?;
        if needs_level_8 { (progress, check, waits_until).encode(to) } else { Ok(()) }
    } else if *is_inferred || no_receipt_before.is_some() {
        (TERMS_WITH_EVIDENCE, of_level_5, of_level_6, search, is_barred, no_receipt_before, is_inferred).encode(to)
    } else if *is_barred || !search.is_empty() {
        (TERMS_WITH_SEARCH, of_level_5, of_level_6, search, is_barred).encode(to)
    } else if of_level_6 != (&NameOwner::Named, &false, &false, &Vec::new(), &None, &None, &None) {
        (TERMS, of_level_5, of_level_6).encode(to)
    } else {
        (TERMS_OF_LEVEL_5, of_level_5).encode(to)
    }
}

fn decode_terms<D: Decoder>(mut tag: u8, from: &mut D) -> Result<Terms, DecodeError> {
    let (mut terms, mut unknown_items) = (Terms::default(), None);
    if tag == TERMS_WITH_UNKNOWN_ITEMS {
        (unknown_items, tag) = (Some(Decode::decode(from)?), u8::decode(from)?);
    }
    if tag == TERMS_WITH_UNRECORDED {
        (terms.path.unrecorded, tag) = Decode::decode(from)?;
    }
    if tag == TERMS_OF_EACH {
        (terms.each, tag) = (Some(Decode::decode(from)?), u8::decode(from)?);
    }
    (terms.service, terms.recovery, terms.request) = Decode::decode(from)?;
    if tag != TERMS_OF_LEVEL_5 {
        (terms.owner, terms.has_other_names, terms.has_own_window) = Decode::decode(from)?;
        (terms.earlier_fences, terms.waiting, terms.steps, terms.step_of) = Decode::decode(from)?;
    }
    if tag >= TERMS_WITH_SEARCH {
        (terms.search, terms.is_barred) = Decode::decode(from)?;
    }
    if tag >= TERMS_WITH_EVIDENCE {
        (terms.no_receipt_before, terms.is_inferred) = Decode::decode(from)?;
    }
    if matches!(tag, TERMS_WITH_PATH | TERMS_OF_LEVEL_8) {
        let function = Option::decode(from)?;
        let path = &mut terms.path;
        (path.unreached, path.failed, path.waived, path.diverged) = Decode::decode(from)?;
        (path.waits_since, path.has_strayed, path.has_freed) = Decode::decode(from)?;
        let mut progress: Option<Progress> = None;
        if tag == TERMS_OF_LEVEL_8 {
            (progress, terms.check, terms.waits_until) = Decode::decode(from)?;
        }
        if let Some((runner, since, taken_at, wanted, is_stopped, reads, reread, windows, queued_at)) = function {
            let progress = progress.unwrap_or_default();
            terms.function = Some(Function {
                runner,
                since,
                taken_at,
                wanted,
                is_stopped,
                reads,
                reread,
                windows,
                queued_at,
                progress,
                unknown_items,
            });
        }
    }
    Ok(terms)
}
