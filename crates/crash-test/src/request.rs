//! The request under test, and the variations of it that scenarios send.

mod comments;
mod curl;
mod environment;
mod http_file;
#[cfg(test)]
mod tests;
mod variables;
mod words;

use std::{net::IpAddr, path::Path};

use anyhow::{Context, Result, anyhow, bail, ensure};
use http::{HeaderName, HeaderValue, Method};
use semel_runtime::text_file::lookalike;
use serde_json::Value;
use url::{Position, Url, form_urlencoded};

use self::environment::Environments;
use super::settings::read_text;

/// Stands for the key until a scenario has one. It is a UUID, so that no encoding changes it.
const KEY: &str = "5e3e1000-0000-4000-8000-00000000c0de";
/// Stands for `{{$guid}}` and its like, which are new in each scenario but need not be its key.
const UUID: &str = "5e3e1000-0000-4000-8000-00000000001d";
/// What stands around the name of a `{{prepared.NAME}}` until it has a value. No encoding changes these either.
const VALUE_MARKS: [&str; 2] = ["5e3e1000-value-", "-5e3e1000"];
/// Headers that describe the connection on which the request was captured. Without `Accept-Encoding`, responses can
/// be compared and shown.
const DROPPED: [&str; 8] =
    ["accept-encoding", "connection", "content-length", "expect", "keep-alive", "te", "transfer-encoding", "upgrade"];

/// Reads a file that a request refers to.
type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>>;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Header {
    pub name: HeaderName,
    pub value: String,
}

impl Header {
    /// Reads `NAME: VALUE`. Errors don't quote the value, which may be a secret.
    pub(super) fn parse(line: &str) -> Result<Self> {
        let (name, value) = line.split_once(':').context("a header must be written NAME: VALUE")?;
        if let Some(why) = name.chars().chain(value.chars().take(1)).find_map(lookalike) {
            bail!("{why}");
        }
        let name: HeaderName = name.trim().parse().map_err(|_| anyhow!("a header must be written NAME: VALUE"))?;
        let value = value.trim();
        // A command is checked by what it prints.
        ensure!(
            value.contains("$(") || HeaderValue::from_bytes(value.as_bytes()).is_ok(),
            "{name} has a control character"
        );
        Ok(Self { name, value: value.to_owned() })
    }

    fn new(name: &'static str, value: impl Into<String>) -> Self {
        Self { name: HeaderName::from_static(name), value: value.into() }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Request {
    pub method: Method,
    /// The path and the query.
    pub target: String,
    pub headers: Vec<Header>,
    pub body: Vec<u8>,
    /// The host that the user's URL named, unless it is loopback. Nothing is sent there.
    pub named_host: Option<String>,
    key: String,
}

pub(super) fn is_curl(text: &str) -> bool {
    curl::find(text).is_some()
}

impl Request {
    /// Reads a file, or a curl command whose files are in `directory`.
    pub(super) fn load(argument: &str, directory: &Path) -> Result<Self> {
        let (text, directory, environments, place) = match Path::new(argument) {
            _ if is_curl(argument) => (argument.to_owned(), directory, Environments::default(), "--request"),
            path => {
                let own = path.parent().unwrap_or(directory);
                (read_text(path)?, own, Environments::find(own, directory), argument)
            }
        };
        let read = |name: &str| super::settings::read_bytes(&directory.join(name));
        Self::parse(&text, &environments, &read).with_context(|| place.to_owned())
    }

    fn parse(text: &str, environments: &Environments, read: ReadFile) -> Result<Self> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let mut request = match curl::find(&text) {
            Some(command) => curl::parse(command, read)?,
            None => http_file::parse(&text, environments, read)?,
        };
        request.headers.retain(|header| !DROPPED.contains(&header.name.as_str()));
        let is_in_headers = request.headers.iter().any(|header| header.value.contains(KEY));
        let names_its_key = is_in_headers || request.target.contains(KEY) || find(&request.body, KEY).is_some();
        for header in request.headers.iter_mut().filter(|header| is_key_header(header) && !header.value.contains(KEY)) {
            header.value = if header.value.starts_with('"') { format!("\"{KEY}\"") } else { KEY.to_owned() };
        }
        if !names_its_key && !request.has_key_header() {
            request.headers.push(Header::new("idempotency-key", KEY));
        }
        Ok(request)
    }

    fn new(method: &str, url: &str, mut headers: Vec<Header>, body: Vec<u8>) -> Result<Self> {
        let method = method.to_ascii_uppercase().parse().map_err(|_| anyhow!("{method:?} is not an HTTP method"))?;
        let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| !scheme.contains('/')).unwrap_or(("http", url));
        ensure!(matches!(&*scheme.to_ascii_lowercase(), "http" | "https"), "the URL must start with http:// or /");
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if let Some(why) = url.chars().find_map(lookalike) {
            bail!("{why}");
        }
        let parsed = Url::parse(&format!("http://host{path}")).context("the URL is not valid")?;
        let (user, authority) = authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
        headers.extend(user.map(basic_authorization));
        // Frameworks compare Host with the Origin that a browser has sent.
        let host = Url::parse(&format!("http://{authority}")).ok().and_then(|url| url.host_str().map(str::to_owned));
        if host.as_deref().is_some_and(is_loopback) && !headers.iter().any(|header| header.name == "host") {
            headers.push(Header::parse(&format!("host: {authority}"))?);
        }
        let named_host = host.filter(|host| !is_loopback(host) && !host.contains(['{', '$']));
        let target = parsed[Position::BeforePath..Position::AfterQuery].to_owned();
        Ok(Self { method, target, headers, body, named_host, key: KEY.to_owned() })
    }

