//! The few compatibility shims that only this crate can define: a released method of [`Service`] with its argument, and
//! the generated gRPC server of release 0.2.0. All others are in the `semel` crate, in `src/compat`.
#![allow(missing_docs, reason = "each item is documented at the current item of the same name")]

use semel_core::{
    fingerprint::Fingerprint,
    id::{Time, Uuid},
    records::data::LapseRule,
    refusal::Refusal,
};
use semel_proto::{v1, wire};

use crate::{
    auth::Caller,
    service::{
        Admitted, Log, Service,
        request::{self as current, Labels, RecordName},
    },
};

#[allow(clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod generated {
    include!(concat!(env!("OUT_DIR"), "/v1/semel.v1.rs"));
}

/// Declares a released struct and its conversions. Added fields get their default in one direction, and are dropped in
/// the other.
#[macro_export]
macro_rules! frozen {
    ($($(#[$meta:meta])? $Name:ident { $($field:ident: $Type:ty $(=> $convert:ident)?,)* } added { $($added:ident),* })*) => {$(
        #[derive(Clone, Debug, PartialEq)]
        $(#[$meta])?
        pub struct $Name { $(pub $field: $Type,)* }

        impl From<$Name> for current::$Name {
            fn from($Name { $($field,)* }: $Name) -> Self {
                $($(let $field = super::$convert($field);)?)*
                Self { $($field,)* $($added: Default::default(),)* }
            }
        }

        impl From<current::$Name> for $Name {
            fn from(current::$Name { $($field,)* .. }: current::$Name) -> Self {
                $($(let $field = super::$convert($field);)?)*
                Self { $($field,)* }
            }
        }
    )*};
}

frozen! {
    #[derive(Eq)] ClaimRequest {
        record: RecordName, fingerprints: Vec<Fingerprint>, attempt_id: Option<Uuid>, lease_ms: Option<u32>,
        wait_ms: u32, staged: bool, on_lapse: Option<LapseRule>, labels: Labels, first_sent_at: Option<Time>,
        replay_s: Option<u32>, evidence_s: Option<u32>, ttl_ms: Option<u32>,
    } added { recovery }
}

impl TryFrom<v1::ClaimRequest> for ClaimRequest {
    type Error = Refusal;

    fn try_from(message: v1::ClaimRequest) -> Result<Self, Refusal> {
        current::ClaimRequest::try_from(wire::ClaimRequest::from(message)).map(Self::from)
    }
}

impl<L: Log> Service<L> {
    pub async fn admit(&self, caller: &Caller, request: &mut ClaimRequest) -> Result<Option<Admitted<'_>>, Refusal> {
        let mut current = request.clone().into();
        let admitted = self.admit_claim(caller, &mut current).await;
        *request = current.into();
        admitted
    }
}
