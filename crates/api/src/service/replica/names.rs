//! From names to what is proposed: keyed hashes and digests under a tenant's index key, downstream keys, sealed fields.
//! Nothing is hashed under a key whose entry isn't applied.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use semel_core::{
    fingerprint::Fingerprint,
    id::{self, Fence, KeyedHash, Operation, RecordId, Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec,
    data::{Blob, KEPT_REQUEST_FENCE, KeyedDigest, ProposedOutcome, ProposedPoint, RecordRef, Sealed, SearchTerm},
};
use semel_runtime::traces;
use semel_storage::encryption::{Cipher, Field, Subject};

use super::mac::KeyedMac;
use crate::service::request::{self, Headers, Labels};

/// How every downstream key starts.
pub(crate) const DOWNSTREAM_KEY_PREFIX: &str = "sml_";

/// How many of a tenant's operations have their hash cached.
const OPERATIONS_CACHED_MAX: usize = 16;

/// A tenant's keys: the index key, ready to hash with, and what seals its fields.
pub(crate) struct Names {
    /// The one copy that all records of the tenant are named with: it is compared by its address.
    tenant: Tenant,
    mac: KeyedMac,
    /// Under the cluster's secret behind downstream keys.
    downstream: KeyedMac,
    cipher: Arc<Cipher>,
    /// The newest first.
    operations: Mutex<VecDeque<(Operation, KeyedHash)>>,
}

fn subject(record: &RecordRef) -> Subject {
    Subject::Record(record.record)
}

impl Names {
    pub(crate) fn of(tenant: Tenant, index_key: &[u8], downstream_secret: &[u8], cipher: Arc<Cipher>) -> Self {
        let index_key = if planted!(TenantLeftOut) { b"of all tenants" } else { index_key };
        let (mac, downstream) = (KeyedMac::new(index_key), KeyedMac::new(downstream_secret));
        Self { tenant, mac, downstream, cipher, operations: Mutex::default() }
    }

    /// What seals what stands in no record.
    pub(crate) fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn digest(&self, label: &[u8], content: &[u8]) -> KeyedDigest {
        self.mac.digest(&[label, content])
    }

    fn hash(&self, label: &[u8], content: &[u8]) -> KeyedHash {
        let digest = self.digest(label, content);
        KeyedHash(digest[..16].try_into().expect("16 of 32 bytes"))
    }

    /// Keyed hash of an operation.
    pub(crate) fn operation(&self, operation: &Operation) -> KeyedHash {
        if let Some((_, hash)) = self.operations.lock().iter().find(|(cached, _)| cached == operation) {
            return *hash;
        }
        let mut joined = Vec::with_capacity(operation.as_str().len() + 4);
        id::join(&mut joined, operation.as_str().as_bytes());
        let hash = self.hash(b"op", &joined);
        let mut operations = self.operations.lock();
        operations.truncate(OPERATIONS_CACHED_MAX - 1);
        operations.push_front((operation.clone(), hash));
        hash
    }

    /// Where a record stands, and its joined identity.
    pub(crate) fn record(&self, of: &RecordId) -> (RecordRef, Bytes) {
        let joined = of.joined();
        let record = self.hash(b"id", &joined);
        traces::record(&record.0);
        let operation = self.operation(&of.operation);
        if planted!(TenantLeftOut) {
            let tenant = Tenant::parse("acme").expect("it is a tenant's name");
            let record = self.hash(b"id", of.key.as_str().as_bytes());
            return (RecordRef { tenant, operation, record }, joined.into());
        }
        (RecordRef { tenant: self.tenant.clone(), operation, record }, joined.into())
    }

    /// A fingerprint's scheme, and its digest keyed to compare.
    pub(crate) fn fingerprint(&self, plain: &Fingerprint) -> (u32, KeyedDigest) {
        (plain.scheme(), self.mac.digest(&[b"fp", &plain.scheme().to_be_bytes(), plain.digest()]))
    }

    /// Keyed digest of an actor's name, to tell one reconciler from another.
    pub(crate) fn actor(&self, actor: &str) -> KeyedDigest {
        let mut content = Vec::new();
        id::join(&mut content, actor.as_bytes());
        self.digest(b"ac", &content)
    }

    /// Keyed hash of a user's id, to tell users apart in a reservation.
    pub(crate) fn user(&self, id: &str) -> [u8; 8] {
        *self.digest(b"us", id.as_bytes()).first_chunk().expect("8 of 32 bytes")
    }

    /// Keyed hash of a text that finds a record.
    pub(crate) fn term(&self, text: &str) -> SearchTerm {
        *self.digest(b"se", text.as_bytes()).first_chunk().expect("10 of 32 bytes")
    }

    /// A record's labels, encrypted.
    pub(crate) fn labels(&self, record: &RecordRef, labels: &Labels) -> Sealed {
        self.seal(Field::Labels, record, codec::encode(&labels.as_map().iter().collect::<Vec<_>>()))
    }

    /// The labels that a record stores, if any.
    pub(crate) fn opened_labels(&self, record: &RecordRef, sealed: Option<&Sealed>) -> Result<Labels, Refusal> {
        let Some(sealed) = sealed else { return Ok(Labels::default()) };
        Ok(Labels::stored(self.opened(Field::Labels, record, sealed)?))
    }

