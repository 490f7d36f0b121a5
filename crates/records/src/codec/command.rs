//! Converts between the rules' commands and the packed ones of the log.

use std::borrow::Cow;

use semel_core::id::{Position, Time, Uuid};

use super::{
    entry::{self, CallerCommand},
    flat::FlatOptions,
    slot::{self, Extension},
};
use crate::data::{
    Cancellation, Claim, ClaimOptions, Command, Deed, Investigate, Kind, Leads, LostReport, Noted, OutcomeDetails,
    OwnerCommand, OwnerOption, PolicySet, Reconciler, RecordRef, RecoveryPatch, Request, Resolve, ResolverOptions,
    Restored, Sealed, Steering, Verdict,
};

/// Defines both conversions. The listed commands have no extension slot, so they are the same in both forms.
macro_rules! conversions {
    ($($Same:ident)*) => {
        /// Decodes a logged command. The token that it may have been sent with is left out.
        #[inline]
        pub(super) fn unpack(packed: &entry::Command) -> Command<'_> {
            match packed {
                entry::Command::Claim(claim) => unpack_claim(claim),
                entry::Command::Owner(owner) => unpack_owner(owner),
                entry::Command::Investigate(investigate) => unpack_investigate(investigate),
                entry::Command::Resolve(resolve) => unpack_resolve(resolve),
                entry::Command::PolicySet(set) => unpack_policy(set),
                entry::Command::Restored(restored) => unpack_restored(restored),
                entry::Command::Noted(noted) => unpack_noted(noted),
                entry::Command::ByToken(by) => unpack_by_token(&by.command),
                $(entry::Command::$Same(same) => Command::$Same(same),)*
            }
        }

        /// The form in which a command is logged. One that uses no option keeps the form of feature level 1.
        pub(super) fn pack(command: Command<'_>) -> entry::Command {
            match command {
                Command::Claim(request) => pack_claim(request, None, None),
                Command::Cancel(request, by) => pack_claim(request, None, Some(by)),
                Command::LateReport(request, report) => pack_claim(request, Some(report), None),
                Command::Owner(owner, option) => pack_owner(owner.into_owned(), option),
                Command::Investigate(investigate, options) => pack_investigate(investigate.into_owned(), options),
                Command::Resolve(resolve, options, labels) => pack_resolve(resolve.into_owned(), options, labels),
                Command::Steer(steer, steering) => pack_steer(steer.into_owned(), steering),
                Command::Correct(correct, details) => pack_correction(correct.into_owned(), details),
                Command::Wake(call) => pack_wake(call),
                Command::PolicySet(set, patch) => pack_policy(set.into_owned(), patch),
                Command::Restored(restored, gap_start) => {
                    pack_restored(restored.into_owned(), gap_start.map(Extension::GapStart))
                }
                Command::Moved(restored, gap_start) => {
                    pack_restored(restored.into_owned(), Some(Extension::Moved(gap_start)))
                }
                Command::ReceiptsTrusted(noted) => pack_statement(noted.into_owned(), Extension::ReceiptsTrusted),
                Command::AllRecorded(noted) => pack_statement(noted.into_owned(), Extension::AllRecorded),
                Command::ClocksRead(leads) => pack_clocks(leads),
                Command::Noted(noted) => entry::Command::Noted(noted.clone()),
                $(Command::$Same(same) => entry::Command::$Same(same.clone().into()),)*
            }
        }
    };
}

conversions! {
    Forget QuarantineEnded Init SealedInit TenantOpened SealedTenantOpened TenantClosed TenantKeysDestroyed NodeRetired
    FeatureRaised WritesEnded TokenCreated TokenRevoked TokensDropped SealingEnabled KeyRotated RootsRewrapped
    DataKeyAdded Resealed DataKeyRemoved RevocationsRepeated ClaimsResumed CallsTrusted ClusterStopped
}

fn unpack_by_token(packed: &CallerCommand) -> Command<'_> {
    match packed {
        CallerCommand::Claim(claim) => unpack_claim(claim),
        CallerCommand::Owner(owner) => unpack_owner(owner),
        CallerCommand::Investigate(investigate) => unpack_investigate(investigate),
        CallerCommand::Resolve(resolve) => unpack_resolve(resolve),
        CallerCommand::PolicySet(set) => unpack_policy(set),
        CallerCommand::Forget(forget) => Command::Forget(forget),
        CallerCommand::TokenCreated(created) => Command::TokenCreated(created),
        CallerCommand::TokenRevoked(revoked) => Command::TokenRevoked(revoked),
    }
}

