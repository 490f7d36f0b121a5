//! Receipts in Rust: `compat_receipts OPERATION KEY PRINCIPAL REQUEST`. See ../README.md.
//!
//! The handler reads stdin to its end before it returns, so that the caller can cut the store off first.

use std::{env, error::Error, io, process, time::Duration};

use semel::{
    Client,
    client::{Done, Outcome, receipts::Receipts},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [operation, key, principal, request] = arguments.as_slice() else {
        return Err("expected OPERATION KEY PRINCIPAL REQUEST".into());
    };
    let semel =
        Client::builder().endpoint(env::var("SEMEL_ENDPOINT")?).deadline(Duration::from_secs(5)).connect_lazy()?;
    let (mut db, connection) = tokio_postgres::connect(&env::var("DATABASE_URL")?, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let receipts = Receipts::default();
    receipts.create_table(&db).await?;

    let mut order = semel.operation(operation).key(key).request_json(request);
    if !principal.is_empty() {
        order = order.principal(principal);
    }
    let done = receipts.run(order, &mut db, async |_| {
        println!("order {:08}", process::id());
        io::read_to_string(io::stdin())?;
        Ok::<_, io::Error>(Outcome::new(201).body(process::id().to_string()))
    });
    match done.await? {
        Done::Ran(outcome) | Done::Replayed(outcome) => {
            println!("{}", String::from_utf8_lossy(&outcome.body.unwrap_or_default()));
        }
        other => return Err(format!("{other:?}").into()),
    }
    Ok(())
}