    /// Shows that this fence was granted to this claim, even to a cluster that has lost the grant.
    pub(crate) fn proof(&self, claim: &request::ClaimRequest, fence: Fence) -> String {
        let name = &claim.record;
        let mut content = Vec::with_capacity(256);
        for part in [self.tenant.as_str(), name.principal.as_str(), name.operation.as_str(), name.key.as_str()] {
            id::join(&mut content, part.as_bytes());
        }
        for fingerprint in &claim.fingerprints {
            content.extend_from_slice(&fingerprint.scheme().to_be_bytes());
            content.extend_from_slice(fingerprint.digest());
        }
        // The input of a downstream key starts with a zero byte, so the two can't be confused.
        base32(&self.downstream.digest(&[b"gr", &fence.0.to_be_bytes(), &content])[..15])
    }

    /// What binds a cursor to this tenant and to a question.
    pub(crate) fn mark(&self, cursor: &[u8], question: &[u8]) -> KeyedDigest {
        let mut content = Vec::with_capacity(cursor.len() + question.len() + 8);
        id::join(&mut content, cursor);
        id::join(&mut content, question);
        self.digest(b"cu", &content)
    }

    /// A recovery point as it is proposed.
    pub(crate) fn point(&self, record: &RecordRef, fence: Fence, point: &request::Checkpoint) -> ProposedPoint {
        let (name, data) = (point.name.as_str(), &point.data.0);
        let mut content = Vec::with_capacity(name.len() + data.len() + 8);
        id::join(&mut content, name.as_bytes());
        id::join(&mut content, data);
        let shown = codec::encode(&(name.to_owned(), Blob(data.clone())));
        ProposedPoint {
            sealed: self.cipher.seal_fenced(Field::Checkpoint, subject(record), fence, shown),
            digest: self.digest(b"cp", &content),
            data_bytes: u32::try_from(data.len()).unwrap_or(u32::MAX),
        }
    }

    /// An outcome as it is proposed.
    pub(crate) fn outcome(&self, record: &RecordRef, fence: Fence, outcome: &request::Outcome) -> ProposedOutcome {
        let headers = outcome.headers.as_map();
        let mut content = Vec::with_capacity(128);
        content.extend_from_slice(&outcome.status.to_be_bytes());
        match &outcome.content_type {
            Some(content_type) => id::join(&mut content, content_type.as_bytes()),
            None => id::join_absent(&mut content),
        }
        let count = u32::try_from(headers.len()).expect("headers are bounded by limits");
        content.extend_from_slice(&count.to_be_bytes());
        for (name, value) in headers {
            id::join(&mut content, name.as_bytes());
            id::join(&mut content, value.as_bytes());
        }
        let valid_until = outcome.valid_until.map_or(-1, |time| i64::try_from(time.0).unwrap_or(i64::MAX));
        content.extend_from_slice(&valid_until.to_be_bytes());
        // Joined like the rest, but hashed where it lies.
        let body_bytes = u32::try_from(outcome.body.0.len()).expect("bodies are bounded by limits");
        let digest = self.mac.digest(&[b"oc", &content, &body_bytes.to_be_bytes(), &outcome.body.0]);
        let meta = OutcomeMeta {
            status: outcome.status,
            content_type: outcome.content_type.clone(),
            headers: headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
            valid_until: outcome.valid_until,
        };
        let of = subject(record);
        ProposedOutcome {
            meta: self.cipher.seal_fenced(Field::OutcomeMeta, of, fence, codec::encode(&meta)),
            body: self.cipher.seal_fenced(Field::OutcomeBody, of, fence, outcome.body.0.clone()),
            digest,
            body_bytes,
        }
    }

    /// A kept request, encrypted.
    pub(crate) fn kept_request(&self, record: &RecordRef, text: &request::Payload) -> Sealed {
        self.cipher.seal_fenced(Field::OutcomeBody, subject(record), KEPT_REQUEST_FENCE, text.0.clone())
    }

    /// The provider's idempotency key: the same for every attempt and every life of an identity.
    pub(crate) fn downstream_key(&self, of: &RecordId) -> String {
        let digest = self.downstream.digest(&[&of.joined()]);
        [DOWNSTREAM_KEY_PREFIX, &base32(&digest[..25])].concat()
    }

    /// A field of a record, sealed.
    pub(crate) fn seal(&self, field: Field, record: &RecordRef, plaintext: impl Into<Bytes>) -> Sealed {
        self.cipher.seal(field, subject(record), plaintext)
    }

    /// A text of a record, sealed.
    pub(crate) fn text(&self, field: Field, record: &RecordRef, text: &str) -> Sealed {
        self.seal(field, record, text.as_bytes().to_vec())
    }

    /// What was sealed of a record, or `internal`: a field that doesn't open is a fault, and never read as absent.
    pub(crate) fn open(&self, field: Field, record: &RecordRef, sealed: &Sealed) -> Result<Bytes, Refusal> {
        Ok(self.cipher.open(field, subject(record), sealed)?)
    }

