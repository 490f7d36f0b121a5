//! A small pool of connections, which also serves as a [`Database`].

use std::sync::Arc;

use semel::client::{StepFailure, receipts::Database};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio_postgres::{Client, NoTls, types::Type};

const CONNECTIONS_MAX: usize = 8;

#[derive(Clone)]
pub struct Pool {
    url: String,
    slots: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Client>>>,
}

/// Dropping it closes the connection, which rolls back its transaction.
pub struct Connection {
    pub db: Client,
    pool: Pool,
    _slot: OwnedSemaphorePermit,
}

impl Pool {
    pub fn new(url: String) -> Self {
        Self { url, slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)), idle: Arc::default() }
    }

    pub fn is_mostly_free(&self) -> bool {
        self.slots.available_permits() > CONNECTIONS_MAX / 2
    }

    pub async fn get(&self) -> Result<Connection, StepFailure> {
        let slot = Arc::clone(&self.slots).acquire_owned().await?;
        let idle = self.idle.lock().await.pop();
        let db = match idle {
            Some(db) => db,
            None => {
                let (db, connection) = tokio_postgres::connect(&self.url, NoTls).await?;
                tokio::spawn(connection);
                db
            }
        };
        Ok(Connection { db, pool: self.clone(), _slot: slot })
    }
}

impl Connection {
    pub async fn put_back(self) {
        self.pool.idle.lock().await.push(self.db);
    }
}

impl Database for Pool {
    type Transaction = Connection;

    async fn begin(&self) -> Result<Connection, StepFailure> {
        let connection = self.get().await?;
        connection.db.batch_execute("BEGIN").await?;
        Ok(connection)
    }

    async fn query(connection: &mut Connection, sql: &str, parameters: &[&str]) -> Result<Vec<String>, StepFailure> {
        let parameters: Vec<_> = parameters.iter().map(|text| (text as _, Type::TEXT)).collect();
        Ok(connection.db.query_typed(sql, &parameters).await?.iter().map(|row| row.get("value")).collect())
    }

    async fn commit(connection: Connection) -> Result<(), StepFailure> {
        connection.db.batch_execute("COMMIT").await?;
        connection.put_back().await;
        Ok(())
    }
}
