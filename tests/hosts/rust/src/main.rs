//! A checkout on tokio, sqlx and anyhow, for `test_rust.py`. A connection sends one line, `KEY TENANT MAILS PATIENCE_MS`.

use std::{env, time::Duration};

use anyhow::{Context, Result};
use semel::client::{Builder, Check, Checked, Declined, Durable, Steps, receipts::Receipts};
use sqlx::{PgExecutor, PgPool};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    select,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

tokio::task_local!(static TENANT: String);

async fn record(db: impl PgExecutor<'_>, key: &str, effect: &str) -> Result<()> {
    let insert = sqlx::query("INSERT INTO effects (key, tenant, effect) VALUES ($1, $2, $3)");
    insert.bind(key).bind(TENANT.try_get()?).bind(effect).execute(db).await?;
    Ok(())
}

/// An effect that nothing deduplicates. Its check finds it.
async fn act(pool: &PgPool, steps: &Steps<anyhow::Error>, key: &str, effect: &str) -> Result<()> {
    let send = async || {
        record(pool, key, effect).await?;
        sleep(Duration::from_millis(50)).await;
        Ok(())
    };
    let check = Check::new(Duration::from_secs(3), async |_| {
        record(pool, key, &format!("check {effect}")).await?;
        let find = sqlx::query("SELECT 1 FROM effects WHERE key = $1 AND effect = $2").bind(key).bind(effect);
        Ok(find.fetch_optional(pool).await?.map_or(Checked::NotFound, |_| Checked::Found(())))
    });
    Ok(steps.item(effect).once_checked("act", send, check).await?)
}

async fn checkout(pool: PgPool, steps: Steps<anyhow::Error>, (key, mails): (String, u32)) -> Result<String> {
    let receipts = Receipts::default();
    let order = steps.transaction_in("order", &receipts, &pool, async |tx| {
        record(&mut **tx, &key, "order").await?;
        if key == "sold-out" { Err(Declined::new("sold_out").into()) } else { Ok(()) }
    });
    order.await.context("saving the order")?;
    // The faster carrier depends on the process, so only the recorded order keeps a replay from booking both.
    let quote = async |carrier: &str| {
        sleep(Duration::from_millis(if env::var("FASTER")? == carrier { 0 } else { 200 })).await;
        Ok(carrier.to_owned())
    };
    let carrier = select! {
        quote = steps.retry("air", || quote("air")) => quote?,
        quote = steps.retry("sea", || quote("sea")) => quote?,
    };
    act(&pool, &steps, &key, &format!("book {carrier}")).await?;
    steps.map(0..mails, 2, async |number| act(&pool, &steps, &key, &format!("mail {number}")).await).await?;
    Ok(carrier)
}

async fn serve(checkout: Durable<(String, u32), String>, connection: TcpStream) -> Result<()> {
    let (mut connection, mut line) = (BufReader::new(connection), String::new());
    connection.read_line(&mut line).await?;
    let [key, tenant, mails, patience_ms] = line.split_whitespace().collect::<Vec<_>>()[..] else { return Ok(()) };
    let call = TENANT.scope(tenant.to_owned(), checkout.call(key, "ann", (key.to_owned(), mails.parse()?)));
    let answer = select! {
        result = call => result.unwrap_or_else(|error| error.http_response().status().as_u16().to_string()),
        () = sleep(Duration::from_millis(patience_ms.parse()?)) => "gone".to_owned(),
    };
    Ok(connection.write_all(answer.as_bytes()).await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let pool = PgPool::connect(&env::var("DATABASE_URL")?).await?;
    let semel = Builder::from_env()?.context(|| TENANT.try_get().ok(), |tenant, attempt| TENANT.scope(tenant, attempt));
    let semel = semel.connect_lazy()?;
    let checkout = semel.durable_with("checkout", move |steps, input| checkout(pool, steps, input))?;
    semel.start_worker();
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(format!("127.0.0.1:{}", env::var("PORT")?)).await?;
    loop {
        select! {
            accepted = listener.accept() => drop(tokio::spawn(serve(checkout.clone(), accepted?.0))),
            _ = terminate.recv() => break,
        }
    }
    semel.close().await;
    Ok(())
}
