//! The extension slot of commands and records (feature level 5 and later).
//!
//! The structs of release 0.2.0 are public and cannot gain fields. What later levels add travels in one of their
//! sealed fields instead: under a reserved key id, that field holds its usual content and an [`Extension`]. Claims and
//! grants use `labels`, other commands their actor. See FORMAT.md.

mod tagged;

use bytes::Bytes;
use tagged::Tagged;

use super::{
    bundle,
    clocks::Leads,
    codec::{self, Blob},
    command::{CallerCommand, Command, Sealed},
    former::Reservation,
    late_report::PROOF_LEVEL,
    recovery::{ClaimOptions, RECOVERY_LEVEL, RecoveryPatch, ResolverOptions, Terms},
    reseal::Resealed,
    search::Labelled,
    state::Globals,
};
use crate::id::Time;

/// Data keys are numbered from 1 and never reach this id.
const KEY_ID: u32 = u32::MAX;

/// What an extended field adds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    /// To a claim's labels.
    Claim(ClaimOptions),
    /// To a grant's labels.
    Grant(Terms),
    /// To the actor of an in-flight suspend: the handler has stopped. Of a release: earlier attempts are fenced off.
    Ended(()),
    /// To the actor of an investigation or a verdict.
    Resolver(ResolverOptions),
    /// To the actor of a policy change.
    Policy(RecoveryPatch),
    /// In the place of the identity of a trace.
    Reservation(Reservation),
    /// To the actor of a restore: the time of the last write that is certainly not lost.
    GapStart(Time),
    /// In the place of the actor of a note, which then only records what the members' clocks show.
    Clocks(Leads),
    /// To the actor of a completion or a verdict.
    Labelled(Labelled),
}

impl Extension {
    /// Returns `field` with this extension attached.
    pub fn attach(self, field: Option<Sealed>) -> Sealed {
        Sealed { key_id: KEY_ID, bytes: Blob(codec::encode(&(Tagged::from(self), field))) }
    }
}

/// A command's extension slot. [`apply`](super::apply()) decodes it once, and hands it to the transition.
#[derive(Debug, Default)]
pub struct Slot(Option<(Extension, Option<Sealed>)>);

impl Slot {
    /// Decodes the slot of a command.
    pub fn of(command: &Command) -> Self {
        Self::in_field(slot_field(command))
    }

    pub(super) fn in_field(field: Option<&Sealed>) -> Self {
        Self(field.and_then(split))
    }

    /// The extension, if the command has one.
    pub fn extension(&self) -> Option<&Extension> {
        self.0.as_ref().map(|(extension, _)| extension)
    }

    /// The usual content of `field`, which is the one that holds this slot.
    pub(super) fn content<'a>(&'a self, field: Option<&'a Sealed>) -> Option<&'a Sealed> {
        self.0.as_ref().map_or(field, |(_, content)| content.as_ref())
    }

    /// The actor without its extension, as history and audit rows store it.
    pub(super) fn actor(&self, field: &Sealed) -> Sealed {
        self.content(Some(field)).cloned().unwrap_or_default()
    }

    /// Everything that is encrypted in `field`, which is the one that holds this slot.
    pub(super) fn encrypted<'a>(&'a self, field: Option<&'a Sealed>) -> impl Iterator<Item = &'a Sealed> {
        let (one, two) = match self.extension() {
            Some(Extension::Claim(options)) => {
                let outcome = options.report.as_ref().map(|report| [&report.outcome.meta, &report.outcome.body]);
                let cancellation = options.cancellation.as_ref().map(|by| [&by.actor, &by.evidence]);
                (options.request.as_ref(), outcome.or(cancellation))
            }
            Some(Extension::Labelled(labelled)) => (labelled.labels.as_ref(), None),
            _ => (None, None),
        };
        self.content(field).into_iter().chain(one).chain(two.into_iter().flatten())
    }
}

