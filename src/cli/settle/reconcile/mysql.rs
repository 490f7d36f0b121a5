//! A resolver that reads a MySQL or MariaDB receipts table.

use std::{
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use anyhow::{anyhow, ensure};
use futures_util::future::BoxFuture;
use semel_client::{
    Finding, Unresolved,
    receipts::{Receipt, Receipts},
    resolver::Resolver,
};
use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Executor, MySqlConnection,
    mysql::{MySqlConnectOptions, MySqlSslMode},
};
use url::Url;

use crate::cli::shared::{call::secret, failure::Failure};

/// A settler neither waits long for a row, nor holds one for ever if it is paused. Reads see only committed rows.
const SAFEGUARDS: &str = "SET SESSION innodb_lock_wait_timeout = 5, wait_timeout = 30, autocommit = 1; \
                          SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";

pub(super) struct MysqlResolver {
    url: String,
    ca: Option<String>,
    table: String,
    receipts: Receipts,
    dry_run: bool,
    /// At most one for each question that may run at once. One that fails or is cancelled is closed, which rolls back.
    idle: Mutex<Vec<MySqlConnection>>,
}

impl MysqlResolver {
    pub(super) fn new(
        url: &str,
        table: &str,
        receipts: Receipts,
        ca: Option<&str>,
        dry_run: bool,
    ) -> Result<Self, Failure> {
        if ca == Some("-") {
            return Err(Failure::Usage("--resolver-ca: with --mysql, name a file".to_owned()));
        }
        let url = if url.starts_with('@') { secret(url)? } else { url.to_owned() };
        parse(&url, ca).map_err(|problem| {
            Failure::Usage(format!("--mysql: {problem}; expected mysql://USER@HOST:PORT/DATABASE"))
        })?;
        Ok(Self { url, ca: ca.map(str::to_owned), table: table.to_owned(), receipts, dry_run, idle: Mutex::default() })
    }

