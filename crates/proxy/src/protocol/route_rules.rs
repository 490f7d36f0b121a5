//! Per-route settings beyond those of [`Route`](crate::route::Route).
//!
//! `Route` is public, and these are not.

use std::time::Duration;

use http::{HeaderName, Method};

use crate::protocol::{
    key_source::{KeyRecipe, KeySource},
    recovery::Recovery,
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// `principal = "shared"`: credentials are not part of the fingerprint.
    pub shared: bool,
    /// Credential headers beyond those that are recognized by name.
    pub credential_headers: Vec<HeaderName>,
    /// Whether a listed login header counts for users and webhooks too. Set only to find the records of release 0.6.0.
    pub counts_logins: bool,
    /// Cookie names, or their start followed by `*`.
    pub ignore_cookies: Vec<String>,
    /// Overrides the proxy's tenant.
    #[cfg(feature = "server")]
    pub tenant: Option<super::who::Source>,
    /// Overrides the proxy's principal.
    #[cfg(feature = "server")]
    pub principal: Option<super::who::PrincipalSource>,
    /// With `auth = false`: the only method and path, as sent, that `auth_url` is not asked about.
    #[cfg(feature = "server")]
    pub public: Option<String>,
    pub hash_principal: bool,
    /// Earlier names of the operation.
    pub formerly: Vec<String>,
    pub upgrade: Upgrade,
    /// The methods of a route without a pattern, if not the default ones.
    pub methods: Option<Vec<Method>>,
    /// Where the key is if no key header has one. The first recipe that finds a key wins.
    pub key_from: Vec<KeyRecipe>,
    /// Where release 0.2.0 found the key, if the preset has changed since.
    pub former_key_from: Vec<KeyRecipe>,
    pub subscriber_headers: Vec<HeaderName>,
    pub duplicate_window: Option<Duration>,
    /// `fingerprint = "none"`.
    pub key_only: bool,
    pub traffic: Traffic,
    /// `input_required = "release"`.
    pub releases_questions: bool,
    /// The GraphQL argument with the key, if not the default one.
    #[cfg(feature = "server")]
    pub key_argument: Option<String>,
    pub upstream_key_header: Option<HeaderName>,
    /// Statuses that are recorded whatever the default is.
    pub record_statuses: Vec<u16>,
    /// Further statuses after which the handler may still be running.
    pub in_flight_statuses: Vec<u16>,
    /// How long a retry without `Prefer: wait` waits for the first request.
    pub wait: Option<Duration>,
    pub errors: ErrorFormat,
    /// Origins that may read the proxy's own responses. `None`: follow the upstream.
    pub cors_origins: Option<Vec<String>>,
    pub recovery: Recovery,
    /// Index into the configuration's resolvers.
    pub resolver: Option<usize>,
}

impl Rules {
    /// Whether callers are told apart without a principal. A webhook's keys are scoped by their subscriber.
    pub(crate) fn states_callers(&self) -> bool {
        self.shared || !self.credential_headers.is_empty() || self.traffic == Traffic::Webhook
    }

    pub(crate) fn key_sources(&self) -> impl Iterator<Item = &KeySource> {
        self.key_from.iter().flat_map(KeyRecipe::sources)
    }

    /// The fields that the fingerprint leaves out, because a duplicate has another key there.
    pub(crate) fn uncounted(&self) -> impl Iterator<Item = &KeySource> {
        self.key_sources().filter(|_| self.duplicate_window.is_some())
    }

    pub(crate) fn is_uncounted_header(&self, name: &HeaderName) -> bool {
        self.uncounted().any(|source| matches!(source, KeySource::Header(own) if own == name))
    }
}

/// How far an upgrade from release 0.2.0 or earlier has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Upgrade {
    /// Their records are still looked for. No old instance may be running.
    #[default]
    Read,
    /// The evidence window of the last old record is over.
    Done,
}

/// What kind of requests a route carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Traffic {
    #[default]
    Api,
    Webhook,
    JsonRpc,
    GraphQl,
}

impl Traffic {
    /// Whether the body says what is called.
    pub(crate) fn has_calls(self) -> bool {
        matches!(self, Self::JsonRpc | Self::GraphQl)
    }
}

/// The body of the proxy's own errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorFormat {
    /// `application/problem+json` (RFC 9457).
    #[default]
    Problem,
    /// The shape that Stripe's and OpenAI's SDKs read.
    Stripe,
}
