//! A resolver that reads a PostgreSQL receipts table.

use std::{
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use futures_util::future::BoxFuture;
use semel_client::{
    Finding, Unresolved,
    receipts::Receipts,
    resolver::{Resolver, with_causes},
};
use semel_runtime::tls::Trust;
use tokio::task::AbortHandle;
use tokio_postgres::{
    Client, Config, NoTls,
    config::{Host, SslMode, TargetSessionAttrs},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::cli::shared::{
    call::secret,
    client::{failure, read_pem},
    failure::Failure,
};

/// libpq's name for the CA bundle.
const ROOT_CERT: &str = "sslrootcert";
/// Prisma's name for the schema of the application's tables.
const SCHEMA: &str = "schema";
/// Settings in an application's URL that only configure Prisma's connection pool.
const POOL_SETTINGS: [&str; 5] =
    ["connection_limit", "pool_timeout", "socket_timeout", "statement_cache_size", "pgbouncer"];

pub(super) struct PostgresResolver {
    config: Config,
    tls: Option<Trust>,
    receipts: Receipts,
    dry_run: bool,
    /// At most one for each question that may run at once.
    idle: Mutex<Vec<Connection>>,
}

/// Closes its socket when dropped, even in the middle of a statement.
struct Connection {
    client: Client,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl PostgresResolver {
    /// A `table` without a schema is in the URL's, if that names one.
    pub(super) fn new(
        url: &str,
        table: &str,
        adopt: bool,
        trust: Option<Trust>,
        dry_run: bool,
    ) -> Result<Self, Failure> {
        let url = if url.starts_with('@') { secret(url)? } else { url.to_owned() };
        let (url, root_cert) = without_setting(&without_driver(url.trim()), ROOT_CERT);
        let (url, schema) = without_setting(&url, SCHEMA);
        let url = POOL_SETTINGS.iter().fold(url, |url, key| without_setting(&url, key).0);
        let schema = schema.filter(|schema| !schema.is_empty() && !table.contains('.'));
        let table = schema.map_or_else(|| table.to_owned(), |schema| format!("{schema}.{table}"));
        let receipts = Receipts::new(&table).map_err(failure)?.adopt(adopt);
        let trust = match (trust, root_cert.as_deref()) {
            (None, Some("system")) => Some(Trust::system(None).map_err(anyhow::Error::new)?),
            (None, Some(path)) if !path.is_empty() => {
                let trust = Trust::renewing(Some(read_pem(path.as_ref())?), None);
                Some(trust.map_err(|error| Failure::Usage(format!("--postgres: sslrootcert: {error}")))?)
            }
            (trust, _) => trust,
        };
        let mut config = parse(&url, trust.is_some()).map_err(|problem| {
            Failure::Usage(format!("--postgres: {problem}; expected postgresql://USER@HOST:PORT/DATABASE"))
        })?;
        if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
            config.password(password);
        }
        let tls = if config.get_ssl_mode() == SslMode::Disable {
            None
        } else {
            let trust = trust.map_or_else(|| Trust::system(None), Ok).map_err(anyhow::Error::new)?;
            Some(trust.with_tls12())
        };
        Ok(Self { config, tls, receipts, dry_run, idle: Mutex::default() })
    }

    /// Finds a wrong address, password or table at the start.
    pub(super) async fn check(&self) -> Result<(), String> {
        let checked = self.receipts.check(&self.connect().await?.client).await;
        checked.map_err(|error| format!("could not read the receipts table (see --table): {}", with_causes(&error)))
    }

    async fn connect(&self) -> Result<Connection, String> {
        let connected = match self.tls.as_ref().map(|trust| MakeRustlsConnect::new((*trust.config()).clone())) {
            Some(tls) => self.config.connect(tls).await.map(|(client, driver)| (client, tokio::spawn(driver))),
            None => self.config.connect(NoTls).await.map(|(client, driver)| (client, tokio::spawn(driver))),
        };
        let (client, driver) = connected.map_err(|error| {
            let cause = with_causes(&error);
            let hint = if cause.contains("certificate") { "; give its CA with --resolver-ca" } else { "" };
            format!("could not connect to the database: {cause}{hint}")
        })?;
        Ok(Connection { client, driver: driver.abort_handle() })
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Resolver for PostgresResolver {
    fn ask<'a>(&'a self, question: &'a Unresolved) -> BoxFuture<'a, Result<Finding, String>> {
        Box::pin(async move {
            let idle = std::iter::from_fn(|| self.idle().pop()).find(|connection| !connection.client.is_closed());
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let finding = if self.dry_run {
                self.receipts.preview(&connection.client, question).await
            } else {
                self.receipts.resolve(&mut connection.client, question).await
            };
            let finding = finding.map_err(|error| with_causes(&error))?;
            self.idle().push(connection);
            Ok(finding)
        })
    }
}

/// SQLAlchemy's URLs name a driver, as in `postgresql+psycopg://`.
fn without_driver(url: &str) -> String {
    match url.split_once('+').zip(url.split_once("://")) {
        Some((("postgresql" | "postgres", _), (_, rest))) => format!("postgresql://{rest}"),
        _ => url.to_owned(),
    }
}

/// Takes a setting that tokio-postgres does not know out of a URL or a list of `key=value` settings.
fn without_setting(url: &str, name: &str) -> (String, Option<String>) {
    let mut found = None;
    if url.starts_with("postgres://") || url.starts_with("postgresql://") {
        // A password may hold a question mark.
        let host = url.find('@').unwrap_or(0);
        let Some(mark) = url[host..].find('?').map(|at| host + at) else { return (url.to_owned(), None) };
        let (own, rest): (Vec<_>, Vec<_>) =
            url[mark + 1..].split('&').partition(|pair| pair.split('=').next() == Some(name));
        if let Some(pair) = own.last() {
            // A plus sign is no space here.
            found = url::form_urlencoded::parse(pair.replace('+', "%2B").as_bytes())
                .next()
                .map(|(_, value)| value.into_owned());
        }
        return (format!("{}?{}", &url[..mark], rest.join("&")), found);
    }
    let (mut kept, mut rest) = (String::new(), url);
    while let Some((key, after)) = rest.split_once('=') {
        let (value, after) = setting_value(after.trim_start());
        if key.trim() == name {
            found = Some(value);
        } else {
            kept.push_str(&rest[..rest.len() - after.len()]);
        }
        rest = after;
    }
    (kept + rest, found)
}

/// A value, which may be in single quotes and have backslash escapes, and the text after it.
fn setting_value(text: &str) -> (String, &str) {
    let quoted = text.strip_prefix('\'');
    let (mut value, mut chars) = (String::new(), quoted.unwrap_or(text).chars());
    while let Some(next) = chars.next() {
        match next {
            '\\' => value.extend(chars.next()),
            '\'' if quoted.is_some() => break,
            _ if quoted.is_none() && next.is_whitespace() => break,
            _ => value.push(next),
        }
    }
    (value, chars.as_str())
}

fn parse(url: &str, has_ca: bool) -> Result<Config, String> {
    // tokio-postgres does not know libpq's verifying modes. Here every TLS connection is fully verified.
    let url =
        url.trim().replace("sslmode=verify-full", "sslmode=require").replace("sslmode=verify-ca", "sslmode=require");
    let mut config: Config = url.parse().map_err(|error| with_causes(&error))?;
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err("it names no host".to_owned());
    }
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback()),
        Host::Unix(_) => true,
    };
    if config.get_ssl_mode() == SslMode::Prefer {
        if has_ca {
            config.ssl_mode(SslMode::Require);
        } else if config.get_hostaddrs().is_empty() && config.get_hosts().iter().all(is_local) {
            // A local server often offers a self-signed certificate, which could not be verified.
            config.ssl_mode(SslMode::Disable);
        }
    }
    if config.get_application_name().is_none() {
        config.application_name("semel reconcile");
    }
    config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_skipped_only_for_a_local_server_or_on_request() {
        let mode = |url, has_ca| parse(url, has_ca).unwrap().get_ssl_mode();
        assert_eq!(mode("postgresql://shop@localhost/shop", false), SslMode::Disable);
        assert_eq!(mode("postgresql://shop@localhost/shop", true), SslMode::Require);
        assert_eq!(mode("host=localhost sslmode=verify-full", false), SslMode::Require);
        assert_eq!(mode("postgres://shop@db.example/shop", false), SslMode::Prefer);
    }

    #[test]
    fn sslrootcert_is_taken_out_of_either_form() {
        for (given, path) in [
            ("postgresql://shop:a?b@db/shop?sslrootcert=/my%20ca+1.pem", Some("/my ca+1.pem")),
            ("postgres://shop:a?b@db/shop?sslmode=verify-full&sslrootcert=system&connect_timeout=5", Some("system")),
            ("postgres://shop:a?b@db/shop", None),
            ("host=db sslrootcert=ca.pem password=a?b dbname=shop", Some("ca.pem")),
            (r"sslrootcert = '/my ca\'s.pem' host=db password='a?b' dbname=shop", Some("/my ca's.pem")),
            ("host=db options='sslrootcert=x' password=a?b dbname=shop", None),
        ] {
            let (url, found) = without_setting(given, ROOT_CERT);
            let config = parse(&url, found.is_some()).unwrap();
            assert_eq!((found.as_deref(), config.get_dbname()), (path, Some("shop")), "{given}");
            assert_eq!(config.get_password(), Some(&b"a?b"[..]), "{given}");
            assert_eq!(config.get_ssl_mode() == SslMode::Require, path.is_some(), "{given}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_url_only_loses_its_sslrootcert(text in r"(postgres://)?([ a'\\=?&@é%]|sslrootcert){0,20}") {
            let (url, found) = without_setting(&text, ROOT_CERT);
            proptest::prop_assert!(found.is_some() || url == text);
        }
    }
}
