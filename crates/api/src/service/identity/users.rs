//! Decides which user each name in a request belongs to (R28). The state machine sees only hashes, so principals are
//! compared here.
//!
//! Entry points store a user's id either readable or as its hex SHA-256. A readable id that looks like a hash can therefore
//! be another user's hashed id. From feature level 9, a claim says which of its names are hashed, and they are stored as
//! such. A name without that statement may be either user's, so it is blocked for both.

use semel_core::id::{Principal, RecordId, hex};
use semel_records::data::{Head, NameOwner};
use sha2::{Digest, Sha256};

use crate::service::{replica::names::Names, request::ClaimRequest};

/// The fingerprint schemes of routes and of durable functions. Only these hash a user's id. A route's record has scheme 3
/// alone if it was rebuilt from the late report of a step.
const HASHING_SCHEMES: [u32; 3] = [2, 3, 6];

/// The principals of a request's names.
pub(crate) struct User<'a> {
    own: &'a str,
    /// Those that differ from its own.
    others: Vec<&'a str>,
}

impl<'a> User<'a> {
    /// The user of a call that gives one name.
    pub(crate) fn named(own: &'a str) -> Self {
        Self { own, others: Vec::new() }
    }

    pub(crate) fn of(request: &'a ClaimRequest) -> Self {
        let mut user = Self::named(request.record.principal.as_str());
        for principal in request.recovery.formerly.iter().map(|former| former.record.principal.as_str()) {
            if !user.lists(principal) {
                user.others.push(principal);
            }
        }
        user
    }

    /// Whose a listed name with this principal is. `hashed_id` is the principal that is known to be hashed.
    pub(crate) fn owner(&self, names: &Names, principal: &str, hashed_id: Option<&str>) -> NameOwner {
        if self.is_foreign(principal) {
            // Two forms of one user's id count as two users here. They meet under their own names.
            return NameOwner::User(names.user(self.own));
        }
        let is_lookalike = !self.others.is_empty() && looks_hashed(principal) && self.lists(&hash(principal));
        match hashed_id {
            _ if is_lookalike => NameOwner::Readable,
            Some(hashed) if hashed == principal => NameOwner::Hashed,
            _ => NameOwner::Named,
        }
    }

    /// Whether a principal is neither form of this user's id.
    pub(crate) fn is_foreign(&self, principal: &str) -> bool {
        principal != self.own && hash(principal) != self.own && principal != hash(self.own)
    }

    /// Whether a record with this principal, to which a reservation has led, is another user's. The caller then neither
    /// owns it nor sees anything of it. Fingerprints can't tell, because a user's cover no credentials.
    pub(crate) fn is_other(&self, holder: &str) -> bool {
        if holder.is_empty() || self.lists(holder) {
            return false;
        }
        let hashed = hash(holder);
        if self.lists(&hashed) {
            // That is the holder's hashed id, unless the request says that it is its own readable one.
            return self.lists(&hash(&hashed));
        }
        // Old code may follow its own name to the principal that new code has given it.
        let is_shared = self.own.is_empty() || self.others.iter().any(|other| self.is_foreign(other));
        is_shared || (looks_hashed(self.own) && hash(self.own) == holder)
    }

    fn lists(&self, principal: &str) -> bool {
        principal == self.own || self.others.contains(&principal)
    }
}

/// The principal that a claim declares to be its user's hashed id, or has derived from the id that it lists too. A former
/// name that is not optional comes from the application, which may use that hash as the id.
pub(crate) fn hashed_id(request: &ClaimRequest) -> Option<&str> {
    let own = Some(request.record.principal.as_str()).filter(|own| !own.is_empty())?;
    if request.recovery.has_hashed_id {
        return Some(own);
    }
    let derived = request.recovery.formerly.iter().filter(|former| former.optional);
    let mut others = derived.map(|former| former.record.principal.as_str()).filter(|id| !["", own].contains(id));
    others.find_map(|other| (hash(other) == own).then_some(own).or_else(|| (hash(own) == other).then_some(other)))
}

pub(crate) fn hash(id: &str) -> String {
    hex(&Sha256::digest(id))
}

/// The same name with the hash of its principal.
pub(super) fn with_hashed_id(id: &RecordId) -> RecordId {
    let principal = Principal::parse(&hash(id.principal.as_str())).expect("a hash is a principal");
    RecordId { principal, ..id.clone() }
}

/// Whether a stored principal is this id in either form. An id that looks hashed counts only as it is, because its hash
/// would be another user's.
pub fn is_form_of(stored: &str, id: &str) -> bool {
    stored == id || (looks_hashed(stored) && !looks_hashed(id) && stored == hash(id))
}

/// Whether a record's principal may be the hash of its user's id, if its claim did not say. This is only a reason to refuse.
pub(crate) fn may_have_hashed_id(principal: &str, head: &Head) -> bool {
    looks_hashed(principal) && head.terms.owner != NameOwner::Readable && has_hashing_scheme(head)
}

pub(crate) fn has_hashing_scheme(head: &Head) -> bool {
    let mut schemes = head.grant().into_iter().flat_map(|grant| &grant.fingerprints.keyed);
    schemes.any(|(scheme, _)| HASHING_SCHEMES.contains(scheme))
}

/// Whether an id has the form of a hex SHA-256.
pub fn looks_hashed(id: &str) -> bool {
    id.len() == 64 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
