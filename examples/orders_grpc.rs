//! The same over gRPC: a tonic service whose orders are made once for each `idempotency-key` in their metadata.
//!
//! ```text
//! semel dev                                                 in one terminal
//! cargo run --example orders_grpc                           in another
//! cargo run --example orders_grpc -- order-7 'two pizzas'   in a third, twice
//! ```
//!
//! `SEMEL_ENDPOINT` names the node (default `http://127.0.0.1:7171`), `SEMEL_TOKEN` a token where it wants one. The service
//! listens where `LISTEN` says (default `127.0.0.1:3000`), and is called there.

use std::{
    convert::Infallible,
    env,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use semel::{
    Client,
    proxy::{IdempotencyLayer, layer::Options},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::http,
    server::NamedService,
    transport::{Channel, Server},
};
use tonic_prost::ProstCodec;
use tower::Service;

static ORDERS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, PartialEq, prost::Message)]
struct Order {
    #[prost(string, tag = "1")]
    what: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Made {
    #[prost(uint64, tag = "1")]
    number: u64,
}

/// Makes an order. It doesn't know of keys: that it runs once for each is the layer's affair.
async fn make_order(order: Request<Order>) -> Result<Response<Made>, Status> {
    let number = ORDERS.fetch_add(1, Ordering::SeqCst) + 1;
    println!("order {number}: {}", order.into_inner().what);
    Ok(Response::new(Made { number }))
}

/// What tonic generates for `service Orders { rpc Make(Order) returns (Made); }` in `package shop`.
#[derive(Clone)]
struct Orders;

impl NamedService for Orders {
    const NAME: &'static str = "shop.Orders";
}

impl Service<http::Request<Body>> for Orders {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::<Made, Order>::default());
            Ok(grpc.unary(tower::service_fn(make_order), request).await)
        })
    }
}

async fn serve(listen: &str) -> Result<(), Box<dyn std::error::Error>> {
    let node = env::var("SEMEL_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:7171".to_owned());
    let mut store = Client::builder().endpoint(node);
    if let Ok(token) = env::var("SEMEL_TOKEN") {
        store = store.token(token);
    }
    // 401 also stands for UNAUTHENTICATED.
    let options = Options::default().credential_headers(["Authorization"]).release([401]);
    let layer = IdempotencyLayer::connect(store)?.options(options)?;
    let listener = tokio::net::TcpListener::bind(listen).await?;
    println!("listening on http://{}", listener.local_addr()?);
    let ended = async { drop(tokio::signal::ctrl_c().await) };
    let server = Server::builder().layer(layer.clone()).add_service(Orders);
    server.serve_with_incoming_shutdown(TcpListenerStream::new(listener), ended).await?;
    // Orders whose callers have left are finished too.
    layer.drain(std::time::Duration::from_secs(30)).await;
    Ok(())
}

async fn order(at: String, key: &str, what: String) -> Result<(), Box<dyn std::error::Error>> {
    let mut orders = tonic::client::Grpc::new(Channel::from_shared(at)?.connect().await?);
    orders.ready().await?;
    let mut request = Request::new(Order { what });
    request.metadata_mut().insert("idempotency-key", key.parse()?);
    let path = http::uri::PathAndQuery::from_static("/shop.Orders/Make");
    match orders.unary(request, path, ProstCodec::<Order, Made>::default()).await {
        Ok(made) => {
            let when = if made.metadata().contains_key("idempotent-replayed") { "before" } else { "now" };
            println!("order {} was made {when}", made.into_inner().number);
        }
        Err(status) => println!("{:?}: {}", status.code(), status.message()),
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listen = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [key, what] => order(format!("http://{listen}"), key, what.clone()).await,
        _ => serve(&listen).await,
    }
}