pub(super) fn is_extended(field: &Sealed) -> bool {
    field.key_id == KEY_ID
}

/// Whether a field has an extension that needs level 6. It is not decoded for that.
pub(super) fn is_of_level_6(field: &Sealed) -> bool {
    is_extended(field) && Tagged::level(&field.bytes.0) == PROOF_LEVEL
}

/// Whether a grant's field has [`Extras`](super::recovery::Extras). It is not decoded for that.
pub(super) fn has_extras(field: &Sealed) -> bool {
    is_extended(field) && Tagged::has_extras(&field.bytes.0)
}

/// The extension and the usual content of an extended field.
pub(super) fn split(field: &Sealed) -> Option<(Extension, Option<Sealed>)> {
    let (tagged, content): (Tagged, _) = is_extended(field).then(|| codec::decode(&field.bytes.0).ok())??;
    Some((tagged.into(), content))
}

/// The usual content of a field, whether or not it is extended.
pub fn content(field: Option<&Sealed>) -> Option<Sealed> {
    let field = field?;
    split(field).map_or_else(|| Some(field.clone()), |(_, content)| content)
}

/// The globals as stored. From level 5, each level has a version that older releases refuse to open: they would apply
/// commands to the state by their own rules until they noticed the feature level.
pub fn encode_globals(globals: &Globals) -> Bytes {
    let mut bytes = Vec::new();
    codec::encode_onto(globals, &mut bytes);
    if globals.has_level(PROOF_LEVEL) {
        bytes[0] = codec::LATEST_VERSION;
    } else if globals.has_level(RECOVERY_LEVEL) {
        bytes[0] = codec::EXTENDED_VERSION;
    }
    bytes.into()
}

/// The field of a command that holds its slot.
fn slot_field(command: &Command) -> Option<&Sealed> {
    macro_rules! field_of {
        ($Enum:ident, $command:expr) => {
            match $command {
                $Enum::Claim(claim) => claim.labels.as_ref(),
                $Enum::Owner(owner) => Some(&owner.actor),
                $Enum::Investigate(investigate) => Some(&investigate.by.actor),
                $Enum::Resolve(resolve) => Some(&resolve.by.actor),
                $Enum::PolicySet(set) => Some(&set.actor),
                _ => None,
            }
        };
    }
    match command {
        Command::ByToken(by) => field_of!(CallerCommand, &by.command),
        Command::Restored(restored) => Some(&restored.actor),
        Command::Noted(noted) => Some(&noted.actor),
        command => field_of!(Command, command),
    }
}

/// The feature level that a command's extension or [`bundle`] needs, if it has one.
pub(super) fn level(command: &Command) -> Option<u32> {
    if let Some(field) = slot_field(command).filter(|field| is_extended(field)) {
        return Some(Tagged::level(&field.bytes.0));
    }
    let has_bundle = match command {
        Command::Claim(claim) => bundle::is_reference(&claim.actor),
        Command::ByToken(by) => {
            matches!(&by.command, CallerCommand::Claim(claim) if bundle::is_reference(&claim.actor))
        }
        Command::Resealed(resealed) => matches!(&**resealed, Resealed::Record(record)
            if record.fields.iter().any(|one| bundle::is_reference(&one.field))),
        _ => false,
    };
    has_bundle.then_some(RECOVERY_LEVEL)
}

/// The tag in front of a command that an older release must stop at. Level 6 changes the rules for commands without
/// an extension too, so release 0.3.0 must stop where that level begins.
pub(super) fn prefix(command: &Command) -> Option<u8> {
    let reached = match command {
        Command::FeatureRaised(raised) => raised.level,
        Command::Init(init) => init.feature_level,
        Command::SealedInit(sealed) => sealed.init.feature_level,
        _ => return level(command).map(|level| if level >= PROOF_LEVEL { 30 } else { 29 }),
    };
    (reached >= PROOF_LEVEL).then_some(30)
}
