//! What the name of a header or query parameter says about its value.

use crate::protocol::rules;

/// What else tells the callers of an MCP tool apart, as a part of a name or as all of it. Scheme 3 depends on both lists.
const CALLER_WORDS: &[&str] =
    &["actor", "agentid", "caller", "chat", "conversation", "member", "owner", "person", "team", "thread", "workspace"];
const CALLER_NAMES: &[&str] = &["org", "sub", "uid"];

/// A name in lower case, without `-` and `_`.
pub(crate) struct Words(String);

impl Words {
    pub(crate) fn of(name: impl AsRef<[u8]>) -> Self {
        Self(
            name.as_ref()
                .iter()
                .filter(|byte| !b"-_".contains(byte))
                .map(|byte| char::from(byte.to_ascii_lowercase()))
                .collect(),
        )
    }

    fn has(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.0.contains(word))
    }

    /// Whether it identifies the caller, by the words of scheme 2.
    pub(crate) fn is_credential(&self) -> bool {
        self.has(rules::SCHEME2_CREDENTIAL_WORDS) && !self.has(rules::SCHEME2_CREDENTIAL_EXCEPTIONS)
    }

    /// The same with the default `credential_headers`.
    pub(crate) fn is_credential_header(&self) -> bool {
        let is_added = if rules::ADDED_CREDENTIAL_ENDINGS.iter().any(|ending| self.0.ends_with(ending)) {
            !self.has(rules::ADDED_CREDENTIAL_EXCEPTIONS)
        } else {
            self.has(rules::ADDED_CREDENTIAL_WORDS) && !self.has(rules::SCHEME2_CREDENTIAL_EXCEPTIONS)
        };
        is_added || self.is_credential()
    }

    /// Whether a member of an MCP call's `_meta` may say whose call it is.
    pub(crate) fn names_caller(&self) -> bool {
        self.is_credential_header() || self.has(CALLER_WORDS) || CALLER_NAMES.contains(&self.0.as_str())
    }

    pub(crate) fn is_secret(&self) -> bool {
        self.has(rules::SECRET_WORDS) || rules::SECRET_NAMES.contains(&self.0.as_str())
    }

    /// Whether a webhook's credential header may change before a redelivery.
    pub(crate) fn is_rotating(&self) -> bool {
        self.is_secret() || self.has(rules::WEBHOOK_ROTATING_WORDS)
    }

    /// Whether a webhook's query parameter may change before a redelivery.
    pub(crate) fn is_volatile(&self) -> bool {
        self.is_secret()
            || self.has(rules::WEBHOOK_VOLATILE_WORDS)
            || rules::WEBHOOK_VOLATILE_NAMES.contains(&self.0.as_str())
    }
}
