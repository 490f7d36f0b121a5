//! Fingerprint scheme 2: a normalized HTTP request and the caller's credentials. FORMAT.md defines it; it never changes.

use http::{HeaderMap, header, request};
use semel_core::fingerprint::{Body, Error, Fingerprint, Ignore};
use sha2::{Digest, Sha256};

use crate::protocol::{
    credentials::Credentials,
    encoding::{self, Content},
    form::{self, Field},
    identity, json_pointer,
    key_source::KeySource,
    multipart, path,
    problem::Problem,
    route::Route,
    route_rules::{Rules, Upgrade},
    rules,
    stored::scheme1,
};

pub(crate) const SCHEME: u32 = 2;

/// The fingerprints of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprints {
    pub current: Fingerprint,
    /// What equal requests share: `current`, but without a host's own ids in an MCP tool call.
    pub comparable: Fingerprint,
    /// `comparable` without credentials.
    pub content: Fingerprint,
    /// Scheme 3. The claim compares it in place of `current`.
    pub bound: Option<Fingerprint>,
    /// What release 0.2.0 computed, if that differs.
    pub released: Option<Fingerprint>,
    /// What release 0.1.0 computed. `None` if the key alone counts, the upgrade is done, or [`Hashing`] has left it out.
    pub scheme1: Option<Fingerprint>,
    /// See [`has_token`].
    pub has_token: bool,
}

impl Fingerprints {
    fn finish(start: &Hasher, credentials: &Credentials, body: Option<&[u8; 32]>) -> Self {
        let with = |credentials: &[Field]| {
            let mut hash = start.clone();
            hash.fields(credentials);
            body.into_iter().for_each(|digest| hash.value(Some(digest)));
            Fingerprint::new(SCHEME, hash.finish())
        };
        let released = (credentials.released != credentials.current).then(|| with(&credentials.released));
        let current = with(&credentials.current);
        Self {
            current,
            comparable: current,
            content: if credentials.current.is_empty() { current } else { with(&[]) },
            bound: None,
            released,
            scheme1: None,
            has_token: false,
        }
    }

    /// Gives a call the fingerprint of its normal form. Earlier releases hashed it as it was sent.
    pub(crate) fn normalized(self, Self { current, comparable, content, .. }: Self) -> Self {
        let released = self.released.or(Some(self.current));
        Self { current, comparable, content, released, ..self }
    }

    pub(crate) fn key_only(credentials: &Credentials) -> Self {
        Self::finish(&Hasher::new(b'k'), credentials, None)
    }

    /// `former_route` is the route that release 0.1.0 applied, if that is another one.
    pub(crate) fn of(
        head: &request::Parts,
        route: &Route,
        rules: &Rules,
        former_route: Option<&Route>,
        credentials: &Credentials,
        body: &BodyDigests,
    ) -> Self {
        let chosen = header_fields(&head.headers, route.fingerprint_headers.iter().map(|name| name.as_str()));
        let selectors = header_fields(&head.headers, rules::SCHEME2_SELECTORS.iter().copied());
        let mut hash = Hasher::new(b'h');
        hash.value(Some(head.method.as_str().to_ascii_uppercase().as_bytes()));
        hash.value(Some(path::normalize(head.uri.path()).as_bytes()));
        let query = head.uri.query().and_then(|query| query_digest(query.as_bytes(), rules));
        hash.value(query.as_ref().map(|digest| &digest[..]));
        hash.fields(&chosen);
        hash.fields(&selectors);
        let scheme1 =
            |body| scheme1::with_body(former_route.unwrap_or(route), &head.method, &head.uri, &head.headers, body);
        Self { scheme1: body.scheme1.as_ref().map(scheme1), ..Self::finish(&hash, credentials, Some(&body.current)) }
    }
}

fn query_digest(query: &[u8], rules: &Rules) -> Option<[u8; 32]> {
    let Some(key) = rules.uncounted().find(|source| matches!(source, KeySource::Query(_))) else {
        return Some(form_digest(query));
    };
    let rest = form::without(query, |name| key.is_query(name));
    (!rest.is_empty()).then(|| form_digest(&rest))
}

pub(crate) fn header_fields<'a>(headers: &HeaderMap, names: impl Iterator<Item = &'a str>) -> Vec<Field> {
    let field = |name: &str| {
        let lines: Vec<_> = headers.get_all(name).iter().map(|line| line.as_bytes()).collect();
        (name.as_bytes().to_vec(), Some(lines.join(&b", "[..])))
    };
    let mut fields: Vec<_> = names.filter(|name| headers.contains_key(*name)).map(field).collect();
    fields.sort();
    fields
}

/// How a body is hashed.
#[derive(Clone, Copy)]
pub(crate) struct Hashing {
    /// The fields of a form that its fingerprint leaves out.
    pub tokens: &'static [&'static str],
    /// Whether scheme 1 is wanted even if it takes a second pass over the body.
    pub twice: bool,
}

/// A body's digest in both schemes: the expensive part of a fingerprint.
pub(crate) struct BodyDigests {
    current: [u8; 32],
    scheme1: Option<Body>,
}

