//! Arguments that several commands share, and how their texts are read.

use std::{
    fs,
    io::{self, Read},
};

use anyhow::Context;
use clap::Args;
use semel_core::{
    id::{Uuid, parse_decimal},
    json::{Json, Number},
    limits,
    text_position::line_and_column,
};
use semel_runtime::{duration::Unit, text_file};

use super::failure::Failure;

pub(crate) const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:7171";

/// Which node, as whom, and how the answer is shown.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// URL of a node: http://HOST:PORT, or https://HOST:PORT with --ca. Separate several with commas.
    #[arg(long, env = "SEMEL_ENDPOINT", default_value = ENDPOINT_DEFAULT, value_name = "URL")]
    pub(crate) endpoint: String,
    /// Access token, or @FILE to read it from a file.
    #[arg(long, env = "SEMEL_TOKEN", value_name = "TOKEN|@FILE", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// CA bundle for verifying an https:// node (PEM).
    #[arg(long, env = "SEMEL_CA", value_name = "FILE")]
    pub(crate) ca: Option<String>,
    /// Client certificate (PEM).
    #[arg(long, env = "SEMEL_CERT", value_name = "FILE", requires = "cert_key")]
    pub(crate) cert: Option<String>,
    /// Private key of the client certificate (PEM).
    #[arg(long = "key", env = "SEMEL_KEY", value_name = "FILE", requires = "cert")]
    pub(crate) cert_key: Option<String>,
    /// Allow sending the token without TLS to another machine.
    #[arg(long)]
    pub(crate) insecure_plaintext_clients: bool,
    /// How long to retry while the cluster is unavailable.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) timeout: u32,
    /// Print the response as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The node's operators' port.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct AdminConnection {
    /// URL of a node's admin port. With a comma-separated list, the first that responds is used.
    #[arg(long, env = "SEMEL_ADMIN_ENDPOINT", default_value = "http://127.0.0.1:7173", value_name = "URL")]
    admin_endpoint: String,
    /// Token with the `cluster` permission, or @FILE to read it from a file.
    #[arg(long, env = "SEMEL_TOKEN", value_name = "TOKEN|@FILE", hide_env_values = true)]
    token: Option<String>,
    /// CA bundle for verifying an https:// node (PEM).
    #[arg(long, env = "SEMEL_CA", value_name = "FILE")]
    ca: Option<String>,
    /// Client certificate (PEM).
    #[arg(long, env = "SEMEL_CERT", value_name = "FILE", requires = "cert_key")]
    cert: Option<String>,
    /// Private key of the client certificate (PEM).
    #[arg(long = "key", env = "SEMEL_KEY", value_name = "FILE", requires = "cert")]
    cert_key: Option<String>,
    /// Allow sending the token without TLS to another machine.
    #[arg(long)]
    insecure_plaintext_admin: bool,
    /// How long to retry while the cluster is unavailable. Default: 30s, or 60s if a node has to catch up.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    timeout: Option<u32>,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

impl Connection {
    /// Another node of the same cluster, at this address: spoken to in the same way.
    pub(crate) fn at(&self, address: &str) -> Self {
        Self { endpoint: format!("{}://{address}", scheme(&self.endpoint, self.ca.is_some())), ..self.clone() }
    }

    /// The URL of each listed endpoint.
    pub(crate) fn urls(&self) -> impl Iterator<Item = String> {
        urls(&self.endpoint, self.ca.is_some())
    }
}

/// The first scheme in a list of endpoints. If there is none, `https` with a CA bundle and `http` without.
fn scheme(list: &str, has_ca: bool) -> &'static str {
    let is_tls = list.split_once("://").map_or(has_ca, |(scheme, _)| scheme.to_ascii_lowercase().ends_with("https"));
    if is_tls { "https" } else { "http" }
}

/// An address like `localhost:7171` as a URL.
pub(crate) fn url(address: &str, is_tls: bool) -> String {
    let address = address.trim();
    if address.contains("://") { address.to_owned() } else { format!("{}://{address}", scheme("", is_tls)) }
}

/// The URLs of a comma-separated list of endpoints.
pub(crate) fn urls(list: &str, has_ca: bool) -> impl Iterator<Item = String> {
    let is_tls = scheme(list, has_ca) == "https";
    list.split(',').filter(|address| !address.trim().is_empty()).map(move |address| url(address, is_tls))
}