fn extend(actor: &mut Sealed, extension: Option<Extension<'_>>) {
    if let Some(extension) = extension {
        *actor = extension.attach(Some(actor));
    }
}

fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn pack_claim(request: Request<'_>, report: Option<Box<LostReport>>, by: Option<Box<Cancellation>>) -> entry::Command {
    let mut claim = request.claim.into_owned();
    if report.is_some() || by.is_some() || request.options != ClaimOptions::default() || request.kind != Kind::Key {
        let options = Box::new(FlatOptions::new(request.options, request.kind));
        claim.labels = Some(Extension::Claim(options, report, by).attach(claim.labels.as_ref()));
    }
    entry::Command::Claim(claim.into())
}

#[inline]
fn unpack_claim(claim: &Claim) -> Command<'_> {
    let logged_bytes = claim.labels.as_ref().map_or(0, Sealed::len);
    let Some((Extension::Claim(options, report, by), labels)) = claim.labels.as_ref().and_then(slot::split) else {
        let (options, kind) = Default::default();
        return Command::Claim(Request { claim: Cow::Borrowed(claim), options, kind, logged_bytes });
    };
    let (options, kind) = options.parse();
    let request = Request { claim: Cow::Owned(Claim { labels, ..claim.clone() }), options, kind, logged_bytes };
    match (report, by) {
        (Some(report), _) => Command::LateReport(request, report),
        (None, Some(by)) => Command::Cancel(request, by),
        (None, None) => Command::Claim(request),
    }
}

fn pack_owner(mut owner: OwnerCommand, option: Option<OwnerOption>) -> entry::Command {
    let extension = option.map(|option| match option {
        OwnerOption::Ended => Extension::Ended,
        OwnerOption::NeedsPerson => Extension::NeedsPerson,
        OwnerOption::Reached(steps) => Extension::Reached(steps),
        OwnerOption::CallEnded(ending, data) => Extension::CallEnded(ending, data),
        OwnerOption::Delayed(delay, has_ended) => Extension::Delayed(delay, has_ended),
        OwnerOption::Checked(is_refusal) => Extension::Checked(is_refusal),
        OwnerOption::Details(labels) => Extension::Details(labels, ResolverOptions::default()),
    });
    extend(&mut owner.actor, extension);
    entry::Command::Owner(owner.into())
}

#[inline]
fn unpack_owner(owner: &OwnerCommand) -> Command<'_> {
    let (option, actor) = match slot::split(&owner.actor) {
        Some((Extension::Ended, Some(actor))) => (OwnerOption::Ended, actor),
        Some((Extension::Reached(steps), Some(actor))) => (OwnerOption::Reached(steps), actor),
        Some((Extension::NeedsPerson, Some(actor))) => (OwnerOption::NeedsPerson, actor),
        Some((Extension::CallEnded(ending, data), Some(actor))) => (OwnerOption::CallEnded(ending, data), actor),
        Some((Extension::Delayed(delay, has_ended), Some(actor))) => (OwnerOption::Delayed(delay, has_ended), actor),
        Some((Extension::Checked(is_refusal), Some(actor))) => (OwnerOption::Checked(is_refusal), actor),
        Some((Extension::Details(labels, _), Some(actor))) => (OwnerOption::Details(labels), actor),
        _ => return Command::Owner(Cow::Borrowed(owner), None),
    };
    Command::Owner(Cow::Owned(OwnerCommand { actor, ..owner.clone() }), Some(option))
}

fn pack_investigate(mut investigate: Investigate, options: ResolverOptions) -> entry::Command {
    extend(&mut investigate.by.actor, unless_default(options).map(Extension::Resolver));
    entry::Command::Investigate(investigate.into())
}

fn unpack_investigate(investigate: &Investigate) -> Command<'_> {
    let Some((Extension::Resolver(options), Some(actor))) = slot::split(&investigate.by.actor) else {
        return Command::Investigate(Cow::Borrowed(investigate), ResolverOptions::default());
    };
    let by = Reconciler { actor, ..investigate.by };
    Command::Investigate(Cow::Owned(Investigate { by, ..investigate.clone() }), options)
}

fn pack_resolve(mut resolve: Resolve, options: ResolverOptions, labels: Option<OutcomeDetails>) -> entry::Command {
    let extension = match labels {
        Some(labels) => Some(Extension::Details(labels, options)),
        None => unless_default(options).map(Extension::Resolver),
    };
    extend(&mut resolve.by.actor, extension);
    entry::Command::Resolve(resolve.into())
}

