//! The requests that the application has sent to a dependency, and their responses.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use http::{HeaderValue, request::Parts};
use serde_json::Value;
use tokio::time::Instant;
use url::form_urlencoded;

/// How much of a body is kept for comparing attempts.
const COMPARED_BYTES_MAX: usize = 256 << 10;
/// The longest path to a JSON value. What lies deeper is compared as one value.
const FIELD_NAME_BYTES_MAX: usize = 200;
/// The names of idempotency keys that don't have that word in them.
const OTHER_KEY_NAMES: [&str; 2] = ["paypal-request-id", "repeatability-request-id"];
/// Headers that libraries set, whoever the caller is.
const TRANSPORT_HEADERS: [&str; 8] =
    ["baggage", "connection", "content-length", "date", "expect", "host", "tracestate", "transfer-encoding"];
/// Parts of the names of headers with credentials.
const SECRET_WORDS: [&str; 8] = ["auth", "cookie", "credential", "key", "password", "secret", "sign", "token"];

#[derive(Clone, Debug)]
pub(super) struct Exchange {
    pub at: Instant,
    pub dependency: String,
    /// What it has in common with the same exchange of another request, such as `POST /orders/*/capture`.
    pub label: String,
    pub http: Option<HttpCall>,
    /// Whether the dependency got the message, and whether the application got its answer.
    pub is_delivered: bool,
    pub is_answered: bool,
    /// The relay has answered it with the provider's refusal.
    pub is_declined: bool,
}

impl Exchange {
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.dependency, &self.label) == (&other.dependency, &other.label)
    }

    /// Whether `later` is an HTTP call with the same content, under whatever key.
    pub(super) fn is_repeated_by(&self, later: &Self) -> bool {
        let calls = self.http.as_ref().zip(later.http.as_ref());
        self.is_like(later) && calls.is_some_and(|(one, other)| one.content().eq(other.content()))
    }

    pub(super) fn key(&self) -> Option<&str> {
        self.http.as_ref()?.key.as_deref()
    }

    pub(super) fn is_read(&self) -> bool {
        self.http.as_ref().is_some_and(|call| call.is_read)
    }

    /// Whether an HTTP dependency has accepted it as a write.
    pub(super) fn is_accepted_call(&self) -> bool {
        !self.is_declined
            && self.http.as_ref().is_some_and(|call| !call.is_read && matches!(call.status, Some(200..300)))
    }

    /// Such as `provider: POST /charges → 201`.
    pub(super) fn describe(&self) -> String {
        let status = self.http.as_ref().and_then(|call| call.status);
        let answer = status.map_or("delivered".to_owned(), |status| status.to_string());
        let answer = if self.is_declined { format!("declined with {answer}") } else { answer };
        let fate = match (self.is_delivered, self.is_answered) {
            (false, _) => "not delivered".to_owned(),
            (true, false) => format!("{answer}, but the answer is lost"),
            (true, true) => answer,
        };
        format!("{}: {} → {fate}", self.dependency, self.label)
    }
}

/// One exchange of a request: the `nth` that is like `sample`.
#[derive(Clone, Debug)]
pub(super) struct Site {
    /// The name that scenarios use, such as `provider.2`.
    pub name: String,
    pub sample: Exchange,
    pub nth: usize,
}

impl Site {
    /// The exchanges that two runs have in common. Others belong to a cold cache or to background work.
    pub(super) fn common(earlier: &[Exchange], later: &[Exchange]) -> Vec<Self> {
        let mut sites: Vec<Self> = Vec::new();
        for exchange in later {
            let nth = 1 + sites.iter().filter(|site| site.is_like(exchange)).count();
            if earlier.iter().filter(|own| own.is_like(exchange)).count() >= nth {
                let number = 1 + sites.iter().filter(|site| site.sample.dependency == exchange.dependency).count();
                sites.push(Self { name: format!("{}.{number}", exchange.dependency), sample: exchange.clone(), nth });
            }
        }
        sites
    }