impl AdminConnection {
    pub(crate) fn has_timeout(&self) -> bool {
        self.timeout.is_some()
    }

    /// As any other connection.
    pub(crate) fn connection(self) -> Connection {
        self.connection_for(limits::CLUSTER_CHANGE_MS)
    }

    /// The same, with so much time where none was named.
    pub(crate) fn connection_for(self, timeout_ms: u32) -> Connection {
        Connection {
            endpoint: self.admin_endpoint,
            token: self.token,
            ca: self.ca,
            cert: self.cert,
            cert_key: self.cert_key,
            insecure_plaintext_clients: self.insecure_plaintext_admin,
            timeout: self.timeout.unwrap_or(timeout_ms),
            json: self.json,
        }
    }
}

/// Which record.
#[derive(Clone, Debug, Args)]
pub(crate) struct RecordName {
    /// The operation, e.g. "POST /v1/charges".
    #[arg(value_name = "OP")]
    pub(crate) operation: String,
    /// The idempotency key.
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    pub(crate) tenant: Option<String>,
    /// The end user or account that the key belongs to.
    #[arg(long)]
    pub(crate) principal: Option<String>,
}

impl RecordName {
    /// As a request names it.
    pub(crate) fn json(&self) -> Json {
        let mut members = Members::default();
        members.opt_text("tenant", self.tenant.as_deref());
        members.opt_text("principal", self.principal.as_deref());
        members.text("operation", &self.operation);
        members.text("key", &self.key);
        members.json()
    }
}

/// What came of an operation.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Outcome")]
pub(crate) struct OutcomeDetails {
    /// The status in your protocol, e.g. an HTTP status.
    #[arg(long, default_value_t = 200, allow_negative_numbers = true)]
    pub(crate) status: i32,
    /// The media type of the body.
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,
    /// Header to replay. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub(crate) header: Vec<(String, String)>,
    /// Mark replays as `stale` after this time (RFC 3339, e.g. 2030-01-31T12:00:00Z).
    #[arg(long, value_name = "TIME")]
    pub(crate) valid_until: Option<String>,
}

impl OutcomeDetails {
    /// As a request tells it, with this body.
    pub(crate) fn json(&self, body: Option<Vec<u8>>) -> Result<Json, Failure> {
        let mut members = Members::default();
        members.number("status", self.status);
        members.opt_text("content_type", self.content_type.as_deref());
        members.pairs("headers", &self.header)?;
        members.opt_bytes("body", body.as_deref());
        members.opt_text("valid_until", self.valid_until.as_deref());
        Ok(members.json())
    }
}

/// The members of a request, in the order they are given.
#[derive(Debug, Default)]
pub(crate) struct Members(Vec<(String, Json)>);

impl Members {
    /// Members that begin with the record.
    pub(crate) fn of(record: &RecordName) -> Self {
        Self(vec![("record".to_owned(), record.json())])
    }

    pub(crate) fn value(&mut self, name: &str, value: Json) {
        self.0.push((name.to_owned(), value));
    }

    pub(crate) fn text(&mut self, name: &str, value: &str) {
        self.value(name, Json::String(value.to_owned()));
    }

    pub(crate) fn opt_text(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.text(name, value);
        }
    }

    /// An array, unless it would be empty.
    pub(crate) fn texts(&mut self, name: &str, values: &[String]) {
        if !values.is_empty() {
            self.value(name, Json::Array(values.iter().cloned().map(Json::String).collect()));
        }
    }

    pub(crate) fn number(&mut self, name: &str, value: impl Into<i64>) {
        let number = Number::parse(&value.into().to_string()).expect("an integer is a JSON number");
        self.value(name, Json::Number(number));
    }

    pub(crate) fn opt_number(&mut self, name: &str, value: Option<u32>) {
        if let Some(value) = value {
            self.number(name, value);
        }
    }

    pub(crate) fn flag(&mut self, name: &str, set: bool) {
        if set {
            self.value(name, Json::Bool(true));
        }
    }

    pub(crate) fn opt_bytes(&mut self, name: &str, value: Option<&[u8]>) {
        use base64::{Engine, engine::general_purpose::STANDARD};
        if let Some(value) = value {
            self.text(name, &STANDARD.encode(value));
        }
    }

    /// An object of these pairs, each name once.
    pub(crate) fn pairs(&mut self, name: &str, pairs: &[(String, String)]) -> Result<(), Failure> {
        let twice = pairs.iter().enumerate().find(|(at, (one, _))| pairs[..*at].iter().any(|(other, _)| other == one));
        if let Some((_, (one, _))) = twice {
            return Err(Failure::Usage(format!("{name}: {one} is given twice")));
        }
        if !pairs.is_empty() {
            let members = pairs.iter().map(|(name, value)| (name.clone(), Json::String(value.clone())));
            self.value(name, Json::object(members));
        }
        Ok(())
    }

    pub(crate) fn json(self) -> Json {
        Json::Object(self.0)
    }
}