impl BodyDigests {
    pub(crate) fn of(
        headers: &HeaderMap,
        content: Content<'_>,
        rules: &Rules,
        without: &Ignore,
        scheme1_without: &Ignore,
        Hashing { tokens, twice }: Hashing,
    ) -> Result<Self, Problem> {
        let needs_scheme1 = rules.upgrade != Upgrade::Done;
        let scheme1 = || (needs_scheme1 && twice).then(|| scheme1::body_form(headers, scheme1_without, content.raw));
        let is_uncounted = |name: &[u8]| is_among(tokens, name) || rules.uncounted().any(|source| source.is_form(name));
        let Some(body) = content.decoded else {
            let mut hash = Hasher::new(b'e');
            hash.value(Some(encoding::codings(headers).join(",").as_bytes()));
            hash.value(Some(Body::raw(content.raw).digest()));
            return Ok(Self { current: hash.finish(), scheme1: scheme1() });
        };
        let media_type = identity::media_type(headers).unwrap_or_default();
        if media_type == "application/x-www-form-urlencoded" {
            let rest =
                (rules.duplicate_window.is_some() || !tokens.is_empty()).then(|| form::without(body, is_uncounted));
            let body = rest.as_deref().unwrap_or(body);
            let current = if body.is_empty() { *Body::raw(body).digest() } else { form_digest(body) };
            return Ok(Self { current, scheme1: scheme1() });
        }
        if media_type.starts_with("multipart/") {
            let current = match multipart::lenient_parts(headers[header::CONTENT_TYPE].as_bytes(), body) {
                Some(parts) => multipart_digest(&media_type, parts, is_uncounted),
                None => *Body::raw(body).digest(),
            };
            return Ok(Self { current, scheme1: scheme1() });
        }
        let text = json_pointer::without_bom(body);
        let digest = match identity::is_json_type(&media_type).then(|| Body::json_text(text, without)) {
            Some(Ok(digest)) => digest,
            Some(Err(Error::TooLarge)) => return Err(Problem::of(rules::PROBLEM_JSON_TOO_LARGE)),
            Some(Err(_)) | None => Body::raw(body),
        };
        let schemes_agree =
            !headers.contains_key(header::CONTENT_ENCODING) && text == content.raw && without == scheme1_without;
        Ok(Self {
            current: *digest.digest(),
            scheme1: if schemes_agree && needs_scheme1 { Some(digest) } else { scheme1() },
        })
    }
}

fn is_among(names: &[&str], name: &[u8]) -> bool {
    names.iter().any(|one| one.as_bytes() == name)
}

/// Whether the body is a form with a field that changes whenever its page is rendered, such as a CSRF token.
pub(crate) fn has_token(headers: &HeaderMap, body: &[u8]) -> bool {
    let is_token = |name: &[u8]| is_among(rules::FORM_TOKENS, name);
    match identity::media_type(headers).as_deref() {
        Some("application/x-www-form-urlencoded") => {
            form::canonical(body).iter().flatten().any(|(name, _)| is_token(name))
        }
        Some("multipart/form-data") => multipart::lenient_parts(headers[header::CONTENT_TYPE].as_bytes(), body)
            .is_some_and(|parts| parts.iter().any(|part| part.name.as_deref().is_some_and(is_token))),
        _ => false,
    }
}

pub(crate) fn form_digest(text: &[u8]) -> [u8; 32] {
    let Some(fields) = form::canonical(text) else { return *Body::raw(text).digest() };
    let mut hash = Hasher::new(b'f');
    hash.fields(&fields);
    hash.finish()
}

fn multipart_digest(
    media_type: &str,
    mut parts: Vec<multipart::RawPart<'_>>,
    is_uncounted: impl Fn(&[u8]) -> bool,
) -> [u8; 32] {
    if media_type == "multipart/form-data" {
        parts.retain(|part| !part.name.as_deref().is_some_and(&is_uncounted));
        parts = form::sorted(parts, |part| part.name.as_deref().unwrap_or_default());
    }
    let mut hash = Hasher::new(b'm');
    let mut json_parts = 0;
    for part in parts {
        for value in [&part.name, &part.filename, &part.extended_filename, &part.content_type, &part.content_id] {
            hash.value(value.as_deref());
        }
        // An uploaded file is stored as it is, so its bytes count even if it is JSON.
        let is_json = part.filename.is_none()
            && part.extended_filename.is_none()
            && part.content_type.as_ref().is_some_and(|kind| kind.starts_with(b"application/json"));
        json_parts += usize::from(is_json);
        let by_value = is_json && json_parts <= rules::SCHEME2_JSON_PARTS_MAX;
        let json = by_value.then(|| Body::json_text(part.content, &Ignore::default()).ok()).flatten();
        hash.value(Some(json.unwrap_or_else(|| Body::raw(part.content)).digest()));
    }
    hash.finish()
}

#[derive(Clone)]
pub(crate) struct Hasher(Sha256);

impl Hasher {
    pub(crate) fn new(form: u8) -> Self {
        Self(Sha256::new().chain_update(b"semel-fp\x02").chain_update([form]))
    }

    pub(crate) fn value(&mut self, value: Option<&[u8]>) {
        self.0.update(value.map_or(u64::MAX, |value| value.len() as u64).to_be_bytes());
        self.0.update(value.unwrap_or_default());
    }

    pub(crate) fn fields(&mut self, fields: &[Field]) {
        self.0.update((fields.len() as u64).to_be_bytes());
        for (name, value) in fields {
            self.value(Some(name));
            self.value(value.as_deref());
        }
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finalize().into()
    }
}

#[cfg(test)]
mod tests;