    pub(super) fn is_like(&self, exchange: &Exchange) -> bool {
        self.sample.is_like(exchange)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct HttpCall {
    pub is_read: bool,
    /// Its idempotency key, from a header, the query or the body.
    pub key: Option<String>,
    /// The path, the query and the body by field, so that neither order nor spacing counts as a difference.
    pub fields: BTreeMap<String, String>,
    /// The headers that the application has chosen, by names that start with [`Self::HEADER`].
    pub headers: BTreeMap<String, String>,
    /// What the dependency has answered.
    pub status: Option<u16>,
}

impl HttpCall {
    pub(super) const HEADER: &'static str = "the header ";

    pub(super) fn new(head: &Parts, body: &[u8]) -> Self {
        let mut call = Self { is_read: head.method.is_safe(), ..Self::default() };
        call.add("the path", head.uri.path());
        call.add_form("?", head.uri.query().unwrap_or_default().as_bytes());
        let kind = head.headers.get("content-type").and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let body = &body[..body.len().min(COMPARED_BYTES_MAX)];
        if let Ok(json) = serde_json::from_slice(body) {
            call.add_json("", &json);
        } else if kind.contains("x-www-form-urlencoded") {
            call.add_form("", body);
        } else if !head.headers.contains_key("content-encoding") {
            // A multipart boundary is random, and a compressed body may contain the time.
            let boundary = kind.split(';').find_map(|part| part.trim().strip_prefix("boundary=")).unwrap_or_default();
            call.add("", &body.escape_ascii().to_string().replace(boundary.trim_matches('"'), ""));
        }
        let headers = head.headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let is_key = |name: &str| name.to_ascii_lowercase().contains("idempoten") || OTHER_KEY_NAMES.contains(&name);
        let mut named = headers.chain(call.fields.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        call.key = named.find(|(name, value)| is_key(name) && !value.is_empty()).map(|(_, value)| value.to_owned());
        call.headers = head.headers.iter().filter_map(|(name, value)| chosen_header(name.as_str(), value)).collect();
        call
    }

    /// The fields, except those that have its key.
    fn content(&self) -> impl Iterator<Item = (&String, &String)> {
        let is_key =
            |value: &str| self.key.as_ref().is_some_and(|key| key.trim_matches('"') == value.trim_matches('"'));
        self.fields.iter().filter(move |(_, value)| !is_key(value))
    }

    /// The fields of a response. It has none unless it is JSON.
    pub(super) fn json_fields(body: &[u8]) -> BTreeMap<String, String> {
        let mut call = Self::default();
        if let Ok(json) = serde_json::from_slice(&body[..body.len().min(COMPARED_BYTES_MAX)]) {
            call.add_json("", &json);
        }
        call.fields
    }

    fn add(&mut self, name: &str, value: &str) {
        let value = without_ports(value);
        let field = self.fields.entry(if name.is_empty() { "the body" } else { name }.to_owned());
        field.and_modify(|values| values.extend([", ", &value])).or_insert(value);
    }

    fn add_form(&mut self, prefix: &str, form: &[u8]) {
        form_urlencoded::parse(form).for_each(|(name, value)| self.add(&format!("{prefix}{name}"), &value));
    }

    fn add_json(&mut self, path: &str, json: &Value) {
        let dot = if path.is_empty() { "" } else { "." };
        match json {
            _ if path.len() > FIELD_NAME_BYTES_MAX => self.add(path, &json.to_string()),
            Value::Object(members) if !members.is_empty() => {
                members.iter().for_each(|(name, value)| self.add_json(&format!("{path}{dot}{name}"), value));
            }
            Value::Array(items) if !items.is_empty() => {
                items.iter().enumerate().for_each(|(at, item)| self.add_json(&format!("{path}[{at}]"), item));
            }
            _ => self.add(path, &json.to_string()),
        }
    }
}

/// A header's name in findings, and its value. Credentials are compared by a hash, so that no report shows them.
fn chosen_header(name: &str, value: &HeaderValue) -> Option<(String, String)> {
    let shown = if SECRET_WORDS.iter().any(|word| name.contains(word)) {
        format!("a secret with the hash {:04x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(value) as u16)
    } else {
        without_ports(&String::from_utf8_lossy(value.as_bytes()))
    };
    (!TRANSPORT_HEADERS.contains(&name)).then(|| (format!("{}{name}", HttpCall::HEADER), shown))
}

/// The two instances of the application differ in their ports, which may be in a link or a webhook's URL.
pub(super) fn without_ports(text: &str) -> String {
    ["127.0.0.1", "localhost"].into_iter().fold(text.to_owned(), |text, host| {
        let prefix = format!("{host}:");
        let mut parts = text.split(&prefix);
        let first = parts.next().into_iter();
        let others = parts.map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_digit()));
        Vec::from_iter(first.chain(others)).join(host)
    })
}

pub(super) fn http_label(head: &Parts) -> String {
    format!("{} {}", head.method, without_ids(head.uri.path()))
}

/// A path with `*` for each segment that looks like an id.
pub(super) fn without_ids(path: &str) -> String {
    let is_version = |segment: &str| segment.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
    let is_id = |segment: &str| {
        let has_digit = segment.contains(|c: char| c.is_ascii_digit());
        let is_prefixed = segment.contains('_') && segment.contains(|c: char| c.is_ascii_uppercase());
        (has_digit && !is_version(segment)) || is_prefixed
    };
    let segments: Vec<_> = path.split('/').map(|own| if is_id(own) { "*" } else { own }).collect();
    segments.join("/")
}