/// The bytes of a file; `-` is standard input.
pub(crate) fn read_input(path: &str) -> Result<Vec<u8>, Failure> {
    if path == "-" {
        let mut bytes = Vec::new();
        io::stdin().lock().read_to_end(&mut bytes).context("standard input")?;
        return Ok(bytes);
    }
    fs::read(path).map_err(|error| Failure::Usage(format!("{path}: {error}")))
}

/// The one JSON document in a file; `-` is standard input.
pub(crate) fn read_json(path: &str) -> Result<Json, Failure> {
    let bytes = read_input(path)?;
    let shown = if path == "-" { "standard input" } else { path };
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    text_file::decode(text).map_err(|(line, reason)| Failure::Usage(format!("{shown}, line {line}: {reason}")))?;
    Json::parse(text).map_err(|error| {
        let (line, column) = line_and_column(text, error.offset());
        Failure::Usage(format!("{shown}, line {line}, column {column}: invalid JSON: {}", error.kind()))
    })
}

/// A duration such as 500ms, 1m30s or 30d, in ms.
pub(crate) fn duration_ms(text: &str) -> Result<u32, String> {
    u32::try_from(Unit::MILLISECONDS.parse(text)?).map_err(|_| "the longest duration is 49d".to_owned())
}

/// The same in whole seconds, and up to 136 years.
pub(crate) fn duration_s(text: &str) -> Result<u32, String> {
    u32::try_from(Unit::SECONDS.parse(text)?).map_err(|_| "the longest duration is 49710d".to_owned())
}

/// `--evidence` where it is the evidence window.
pub(crate) fn evidence_window_s(text: &str) -> Result<u32, String> {
    duration_s(text).map_err(|error| {
        format!(
            "{error}. Here --evidence says for how long the key is remembered. It takes a text only in `semel resolve` \
             and `semel release`"
        )
    })
}

/// `--evidence` where it says how a person knows.
pub(crate) fn evidence_text(text: &str) -> Result<String, &'static str> {
    if text.ends_with(char::is_alphabetic) && Unit::MILLISECONDS.parse(text).is_ok() {
        return Err(
            "this is a duration, but here --evidence says how you know, as in 'the provider lists it'. It sets \
                    the evidence window only in `semel run` and `semel claim`",
        );
    }
    own_words(text)
}

/// A person's evidence or reason, for which a suggested command has the placeholder `TEXT`.
pub(crate) fn own_words(text: &str) -> Result<String, &'static str> {
    if text == "TEXT" { Err("replace TEXT with your own words, in quotes") } else { Ok(text.to_owned()) }
}

/// `NAME=VALUE`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if name.is_empty() { Err("expected NAME=VALUE".to_owned()) } else { Ok((name.to_owned(), value.to_owned())) }
}

/// A fence or a version: a decimal number.
pub(crate) fn decimal(text: &str) -> Result<u64, String> {
    parse_decimal(text).ok_or_else(|| "expected a decimal number, as shown by `semel claim` or `semel get`".to_owned())
}

/// A UUID.
pub(crate) fn uuid(text: &str) -> Result<Uuid, String> {
    Uuid::parse_hyphenated(text).ok_or_else(|| "expected a UUID (8-4-4-4-12 hex digits)".to_owned())
}

/// Who acts, where nobody says: the user of this machine.
pub(crate) fn local_actor() -> String {
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).unwrap_or_default();
    let name: String = user.chars().filter(|c| c.is_ascii_graphic()).take(64).collect();
    if name.is_empty() { "cli".to_owned() } else { format!("cli:{name}") }
}
