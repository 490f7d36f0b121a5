//! Fingerprints of a typed request that stay equal when a deploy adds a field with an empty default. FORMAT.md defines them.

use semel_core::fingerprint::{Fingerprint, SCHEME};
use semel_proto::v1;

/// The request without its empty fields.
const SPARSE_SCHEME: u32 = 4;
/// Scheme 1 again. A former fingerprint counts only in a record's highest scheme, and callers give it in scheme 1.
const WHOLE_SCHEME: u32 = 5;

/// The fingerprints beside `whole`, given the scheme 1 digests of the request with and without its empty fields.
pub(crate) fn further_fingerprints(whole: Fingerprint, sparse: Fingerprint) -> impl Iterator<Item = Fingerprint> {
    let again = (whole != sparse).then(|| Fingerprint::new(WHOLE_SCHEME, *whole.digest()));
    [Fingerprint::new(SPARSE_SCHEME, *sparse.digest())].into_iter().chain(again)
}

/// Lets former fingerprints of scheme 1 match the records of typed requests too.
pub(crate) fn widen_former_fingerprints(claim: &mut v1::ClaimRequest) {
    if claim.fingerprints.iter().any(|own| ![SCHEME, SPARSE_SCHEME, WHOLE_SCHEME].contains(&own.scheme)) {
        return;
    }
    for former in &mut claim.formerly {
        if let [v1::Fingerprint { scheme: SCHEME, digest }] = &former.fingerprints.clone()[..] {
            let under = |scheme| v1::Fingerprint { scheme, digest: digest.clone() };
            former.fingerprints.extend([SPARSE_SCHEME, WHOLE_SCHEME].map(under));
        }
    }
}

/// The claim's names with the fingerprint that release 0.3.0 recorded before the empty fields were added. None if the
/// request has no such fields.
pub(crate) fn names_before_added_fields(claim: &v1::ClaimRequest) -> Option<Vec<v1::FormerIdentity>> {
    let [_, v1::Fingerprint { scheme: SPARSE_SCHEME, digest }, _] = &claim.fingerprints[..] else { return None };
    let record = claim.record.as_ref()?;
    let mut names = claim.formerly.clone();
    names.push(v1::FormerIdentity { operation: record.operation.clone(), optional: Some(true), ..Default::default() });
    for name in names.iter_mut().filter(|name| name.fingerprints.is_empty()) {
        name.fingerprints.push(v1::Fingerprint { scheme: SCHEME, digest: digest.clone() });
    }
    Some(names)
}
