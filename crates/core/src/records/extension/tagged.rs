//! The bytes of extensions. A value that uses nothing of feature level 6 is written in its level 5 form.

use bincode::{
    Decode, Encode,
    de::{BorrowDecode, BorrowDecoder, Decoder},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};

use super::Extension;
use crate::{
    id::{Time, Uuid},
    records::{
        clocks::Leads,
        codec::tagged_values,
        command::{KeyedDigest, Sealed},
        former::{Holder, Identities, Identity, Name, Reservation},
        late_report::PROOF_LEVEL,
        recovery::{ClaimOptions, Extras, OnFailure, RECOVERY_LEVEL, Recovery, RecoveryPatch, ResolverOptions, Terms},
        search::{Labelled, Term},
    },
};

tagged_values! {
    /// An [`Extension`] as it is encoded.
    Tagged {
        ClaimOfLevel5(ClaimOfLevel5) = 1,
        GrantOfLevel5((Option<String>, Option<Recovery>, Option<Sealed>)) = 2,
        Ended(()) = 3,
        Resolver(ResolverOptions) = 4,
        Policy(RecoveryPatch) = 5,
        ReservationOfLevel5(Vec<Name>) = 6,
        GapStart(Time) = 7,
        Claim(ClaimOptions) = 8,
        Grant(Terms) = 9,
        Reservation(Reservation) = 10,
        Clocks(Leads) = 11,
        GrantWithExtras((Terms, Vec<Term>, bool)) = 12,
        Labelled(Labelled) = 13,
    }
}

impl Tagged {
    /// The feature level of an encoded extension, by the tag that follows its version byte.
    pub(super) fn level(bytes: &[u8]) -> u32 {
        if bytes.get(1).is_some_and(|tag| *tag >= 8) { PROOF_LEVEL } else { RECOVERY_LEVEL }
    }

    pub(super) fn has_extras(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&12)
    }
}

impl From<Extension> for Tagged {
    fn from(extension: Extension) -> Self {
        match extension {
            Extension::Claim(options) if options.needs_proof_level() => Self::Claim(options),
            Extension::Claim(options) => Self::ClaimOfLevel5(options.into()),
            Extension::Grant(mut terms) if terms.extras != Extras::default() => {
                let Extras { search, is_cancelled } = std::mem::take(&mut terms.extras);
                Self::GrantWithExtras((terms, search, is_cancelled))
            }
            Extension::Grant(terms) if terms.needs_proof_level() => Self::Grant(terms),
            Extension::Grant(terms) => Self::GrantOfLevel5((terms.service, terms.recovery, terms.request)),
            Extension::Reservation(Reservation { holders }) if holders.iter().all(Holder::is_unbound) => {
                Self::ReservationOfLevel5(holders.into_iter().map(|holder| holder.name).collect())
            }
            Extension::Reservation(reservation) => Self::Reservation(reservation),
            Extension::Ended(()) => Self::Ended(()),
            Extension::Resolver(options) => Self::Resolver(options),
            Extension::Policy(patch) => Self::Policy(patch),
            Extension::GapStart(time) => Self::GapStart(time),
            Extension::Clocks(leads) => Self::Clocks(leads),
            Extension::Labelled(labelled) => Self::Labelled(labelled),
        }
    }
}

impl From<Tagged> for Extension {
    fn from(tagged: Tagged) -> Self {
        match tagged {
            Tagged::ClaimOfLevel5(claim) => Self::Claim(claim.into()),
            Tagged::Claim(options) => Self::Claim(options),
            Tagged::GrantOfLevel5((service, recovery, request)) => {
                Self::Grant(Terms { service, recovery, request, ..Terms::default() })
            }
            Tagged::Grant(terms) => Self::Grant(terms),
            Tagged::ReservationOfLevel5(names) => {
                Self::Reservation(Reservation { holders: names.into_iter().map(Holder::unbound).collect() })
            }
            Tagged::Reservation(reservation) => Self::Reservation(reservation),
            Tagged::Ended(()) => Self::Ended(()),
            Tagged::Resolver(options) => Self::Resolver(options),
            Tagged::Policy(patch) => Self::Policy(patch),
            Tagged::GapStart(time) => Self::GapStart(time),
            Tagged::Clocks(leads) => Self::Clocks(leads),
            Tagged::GrantWithExtras((terms, search, is_cancelled)) => {
                Self::Grant(Terms { extras: Extras { search, is_cancelled }, ..terms })
            }
            Tagged::Labelled(labelled) => Self::Labelled(labelled),
        }
    }
}

/// The name, fingerprints, `reserve`, `shared` and window of an [`Identity`].
type IdentityOfLevel5 = (Name, Vec<(u32, KeyedDigest)>, bool, bool, Option<u32>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimOfLevel5 {
    on_failure: Option<OnFailure>,
    resend_for_s: Option<u32>,
    service: Option<String>,
    request: Option<Sealed>,
    never_retake: bool,
    within: Option<Uuid>,
    all: Vec<IdentityOfLevel5>,
    kept_schemes: Vec<u32>,
    read_only: bool,
    created_at: Option<Time>,
}

impl From<ClaimOptions> for ClaimOfLevel5 {
    fn from(options: ClaimOptions) -> Self {
        let ClaimOptions { on_failure, resend_for_s, service, request, never_retake, created_at, .. } = options;
        let Identities { within, all, kept_schemes, read_only } = options.identities;
        let all = all.into_iter().map(|one| (one.name, one.fingerprints, one.reserve, one.shared, one.window_s));
        let all = all.collect();
        Self {
            on_failure,
            resend_for_s,
            service,
            request,
            never_retake,
            within,
            all,
            kept_schemes,
            read_only,
            created_at,
        }
    }
}

impl From<ClaimOfLevel5> for ClaimOptions {
    fn from(claim: ClaimOfLevel5) -> Self {
        let ClaimOfLevel5 { on_failure, resend_for_s, service, request, never_retake, created_at, .. } = claim;
        let identity = |(name, fingerprints, reserve, shared, window_s)| Identity {
            fingerprints,
            reserve,
            shared,
            window_s,
            ..Identity::named(name)
        };
        let identities = Identities {
            within: claim.within,
            all: claim.all.into_iter().map(identity).collect(),
            kept_schemes: claim.kept_schemes,
            read_only: claim.read_only,
        };
        Self { on_failure, resend_for_s, service, request, never_retake, identities, created_at, ..Self::default() }
    }
}
