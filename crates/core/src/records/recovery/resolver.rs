//! What an automatic resolver may settle, and on what grounds.

use bincode::{
    Decode, Encode,
    de::{BorrowDecode, BorrowDecoder, Decoder},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};

use super::{OnFailure, Recovery, Terms};
use crate::{
    records::{
        codec::tagged_words,
        command::{Reconciler, Sealed},
        extension::{Extension, Slot},
        record::Grant,
    },
    refusal::{Code, Refusal},
    services::selects,
};

tagged_words! {
    /// The grounds of a `no_effect` verdict, where they hold only for some records.
    Basis {
        /// There is no receipt, and earlier owners can no longer commit one.
        Receipt = 1 "receipt",
        /// The same, and the caller vouches that attempts which declared no method wrote receipts too.
        AdoptedReceipt = 2 "adopted_receipt",
    }
}

/// The extension of an investigation or a verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ResolverOptions {
    /// The services that an automatic resolver answers for (see [`selects`]). Empty for a person.
    pub services: Vec<String>,
    /// Of an investigation: the resolver may send the request again.
    pub resend: bool,
    /// Of a verdict.
    pub basis: Option<Basis>,
}

impl ResolverOptions {
    /// The `by.actor` of a command with these options. Without any, the command needs no feature level.
    pub fn attach(self, actor: Sealed) -> Sealed {
        if self == Self::default() { actor } else { Extension::Resolver(self).attach(Some(actor)) }
    }

    /// Separates a command's options from its author.
    pub(in crate::records) fn split(slot: &Slot, by: &Reconciler) -> (Self, Reconciler) {
        let options = match slot.extension() {
            Some(Extension::Resolver(options)) => options.clone(),
            Some(Extension::Labelled(labelled)) => labelled.resolver.clone(),
            _ => Self::default(),
        };
        (options, Reconciler { actor: slot.actor(&by.actor), digest: by.digest })
    }

    pub(in crate::records) fn is_automatic(&self) -> bool {
        !self.services.is_empty()
    }

    /// R18.
    pub(in crate::records) fn check_service(&self, grant: &Grant) -> Result<(), Refusal> {
        if selects(&self.services, Terms::of(grant).service.as_deref()) || planted!(ServiceIgnored) {
            return Ok(());
        }
        let detail =
            "the record belongs to another service; leave it to that service's resolver, or name it in services";
        Err(Refusal::new(Code::WrongState, detail))
    }

    /// Whether a `no_effect` verdict has fenced off every earlier attempt, so that it need not wait for them.
    ///
    /// # Errors
    /// R17: it rests on a missing receipt that the record never promised.
    pub(in crate::records) fn has_fenced_owners(&self, grant: &Grant) -> Result<bool, Refusal> {
        match (self.basis, Recovery::of(grant).map(|recovery| recovery.on_failure)) {
            (Some(_), Some(OnFailure::Receipt)) => Ok(true),
            (None, _) | (Some(Basis::AdoptedReceipt), None) => Ok(false),
            _ if planted!(ReceiptAssumed) => Ok(false),
            _ => Err(Refusal::new(
                Code::WrongState,
                "the attempt did not declare on_failure=receipt, so a missing receipt does not show that it had no \
                 effect; check the effect itself and resolve the record",
            )),
        }
    }
}