    pub(super) fn key(&self) -> &str {
        &self.key
    }

    /// False if the key is part of the content, as in a webhook.
    pub(super) fn has_key_header(&self) -> bool {
        self.headers.iter().any(is_key_header)
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|header| header.name == name).map(|header| header.value.as_str())
    }

    /// The same request with a new key.
    pub(super) fn with_new_key(&self) -> Self {
        let key = semel_runtime::entropy::uuid().hyphenated().to_string();
        let fill = |text: &str| text.replace(&self.key, &key).replace(UUID, &key);
        let mut request = Self { target: fill(&self.target), key: key.clone(), ..self.clone() };
        for header in &mut request.headers {
            header.value = fill(&header.value);
        }
        for old in [&self.key, UUID] {
            let mut from = 0;
            while let Some(at) = find(&request.body[from..], old) {
                request.body[from + at..][..key.len()].copy_from_slice(key.as_bytes());
                from += at + key.len();
            }
        }
        request
    }

    /// The same request with a value for `{{prepared.NAME}}`. It is percent-encoded in the URL and in a form.
    pub(super) fn with_value(&self, name: &str, value: &str) -> Self {
        let mark = VALUE_MARKS.join(name);
        let encoded = String::from_iter(form_urlencoded::byte_serialize(value.as_bytes())).replace('+', "%20");
        let mut request = Self { target: self.target.replace(&mark, &encoded), body: Vec::new(), ..self.clone() };
        for header in &mut request.headers {
            header.value = header.value.replace(&mark, value);
        }
        let (in_body, mut rest) = (if self.is_form() { &encoded } else { value }, &self.body[..]);
        while let Some(at) = find(rest, &mark) {
            request.body.extend([&rest[..at], in_body.as_bytes()].concat());
            rest = &rest[at + mark.len()..];
        }
        request.body.extend(rest);
        request
    }

    /// The name of a `{{prepared.NAME}}` that has no value yet.
    pub(super) fn missing_value(&self) -> Option<String> {
        let body = String::from_utf8_lossy(&self.body);
        let mut texts = self.headers.iter().map(|header| &*header.value).chain([&*self.target, &body]);
        texts.find_map(|text| Some(text.split_once(VALUE_MARKS[0])?.1.split_once(VALUE_MARKS[1])?.0.to_owned()))
    }

    /// The headers that another request of the same caller would have too, such as credentials.
    pub(super) fn caller_headers(&self) -> impl Iterator<Item = &Header> {
        let is_own = |header: &Header| is_key_header(header) || header.name == "content-type";
        self.headers.iter().filter(move |header| !is_own(header) && !header.value.contains(VALUE_MARKS[0]))
    }

    fn is_form(&self) -> bool {
        self.header("content-type").is_some_and(|kind| kind.contains("x-www-form-urlencoded"))
    }

    /// The same request, in which these headers replace those of their names.
    pub(super) fn with_headers(&self, headers: &[Header]) -> Self {
        let mut request = self.without_headers(|name| headers.iter().any(|header| header.name == name));
        request.headers.extend_from_slice(headers);
        request
    }

    pub(super) fn without_headers(&self, is_removed: impl Fn(&HeaderName) -> bool) -> Self {
        let headers = self.headers.iter().filter(|header| !is_removed(&header.name)).cloned().collect();
        Self { headers, ..self.clone() }
    }

    /// The same key with other content: one request with other `numbers`, and one with other `texts`, as far as the
    /// body is JSON or a form that has such values.
    pub(super) fn with_changed_bodies(&self) -> Vec<(&'static str, Self)> {
        let body = |in_texts: bool| match serde_json::from_slice::<Value>(&self.body) {
            Ok(mut json) => self.change(&mut json, in_texts).then(|| json.to_string().into_bytes()),
            Err(_) if self.is_form() => {
                let (mut form, mut is_changed) = (form_urlencoded::Serializer::new(String::new()), false);
                for (name, value) in form_urlencoded::parse(&self.body) {
                    let changed = self.changed_text(&value, in_texts).filter(|_| !name.contains("csrf"));
                    is_changed |= changed.is_some();
                    form.append_pair(&name, changed.as_deref().unwrap_or(&value));
                }
                is_changed.then(|| form.finish().into_bytes())
            }
            Err(_) => None,
        };
        let changed = |(what, in_texts)| Some((what, Self { body: body(in_texts)?, ..self.clone() }));
        [("numbers", false), ("texts", true)].into_iter().filter_map(changed).collect()
    }

    /// Returns whether anything was changed.
    fn change(&self, json: &mut Value, in_texts: bool) -> bool {
        let changed = match json {
            Value::Array(items) => return items.iter_mut().fold(false, |any, item| self.change(item, in_texts) | any),
            Value::Object(members) => {
                return members.values_mut().fold(false, |any, item| self.change(item, in_texts) | any);
            }
            Value::Number(_) if in_texts => None,
            Value::Number(number) => match number.as_i64() {
                Some(whole) => Some(Value::from(whole.wrapping_add(1))),
                None => number.as_f64().map(|number| Value::from(if number == 0.0 { 1.0 } else { number / 2.0 })),
            },
            Value::String(text) => self.changed_text(text, in_texts).map(Value::from),
            Value::Bool(_) | Value::Null => None,
        };
        changed.map(|changed| *json = changed).is_some()
    }

    fn changed_text(&self, text: &str, in_texts: bool) -> Option<String> {
        match text.parse::<u32>() {
            Ok(number) => (!in_texts).then(|| (u64::from(number) + 1).to_string()),
            Err(_) => (in_texts && !text.contains(&self.key)).then(|| format!("x{text}")),
        }
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn is_key_header(header: &Header) -> bool {
    header.name.as_str().ends_with("idempotency-key")
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn basic_authorization(user_and_password: &str) -> Header {
    use base64::Engine;
    let encoded = base64::engine::general_purpose::STANDARD.encode(user_and_password);
    Header::new("authorization", format!("Basic {encoded}"))
}

/// The value of a `{{variable}}` that needs no definition.
fn built_in(name: &str) -> Option<String> {
    match name {
        "key" => Some(KEY.to_owned()),
        "$guid" | "$uuid" | "$random.uuid" | "$randomUUID" => Some(UUID.to_owned()),
        _ => name.strip_prefix("prepared.").filter(|name| is_value_name(name)).map(|name| VALUE_MARKS.join(name)),
    }
}

pub(super) fn is_value_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'))
}

/// Replaces each `{{variable}}` for which `value` has one.
fn substitute(text: &str, mut value: impl FnMut(&str) -> Result<Option<String>>) -> Result<String> {
    const TEXT_BYTES_MAX: usize = 16 << 20;
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("}}") {
        let variable = before.rsplit_once("{{").filter(|(_, name)| !name.contains(['"', '\n']));
        match variable.map(|(text, name)| anyhow::Ok((text, value(name.trim())?))).transpose()? {
            Some((text, Some(value))) => done.extend([text, &value]),
            _ => done.extend([before, "}}"]),
        }
        ensure!(done.len() <= TEXT_BYTES_MAX, "the variables make the request larger than 16 MiB");
        rest = after;
    }
    Ok(done + rest)
}

fn with_built_ins(text: &str) -> Result<String> {
    substitute(text, |name| Ok(built_in(name)))
}

/// Reads a file of a body. If it is text, it may name the key.
fn read_body(name: &str, read: ReadFile) -> Result<Vec<u8>> {
    read_body_with(name, read, with_built_ins)
}

fn read_body_with(name: &str, read: ReadFile, expand: impl Fn(&str) -> Result<String>) -> Result<Vec<u8>> {
    match String::from_utf8(read(name)?) {
        Ok(text) => expand(text.trim_start_matches('\u{feff}')).map(String::into_bytes),
        Err(binary) => Ok(binary.into_bytes()),
    }
}
