//! Another name under which a request may have run.

use std::{fmt, time::Duration};

use bytes::Bytes;
use semel_core::fingerprint::Fingerprint;
use semel_proto::v1;

/// A former identity, for [`Operation::formerly`](crate::Operation::formerly). Make one from the operation's old name.
#[derive(Clone)]
#[must_use]
pub struct Former(pub(crate) v1::FormerIdentity);

impl<T: Into<String>> From<T> for Former {
    fn from(operation: T) -> Self {
        Self(v1::FormerIdentity { operation: operation.into(), ..Default::default() })
    }
}

impl Former {
    /// The old principal, or `None` if there was none. Default: the claim's.
    pub fn principal(mut self, principal: Option<String>) -> Self {
        self.0.principal = Some(principal.unwrap_or_default());
        self
    }

    /// The old key. Default: the claim's.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.0.key = key.into();
        self
    }

    /// The request's fingerprint as the old code computed it, if that has changed too.
    pub fn fingerprint(mut self, fingerprint: Fingerprint) -> Self {
        let digest = Bytes::copy_from_slice(fingerprint.digest());
        self.0.fingerprints.push(v1::Fingerprint { scheme: fingerprint.scheme(), digest });
        self
    }

    /// Whether a claim also reserves this name (the default). Turn it off once no old code is running.
    pub fn reserve(mut self, reserve: bool) -> Self {
        self.0.reserve = Some(reserve);
        self
    }

    /// Stores the old fingerprints too, so that old code gets a replay instead of a conflict.
    pub fn keep_fingerprints(mut self, keep: bool) -> Self {
        self.0.keep_fingerprints = Some(keep);
        self
    }

    /// Says that several current identities had this one, and must not block each other.
    pub fn shared(mut self, shared: bool) -> Self {
        self.0.shared = Some(shared);
        self
    }

    /// Skips this identity if the token doesn't cover it. By default the claim is then forbidden.
    pub fn optional(mut self, optional: bool) -> Self {
        self.0.optional = Some(optional);
        self
    }

    /// Finds a record by this name only while it is open, and for this long after its completion.
    pub fn window(mut self, window: Duration) -> Self {
        self.0.window_s = Some(u32::try_from(window.as_secs()).unwrap_or(u32::MAX));
        self
    }
}

// Keys and principals are the callers' secrets.
impl fmt::Debug for Former {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Former").field("operation", &self.0.operation).finish_non_exhaustive()
    }
}
