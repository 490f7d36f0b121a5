//! Lets transaction steps take their connections from the pool.

use deadpool_postgres::{Object, Pool};
use semel::client::{StepFailure, receipts::Database};
use tokio_postgres::{Client, types::Type};

#[derive(Clone)]
pub struct Postgres(pub Pool);

pub struct Transaction(Option<Object>);

impl Transaction {
    pub fn db(&self) -> &Client {
        self.0.as_ref().expect("only the end of the transaction takes its connection")
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        // Closing the connection rolls back, and keeps an open transaction out of the pool.
        drop(self.0.take().map(Object::take));
    }
}

impl Database for Postgres {
    type Transaction = Transaction;

    async fn begin(&self) -> Result<Transaction, StepFailure> {
        let transaction = Transaction(Some(self.0.get().await?));
        transaction.db().batch_execute("BEGIN").await?;
        Ok(transaction)
    }

    async fn query(transaction: &mut Transaction, sql: &str, parameters: &[&str]) -> Result<Vec<String>, StepFailure> {
        let parameters: Vec<_> = parameters.iter().map(|text| (text as _, Type::TEXT)).collect();
        Ok(transaction.db().query_typed(sql, &parameters).await?.iter().map(|row| row.get("value")).collect())
    }

    async fn commit(mut transaction: Transaction) -> Result<(), StepFailure> {
        transaction.db().batch_execute("COMMIT").await?;
        transaction.0 = None;
        Ok(())
    }
}