fn pack_steer(mut steer: Resolve, steering: Steering) -> entry::Command {
    extend(&mut steer.by.actor, Some(Extension::Steering(steering)));
    entry::Command::Resolve(steer.into())
}

/// A correction brings no labels and no receipt.
fn pack_correction(mut correct: Resolve, OutcomeDetails { search, is_refusal, .. }: OutcomeDetails) -> entry::Command {
    extend(&mut correct.by.actor, Some(Extension::Correction(search, is_refusal)));
    entry::Command::Resolve(correct.into())
}

/// A wake is logged as a verdict, whose other fields are placeholders.
fn pack_wake(call: &RecordRef) -> entry::Command {
    entry::Command::Resolve(Box::new(Resolve {
        record: call.clone(),
        version: Position(0),
        verdict: Verdict::Unknown(Time(0)),
        by: Reconciler { actor: Extension::Wake.attach(None), digest: Default::default() },
        evidence: Sealed::default(),
        request_id: Uuid([0; 16]),
    }))
}

fn unpack_resolve(resolve: &Resolve) -> Command<'_> {
    let with = |actor| Cow::Owned(Resolve { by: Reconciler { actor, ..resolve.by }, ..resolve.clone() });
    match slot::split(&resolve.by.actor) {
        Some((Extension::Resolver(options), Some(actor))) => Command::Resolve(with(actor), options, None),
        Some((Extension::Details(labels, options), Some(actor))) => {
            Command::Resolve(with(actor), options, Some(labels))
        }
        Some((Extension::Steering(steering), Some(actor))) => Command::Steer(with(actor), steering),
        Some((Extension::Correction(search, is_refusal), Some(actor))) => {
            Command::Correct(with(actor), OutcomeDetails { search, is_refusal, ..OutcomeDetails::default() })
        }
        Some((Extension::Wake, _)) => Command::Wake(&resolve.record),
        _ => Command::Resolve(Cow::Borrowed(resolve), ResolverOptions::default(), None),
    }
}

fn pack_policy(mut set: PolicySet, patch: RecoveryPatch) -> entry::Command {
    extend(&mut set.actor, unless_default(patch).map(Extension::Policy));
    entry::Command::PolicySet(set.into())
}

fn unpack_policy(set: &PolicySet) -> Command<'_> {
    let Some((Extension::Policy(patch), Some(actor))) = slot::split(&set.actor) else {
        return Command::PolicySet(Cow::Borrowed(set), RecoveryPatch::default());
    };
    Command::PolicySet(Cow::Owned(PolicySet { actor, ..set.clone() }), patch)
}

fn pack_restored(mut restored: Restored, extension: Option<Extension<'_>>) -> entry::Command {
    extend(&mut restored.actor, extension);
    entry::Command::Restored(restored.into())
}

fn unpack_restored(restored: &Restored) -> Command<'_> {
    let with = |actor| Cow::Owned(Restored { actor, ..*restored });
    match slot::split(&restored.actor) {
        Some((Extension::GapStart(start), Some(actor))) => Command::Restored(with(actor), Some(start)),
        Some((Extension::Moved(start), Some(actor))) => Command::Moved(with(actor), start),
        _ => Command::Restored(Cow::Borrowed(restored), None),
    }
}

fn pack_statement(mut noted: Noted, statement: Extension<'_>) -> entry::Command {
    extend(&mut noted.actor, Some(statement));
    entry::Command::Noted(noted)
}

/// A reading is logged as a note, whose deed is a placeholder.
fn pack_clocks(leads: Leads) -> entry::Command {
    let actor = Extension::Clocks(leads).attach(None);
    entry::Command::Noted(Noted { deed: Deed::LeaderTransferred, actor, detail: Sealed::default() })
}

fn unpack_noted(noted: &Noted) -> Command<'_> {
    match slot::split(&noted.actor) {
        Some((Extension::Clocks(leads), _)) => Command::ClocksRead(leads),
        Some((Extension::ReceiptsTrusted, Some(actor))) => {
            Command::ReceiptsTrusted(Cow::Owned(Noted { actor, ..noted.clone() }))
        }
        Some((Extension::AllRecorded, Some(actor))) => {
            Command::AllRecorded(Cow::Owned(Noted { actor, ..noted.clone() }))
        }
        _ => Command::Noted(noted),
    }
}