    /// The same of what was sealed under a fence.
    pub(crate) fn open_fenced(
        &self,
        field: Field,
        record: &RecordRef,
        fence: Fence,
        sealed: &Sealed,
    ) -> Result<Bytes, Refusal> {
        Ok(self.cipher.open_fenced(field, subject(record), fence, sealed)?)
    }

    /// A sealed value, opened and decoded.
    pub(crate) fn opened<T: bincode::Decode<()>>(
        &self,
        field: Field,
        record: &RecordRef,
        sealed: &Sealed,
    ) -> Result<T, Refusal> {
        decoded(field, &self.open(field, record, sealed)?)
    }

    /// A sealed text, opened.
    pub(crate) fn opened_text(&self, field: Field, record: &RecordRef, sealed: &Sealed) -> Result<String, Refusal> {
        Ok(String::from_utf8_lossy(&self.open(field, record, sealed)?).into_owned())
    }

    /// The identity behind a head's sealed id.
    pub(crate) fn opened_id(&self, record: &RecordRef, sealed: &Sealed) -> Result<RecordId, Refusal> {
        RecordId::from_joined(&self.open(Field::Id, record, sealed)?)
            .ok_or_else(|| Refusal::new(Code::Internal, "a stored identity can't be read"))
    }
}

/// What is sealed of an outcome beside its body.
#[derive(bincode::Encode, bincode::Decode)]
pub(crate) struct OutcomeMeta {
    pub status: i32,
    pub content_type: Option<String>,
    pub headers: Vec<(String, String)>,
    pub valid_until: Option<Time>,
}

/// An opened value, decoded.
pub(crate) fn decoded<T: bincode::Decode<()>>(field: Field, opened: &[u8]) -> Result<T, Refusal> {
    codec::decode(opened).map_err(|error| {
        tracing::error!(?field, %error, "a stored field can't be read");
        Refusal::new(Code::Internal, "a stored field can't be read")
    })
}

/// RFC 4648, lower case, without padding; the length is a multiple of five.
fn base32(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    for &[a, b, c, d, e] in bytes.as_chunks().0 {
        let bits = u64::from_be_bytes([0, 0, 0, a, b, c, d, e]);
        text.extend([35, 30, 25, 20, 15, 10, 5, 0].map(|shift| ALPHABET[(bits >> shift) as usize & 31]));
    }
    String::from_utf8(text).expect("the alphabet is ASCII")
}

/// Headers as they were checked when they were recorded.
pub(crate) fn opened_headers(stored: Vec<(String, String)>) -> Result<Headers, Refusal> {
    Headers::parse(stored.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base32_is_that_of_rfc_4648() {
        assert_eq!(base32(b"fooba"), "mzxw6ytb");
        assert_eq!(base32(&[0xff; 25]), "7".repeat(40));
    }

    /// They stand in stored records: with others, every retry would be a conflict. Computed with Python's `hmac`.
    #[test]
    fn keyed_digests_stay_as_they_are() {
        let tenant = Tenant::parse("acme").unwrap();
        let names = Names::of(tenant.clone(), &[3; 32], &[7; 32], Arc::new(Cipher::null()));
        let record = RecordRef { tenant, operation: KeyedHash([0; 16]), record: KeyedHash([0; 16]) };
        let (headers, body) = (Headers::default(), request::Payload("paid".into()));
        let outcome = request::Outcome { status: 201, headers, content_type: None, body, valid_until: None };
        assert_eq!(names.fingerprint(&Fingerprint::new(1, [9; 32])).1[..8], 0xf45a_9e4a_b31f_c2c1_u64.to_be_bytes());
        assert_eq!(names.outcome(&record, Fence(1), &outcome).digest[..8], 0x18a6_541d_95e6_4ce7_u64.to_be_bytes());
    }

    #[test]
    fn the_cache_of_operations_is_bounded_and_changes_no_hash() {
        let fresh = || Names::of(Tenant::parse("acme").unwrap(), &[3; 32], &[7; 32], Arc::new(Cipher::null()));
        let names = fresh();
        for number in (0..2 * OPERATIONS_CACHED_MAX).flat_map(|number| [number, 0, number]) {
            let operation = Operation::parse(&number.to_string()).unwrap();
            assert_eq!(names.operation(&operation), fresh().operation(&operation));
        }
        assert_eq!(names.operations.lock().len(), OPERATIONS_CACHED_MAX);
    }

    #[test]
    fn a_downstream_key_has_its_shape_and_stays() {
        let tenant = Tenant::parse("acme").unwrap();
        let names = Names::of(tenant, &[3; 32], &[7; 32], Arc::new(Cipher::null()));
        let id = RecordId {
            tenant: Tenant::parse("acme").unwrap(),
            principal: id::Principal::parse("").unwrap(),
            operation: Operation::parse("POST /v1/charges").unwrap(),
            key: id::Key::parse("k-1").unwrap(),
        };
        let key = names.downstream_key(&id);
        assert_eq!(key, names.downstream_key(&id));
        assert!(
            key.starts_with("sml_")
                && key.len() == 44
                && key[4..].bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        );
    }
}
