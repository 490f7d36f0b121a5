//! The recovery settings of a claim. The store applies them; the client only checks their form.

use std::{fmt, str::FromStr};

use semel_core::limits::SERVICE_BYTES_MAX;
use semel_proto::v1;

use crate::Error;

/// How a key recovers after an attempt fails: by an error, a time-out or a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFailure {
    /// Retries are blocked until a resolver or a person settles the key.
    Hold,
    /// The provider deduplicates by the downstream key, so a retry runs at once. Needs
    /// [`resend_for`](crate::Operation::resend_for).
    Resend,
    /// A repeat is harmless, so a retry runs once the failed handler has ended, or after `effect_ms_max`.
    Retry,
    /// The effect commits together with a receipt, which a retry reads first. The module `receipts` sets it.
    Receipt,
}

impl OnFailure {
    const ALL: [Self; 4] = [Self::Hold, Self::Resend, Self::Retry, Self::Receipt];

    /// The name in the API and in settings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hold => "hold",
            Self::Resend => "resend",
            Self::Retry => "retry",
            Self::Receipt => "receipt",
        }
    }

    pub(crate) fn to_wire(self) -> v1::OnFailure {
        match self {
            Self::Hold => v1::OnFailure::Hold,
            Self::Resend => v1::OnFailure::Resend,
            Self::Retry => v1::OnFailure::Retry,
            Self::Receipt => v1::OnFailure::Receipt,
        }
    }

    pub(crate) fn from_wire(method: v1::OnFailure) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.to_wire() == method)
    }
}

impl FromStr for OnFailure {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|known| known.as_str().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| Error::setting("on_failure", "must be hold, resend or retry"))
    }
}

impl fmt::Display for OnFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Checks the name of a service.
#[doc(hidden)]
pub fn check_service(name: &str) -> Result<(), Error> {
    if (1..=SERVICE_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'*')
    {
        return Ok(());
    }
    let problem = format!("must be 1 to {SERVICE_BYTES_MAX} ASCII characters without spaces or `*`, such as checkout");
    Err(Error::setting("service", problem))
}

/// Rejects the settings that are wrong under every policy.
pub(crate) fn check_claim(claim: &v1::ClaimRequest) -> Result<(), Error> {
    claim.service.as_deref().map_or(Ok(()), check_service)?;
    let (option, problem) = match (OnFailure::from_wire(claim.on_failure()), claim.resend_for_s) {
        (Some(OnFailure::Resend), None) | (Some(OnFailure::Resend) | None, Some(0)) => (
            "resend_for",
            "resend needs the time for which the provider remembers a key, less a margin: 23 hours for a day",
        ),
        (Some(method), Some(_)) if method != OnFailure::Resend => {
            ("resend_for", "applies only if on_failure is resend; set that, or remove resend_for")
        }
        _ => return Ok(()),
    };
    Err(Error::setting(option, problem))
}
