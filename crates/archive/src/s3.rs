//! S3 client settings, credentials and error messages.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use object_store::{
    ClientConfigKey, RetryConfig, RetryError,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum},
};
use semel_runtime::variable;
use url::{Host, Url};

use super::{may_hold_secret, store::TRANSFER_TIMEOUT};

/// Retries of one request by the client. The node retries the whole step after that.
const RETRIES_MAX: usize = 3;
/// Longest error text taken from a server, in characters.
const ERROR_CHARS_MAX: usize = 600;
const SECRETS: [&str; 3] = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_SSE_CUSTOMER_KEY_BASE64"];

/// Settings that take precedence over the `AWS_*` variables. Credentials come only from those variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "S3")]
pub struct S3Options {
    /// URL of an S3-compatible server. Default: AWS_ENDPOINT_URL, or Amazon S3.
    #[arg(long, env = "SEMEL_BACKUP_ENDPOINT", hide_env_values = true, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket. Default: AWS_REGION, or us-east-1.
    #[arg(long, env = "SEMEL_BACKUP_REGION", value_name = "REGION")]
    pub s3_region: Option<String>,
    /// Ask the EC2 instance metadata service for credentials if the AWS_* variables provide none.
    #[arg(long, env = "SEMEL_BACKUP_INSTANCE_CREDENTIALS")]
    pub instance_credentials: bool,
}

impl S3Options {
    /// Combines these options with the environment and validates the result, without any I/O.
    pub fn builder(&self) -> Result<AmazonS3Builder> {
        let timeout = format!("{}s", TRANSFER_TIMEOUT.as_secs());
        let mut builder = AmazonS3Builder::new()
            // Not every provider has it, and single deletes keep up with one object a second.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: RETRIES_MAX,
                retry_timeout: Duration::from_secs(30),
                ..RetryConfig::default()
            })
            .with_config(Setting::Client(ClientConfigKey::Timeout), timeout);
        // Not `from_env`: secrets are often saved with a trailing newline, and an empty variable means "unset".
        for (name, value) in std::env::vars_os() {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
            if name.starts_with("AWS_")
                && !trim(&value).is_empty()
                && let Ok(setting) = name.to_ascii_lowercase().parse()
            {
                let value = variable::plain(&value).map_err(|reason| anyhow!("{name}: {reason}"))?;
                ensure!(!value.contains(char::is_control), "{name} contains a control character");
                builder = builder.with_config(setting, value);
            }
        }
        for (setting, value) in [(Setting::S3Endpoint, &self.s3_endpoint), (Setting::Region, &self.s3_region)] {
            if let Some(value) = value.as_deref().map(trim).filter(|value| !value.is_empty()) {
                builder = builder.with_config(setting, value);
            }
        }
        let get = |setting| builder.get_config_value(&setting);
        let has = |setting| get(setting).is_some();
        let has_key = has(Setting::AccessKeyId);
        ensure!(has_key == has(Setting::SecretAccessKey), "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        ensure!(
            has_key
                || (has(Setting::WebIdentityTokenFile) && has(Setting::RoleArn))
                || has(Setting::ContainerCredentialsRelativeUri)
                || (has(Setting::ContainerCredentialsFullUri) && has(Setting::ContainerAuthorizationTokenFile))
                || self.instance_credentials,
            "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
             SEMEL_BACKUP_INSTANCE_CREDENTIALS=true to use the role of an EC2 instance"
        );
        let is_region = |region: String| region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        ensure!(get(Setting::Region).is_none_or(is_region), "the S3 region must be a name such as eu-west-1");
        let Some(endpoint) = get(Setting::S3Endpoint).or_else(|| get(Setting::Endpoint)) else { return Ok(builder) };
        let url = Url::parse(&endpoint)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && !may_hold_secret(&endpoint))
            .filter(|url| url.fragment().is_none() && url.as_str().parse::<http::Uri>().is_ok())
            .ok_or_else(|| anyhow!("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]"))?;
        if url.scheme() == "http" {
            let is_loopback = match url.host() {
                Some(Host::Ipv4(ip)) => ip.is_loopback(),
                Some(Host::Ipv6(ip)) => ip.is_loopback(),
                host => host == Some(Host::Domain("localhost")),
            };
            let allowed = get(Setting::Client(ClientConfigKey::AllowHttp)).unwrap_or_default();
            ensure!(
                is_loopback || allowed == "1" || allowed.eq_ignore_ascii_case("true"),
                "the S3 endpoint {url} is not encrypted; use https://, or set AWS_ALLOW_HTTP=true"
            );
            // With a static key nothing uses TLS, so the machine needs no CA certificates.
            builder = builder
                .with_allow_http(true)
                .with_config(Setting::Client(ClientConfigKey::NoSystemCertificates), has_key.to_string());
        }
        Ok(builder.with_config(Setting::S3Endpoint, url.as_str().trim_end_matches('/')))
    }

    pub(super) fn client(&self, bucket: &str, with_checksums: bool) -> Result<AmazonS3> {
        // Fails only if a provider is installed already.
        let _ = semel_runtime::tls::provider().install_default();
        let builder = self.builder()?.with_bucket_name(bucket);
        let builder = if with_checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder };
        builder.build().map_err(|error| anyhow!(describe(&error)))
    }
}

fn trim(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim()
}

fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0.trim())
}

fn response(error: &object_store::Error) -> Option<&RetryError> {
    anyhow::Chain::new(error).find_map(|cause| cause.downcast_ref())
}

/// Whether an upload may have been refused for lack of a checksum, as in a bucket with Object Lock. Providers agree on
/// the status, but not on the code or the message.
pub(super) fn may_want_checksum(error: &object_store::Error) -> bool {
    response(error).and_then(RetryError::status) == Some(http::StatusCode::BAD_REQUEST)
}

/// Whether the object is missing, and not its whole bucket.
pub(super) fn is_missing_object(error: &object_store::Error) -> bool {
    let code = response(error).and_then(|response| element(response.body()?, "Code"));
    matches!(error, object_store::Error::NotFound { .. }) && code != Some("NoSuchBucket")
}

/// One printable line without secrets. S3 error documents can echo the signed request, so only their code and
/// message are kept.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let cause = anyhow::Chain::new(error).next_back().map(ToString::to_string).unwrap_or_default();
    if !text.contains(&cause) {
        text = format!("{text}: {cause}");
    }
    if let Some(code) = element(&text, "Code") {
        let advice = match code {
            "NoSuchBucket" => "; check the bucket's name, or create it",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
                "; check the credentials in the AWS_* variables"
            }
            "AccessDenied" => "; check that the credentials may list, read, write and delete there",
            "AuthorizationHeaderMalformed" | "PermanentRedirect" => "; check the region",
            _ => "",
        };
        let message = element(&text, "Message").map(|message| format!(" ({message})")).unwrap_or_default();
        text = format!("the server answered {code}{message}{advice}");
    }
    for secret in SECRETS.iter().filter_map(|name| std::env::var(name).ok()).filter(|secret| !trim(secret).is_empty()) {
        text = text.replace(trim(&secret), "[redacted]");
    }
    // A request for web identity credentials carries its token in the query.
    let words: Vec<&str> = text.split_whitespace().map(|word| word.split_once('?').map_or(word, |url| url.0)).collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect()
}
