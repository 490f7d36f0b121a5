//! Keys that are not in an `Idempotency-Key` header: `key_from` and the presets.

use std::fmt;

use http::{HeaderMap, HeaderName, header};
use semel_core::{fingerprint::Ignore, refusal::Code};

use crate::protocol::{
    call, form, identity, json_pointer,
    key::{self, Key},
    multipart,
    problem::Problem,
    rules,
};

/// Where a key, or a part of one, comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeySource {
    /// A header, taken verbatim.
    Header(HeaderName),
    /// A query parameter.
    Query(String),
    /// A field of a URL-encoded or multipart form.
    Form(String),
    /// The string or number at this JSON pointer.
    Json(String),
}

/// One way to get a key.
#[derive(Clone, Debug)]
pub(crate) enum KeyRecipe {
    /// An id, and for senders that use one id for several events a qualifier that is appended if the request has it.
    Id(KeySource, Option<KeySource>),
    /// Two or more values, all of which the request must have.
    Parts(Vec<KeySource>),
}

/// The parts of a request that can hold a key.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub headers: &'a HeaderMap,
    pub query: &'a str,
    pub body: &'a [u8],
    pub needs_key: bool,
}

impl KeyRecipe {
    /// Checks the option `key_from`.
    pub(crate) fn new(given: &[KeySource]) -> Result<Self, String> {
        if !(1..=rules::LIMIT_KEY_PARTS).contains(&given.len()) {
            return Err(format!("must have 1 to {} parts", rules::LIMIT_KEY_PARTS));
        }
        let mut parts = Vec::new();
        for part in given {
            part.check()?;
            if !parts.contains(part) {
                parts.push(part.clone());
            }
        }
        Ok(if let [only] = &parts[..] { Self::Id(only.clone(), None) } else { Self::Parts(parts) })
    }

    /// A preset's alternatives, with each source written as `KIND:NAME`.
    pub(crate) fn listed(recipes: &[&[&str]]) -> Vec<Self> {
        let source = |text: &&str| {
            text.split_once(':').and_then(|(kind, name)| KeySource::new(kind, name)).expect("presets are valid")
        };
        recipes.iter().map(|recipe| Self::Id(source(&recipe[0]), recipe.get(1).map(source))).collect()
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = &KeySource> {
        match self {
            Self::Id(source, qualifier) => std::slice::from_ref(source).iter().chain(qualifier),
            Self::Parts(parts) => parts.iter().chain(&None),
        }
    }

    fn read(&self, message: Message<'_>, is_webhook: bool) -> Result<Option<Key>, Problem> {
        let (source, qualifier) = match self {
            Self::Id(source, qualifier) => (source, qualifier),
            Self::Parts(parts) => return join(parts, message, is_webhook),
        };
        let Some(mut key) = source.read(message)? else { return Ok(None) };
        if let Some(qualifier) = qualifier.as_ref().filter(|_| !key.is_empty())
            && let Some(suffix) = qualifier.read(message)?
        {
            key.push(b':');
            key.extend(suffix);
        }
        key::verbatim(key).map(Some).map_err(|error| source.invalid(error))
    }
}

/// The key from the first recipe that finds one.
pub(crate) fn find(recipes: &[KeyRecipe], message: Message<'_>, is_webhook: bool) -> Result<Option<Key>, Problem> {
    recipes.iter().find_map(|recipe| recipe.read(message, is_webhook).transpose()).transpose()
}

fn join(parts: &[KeySource], message: Message<'_>, is_webhook: bool) -> Result<Option<Key>, Problem> {
    let values = parts.iter().map(|part| part.read(message)).collect::<Result<Vec<_>, _>>()?;
    let is_partial = values.iter().any(|value| value.as_ref().is_none_or(Vec::is_empty));
    // A webhook's sender can't add a part, so a refusal would lose its notice.
    if values.iter().all(Option::is_none) || (is_partial && is_webhook && !message.needs_key) {
        return Ok(None);
    }
    let mut key = Vec::new();
    for (part, value) in parts.iter().zip(values) {
        let value = value.ok_or_else(|| Problem::with(rules::PROBLEM_KEY_PART_MISSING, part))?;
        if value.is_empty() {
            return Err(part.invalid(key::KeyError::Empty));
        }
        for byte in value {
            match byte {
                b'%' => key.extend(b"%25"),
                b':' => key.extend(b"%3A"),
                _ => key.push(byte),
            }
        }
        key.push(b':');
    }
    key.pop();
    Ok(Some(key::fit(&key)))
}

impl KeySource {
    pub(crate) fn new(kind: &str, name: &str) -> Option<Self> {
        match kind {
            "json" => Some(Self::Json(name.to_owned())),
            "form" => Some(Self::Form(name.to_owned())),
            "query" => Some(Self::Query(name.to_owned())),
            "header" => name.trim().parse().ok().map(Self::Header),
            _ => None,
        }
    }