    /// Finds a wrong address, password or table at the start.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        let mut db = self.connection().await?;
        let read = self.read(&mut db, "", "").await;
        read.map_err(|error| anyhow!("could not read the receipts table (see --table): {error}"))?;
        self.check_server(&mut db).await?;
        self.idle().push(db);
        Ok(())
    }

    async fn connection(&self) -> anyhow::Result<MySqlConnection> {
        let next_idle = || self.idle().pop();
        while let Some(mut db) = next_idle() {
            if db.ping().await.is_ok() {
                return Ok(db);
            }
        }
        // Fresh options read the certificates again.
        let mut db = parse(&self.url, self.ca.as_deref())?.connect().await.map_err(|error| {
            let hint = match error.to_string() {
                cause if cause.contains("certificate") => "; give its CA with --resolver-ca",
                cause if cause.contains("support TLS") => "; enable it there, or add ?ssl-mode=disabled",
                _ => "",
            };
            anyhow!("could not connect to the database: {error}{hint}")
        })?;
        db.execute(SAFEGUARDS).await?;
        Ok(db)
    }

    /// A missing row proves nothing on a replica, or in a table without transactions.
    async fn check_server(&self, db: &mut MySqlConnection) -> anyhow::Result<()> {
        let (schema, name) =
            self.table.split_once('.').map_or((None, &*self.table), |(schema, name)| (Some(schema), name));
        let sql = "SELECT CAST(@@read_only AS CHAR), COUNT(*) FROM information_schema.tables \
                   WHERE table_schema = COALESCE(?, DATABASE()) AND table_name = ? AND engine = 'InnoDB'";
        let (read_only, tables): (String, i64) = sqlx::query_as(sql).bind(schema).bind(name).fetch_one(db).await?;
        ensure!(matches!(&*read_only, "0" | "OFF"), "the server is read-only; connect to the primary");
        ensure!(tables > 0, "receipts need transactions; run ALTER TABLE {} ENGINE=InnoDB", self.table);
        Ok(())
    }

    /// Puts the quoted table name in place of `{table}`. Its case is kept, because MySQL may distinguish it.
    fn statement(&self, sql: &str) -> AssertSqlSafe<String> {
        AssertSqlSafe(sql.replace("{table}", &format!("`{}`", self.table.replace('`', "``").replace('.', "`.`"))))
    }

    async fn read(&self, db: &mut MySqlConnection, id: &str, lock: &str) -> sqlx::Result<Receipt> {
        let sql = self.statement(&["SELECT fence, fingerprint, outcome FROM {table} WHERE id = ? ", lock].concat());
        let (fence, fingerprint, outcome) = sqlx::query_as(sql).bind(id).fetch_optional(db).await?.unwrap_or_default();
        Ok(Receipt::new(fence, fingerprint, outcome))
    }

    async fn resolve(&self, db: &mut MySqlConnection, record: &Unresolved) -> anyhow::Result<Finding> {
        let id = &record.downstream_key;
        // For every question, because a failover can leave an open connection on a replica.
        self.check_server(db).await?;
        if self.dry_run || !self.receipts.expects_receipt(record) {
            return Ok(self.receipts.finding(&self.read(db, id, "").await?, record)?);
        }
        let mut transaction = db.begin().await?;
        // This waits for an owner that is about to commit. Only a locking read is then sure to see its receipt.
        let lock = "INSERT INTO {table} (id, fence, touched_at) VALUES (?, 0, UTC_TIMESTAMP(6)) \
                    ON DUPLICATE KEY UPDATE touched_at = UTC_TIMESTAMP(6)";
        sqlx::query(self.statement(lock)).bind(id).execute(&mut *transaction).await?;
        let receipt = self.read(&mut transaction, id, "FOR UPDATE").await?;
        if let Some(fence) = receipt.fence_against(record) {
            let update = self.statement("UPDATE {table} SET fence = ? WHERE id = ?");
            sqlx::query(update).bind(fence).bind(id).execute(&mut *transaction).await?;
        }
        transaction.commit().await?;
        Ok(self.receipts.fenced_finding(&receipt, record)?)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<MySqlConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Resolver for MysqlResolver {
    fn ask<'a>(&'a self, question: &'a Unresolved) -> BoxFuture<'a, Result<Finding, String>> {
        Box::pin(async move {
            let mut db = self.connection().await.map_err(|error| error.to_string())?;
            let finding = self.resolve(&mut db, question).await.map_err(|error| error.to_string())?;
            self.idle().push(db);
            Ok(finding)
        })
    }
}

fn parse(text: &str, ca: Option<&str>) -> anyhow::Result<MySqlConnectOptions> {
    let url = Url::parse(text.trim())?;
    // SQLAlchemy's URLs name a driver, as in mysql+pymysql.
    ensure!(matches!(url.scheme().split('+').next(), Some("mysql" | "mariadb")), "it is not a MySQL URL");
    ensure!(url.has_host(), "it names no host");
    let mut options = MySqlConnectOptions::from_url(&url)?.disable_statement_logging();
    ensure!(options.get_database().is_some(), "it names no database");
    if let (None, Ok(password)) = (url.password(), std::env::var("MYSQL_PWD")) {
        options = options.password(&password);
    }
    if let Some(path) = ca {
        options = options.ssl_ca(path);
    }
    let host = options.get_host().trim_matches(['[', ']']);
    let is_local = options.get_socket().is_some()
        || host == "localhost"
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    Ok(match options.get_ssl_mode() {
        MySqlSslMode::Disabled => options,
        // A local server's certificate is usually self-signed.
        MySqlSslMode::Preferred if is_local && ca.is_none() => options,
        _ => options.ssl_mode(MySqlSslMode::VerifyIdentity),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_verified_except_for_a_local_server_or_on_request() {
        let verifies = |url, ca| matches!(parse(url, ca).unwrap().get_ssl_mode(), MySqlSslMode::VerifyIdentity);
        assert!(verifies("mysql://shop@db.example/shop", None));
        assert!(verifies("mysql://shop@localhost/shop?ssl-mode=REQUIRED", None));
        assert!(verifies("mysql://shop@localhost/shop", Some("ca.pem")));
        assert!(!verifies("mariadb://shop@[::1]/shop", None));
        assert!(!verifies("mysql://shop@db.example/shop?ssl-mode=disabled", None));
    }
}