    fn check(&self) -> Result<(), String> {
        let is_index = |token: &str| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_digit());
        match self {
            Self::Json(pointer) if Ignore::new([pointer]).is_err() => {
                Err(r#"needs a JSON pointer, like { json = "/id" } or { json = "/data/id" }"#.to_owned())
            }
            Self::Json(pointer) if pointer.split('/').nth(1).is_some_and(is_index) => {
                Err("points into a batch, whose other items would be lost; handle each with an SDK's `consume`"
                    .to_owned())
            }
            Self::Form(name) | Self::Query(name) if name.is_empty() => Err("needs the name of a field".to_owned()),
            _ => Ok(()),
        }
    }

    pub(crate) fn needs_body(&self) -> bool {
        matches!(self, Self::Form(_) | Self::Json(_))
    }

    pub(crate) fn pointer(&self) -> Option<&str> {
        if let Self::Json(pointer) = self { Some(pointer) } else { None }
    }

    pub(crate) fn is_query(&self, name: &[u8]) -> bool {
        matches!(self, Self::Query(own) if own.as_bytes() == name)
    }

    pub(crate) fn is_form(&self, name: &[u8]) -> bool {
        matches!(self, Self::Form(own) if own.as_bytes() == name)
    }

    /// Refuses a body in which the pointer selects one of several items. Where the key alone counts, the others would be lost.
    pub(crate) fn refuse_one_of_several(&self, body: &[u8]) -> Result<(), Problem> {
        let Self::Json(pointer) = self else { return Ok(()) };
        let find = |pointer| json_pointer::find(body, pointer).ok().flatten().filter(|value| value != b"null");
        let has_several = |parent: &[u8]| matches!(parent, [b'[', ..]) && call::items(parent, 1).is_none();
        let is_index = |at: &usize| pointer[at + 1..].starts_with(|first: char| first.is_ascii_digit());
        let mut parents = pointer.match_indices('/').map(|(at, _)| at).filter(is_index).map(|at| &pointer[..at]);
        if parents.any(|parent| find(parent).is_some_and(has_several)) && find(pointer).is_some() {
            return Err(self.invalid(rules::PROBLEM_KEY_IN_BATCH.detail));
        }
        Ok(())
    }

    fn read(&self, Message { headers, query, body, needs_key }: Message<'_>) -> Result<Option<Vec<u8>>, Problem> {
        let field = |text, name: &str| {
            let named = form::fields(text).filter(|field| field.0 == name.as_bytes());
            self.only(named.map(|(_, value)| value.unwrap_or_default()))
        };
        match self {
            Self::Header(name) => self.only(headers.get_all(name).iter().map(|line| line.as_bytes().to_vec())),
            Self::Query(name) => field(query.as_bytes(), name),
            Self::Form(name) if identity::media_type(headers).is_some_and(|kind| kind == "multipart/form-data") => {
                let parts = multipart::lenient_parts(headers[header::CONTENT_TYPE].as_bytes(), body);
                let parts = parts.ok_or_else(|| self.invalid(rules::PROBLEM_KEY_BAD_MULTIPART.detail))?;
                let named = parts.iter().filter(|part| part.name.as_deref() == Some(name.as_bytes()));
                self.only(named.map(|part| part.content.to_vec()))
            }
            Self::Form(name) => field(body, name),
            Self::Json(pointer) => self.member(json_pointer::without_bom(body), pointer, needs_key),
        }
    }

    fn member(&self, body: &[u8], pointer: &str, needs_key: bool) -> Result<Option<Vec<u8>>, Problem> {
        let invalid = |_| self.invalid(rules::PROBLEM_KEY_BAD_JSON.detail);
        // The items of a batch would run unprotected.
        if body.trim_ascii_start().starts_with(b"[") {
            let mut is_refused = needs_key;
            let has_key = |item| !matches!(json_pointer::find(item, pointer), Ok(None | Some(b"null")));
            json_pointer::children(body, |_, item| is_refused = is_refused || has_key(item)).map_err(invalid)?;
            return if is_refused { Err(self.invalid(rules::PROBLEM_KEY_IN_BATCH.detail)) } else { Ok(None) };
        }
        match json_pointer::find(body, pointer).map_err(invalid)? {
            None | Some(b"null") => Ok(None),
            Some(text @ [b'"', ..]) => Ok(Some(serde_json::from_slice::<String>(text).map_err(invalid)?.into())),
            Some(number @ [b'-' | b'0'..=b'9', ..]) => Ok(Some(number.to_vec())),
            Some(_) => Err(self.invalid(rules::PROBLEM_KEY_NOT_SCALAR.detail)),
        }
    }

    fn only(&self, mut values: impl Iterator<Item = Vec<u8>>) -> Result<Option<Vec<u8>>, Problem> {
        let first = values.next();
        if values.next().is_some() { Err(self.invalid(key::KeyError::Several)) } else { Ok(first) }
    }

    fn invalid(&self, reason: impl fmt::Display) -> Problem {
        Problem::new(Code::KeyInvalid, format!("{self}: {reason}"))
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (text, name) = match self {
            Self::Header(name) => (rules::SOURCE_HEADER, name.as_str()),
            Self::Query(name) => (rules::SOURCE_QUERY, name.as_str()),
            Self::Form(name) => (rules::SOURCE_FORM, name.as_str()),
            Self::Json(name) => (rules::SOURCE_JSON, name.as_str()),
        };
        f.write_str(&text.replace("{name}", name))
    }
}
