//! Streams that outlive their connections: a listing goes on from its last page, a watch from its last position.

use std::{fmt, future::Future, sync::Arc};

use semel_proto::v1;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status, Streaming, metadata::AsciiMetadataValue};

use super::{
    cluster::Origin,
    credential::authorization_of,
    leader::Node,
    link::{Link, ms},
    retry::Backoff,
};
use crate::values::error::Error;

/// A listing, from [`Client::list`](crate::Client::list).
///
/// ```no_run
/// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
/// # async fn example(semel: semel::Client) -> Result<(), semel::client::Error> {
/// use semel::proto::v1;
///
/// let indeterminate = Some(v1::State::Indeterminate.into());
/// let mut listing = semel.list(v1::ListRequest { state: indeterminate, ..Default::default() });
/// while let Some(page) = listing.next_page().await? {
///     println!("{} records as of position {}", page.records.len(), page.index);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Listing {
    link: Arc<Link>,
    request: v1::ListRequest,
    stream: Option<Stream<v1::ListAnswer>>,
    complete: bool,
}

impl Listing {
    pub(crate) fn new(link: Arc<Link>, request: v1::ListRequest) -> Self {
        Self { link, request, stream: None, complete: false }
    }

    /// The next page, `None` once the listing is complete. A page may be short or empty.
    ///
    /// # Errors
    /// If the page can't be read. The next call resumes after the last page.
    pub async fn next_page(&mut self) -> Result<Option<v1::ListAnswer>, Error> {
        if self.complete {
            return Ok(None);
        }
        let mut call = self.link.options.telemetry.start(crate::EventKind::Call, "list", "");
        let page = tracing::Instrument::instrument(self.read_with_retries(), call.span()).await;
        call.end(page.as_ref().map_or_else(Error::label, |_| "ok"));
        page
    }

    async fn read_with_retries(&mut self) -> Result<Option<v1::ListAnswer>, Error> {
        let give_up = self.link.deadline();
        let mut backoff = Backoff::default();
        while !self.complete {
            let error = match self.attempt().await {
                Ok(Some(page)) => {
                    self.complete = page.cursor.is_none();
                    self.request.cursor.clone_from(&page.cursor);
                    return Ok(Some(page));
                }
                // A stream that ends before the listing does goes on from the cursor.
                Ok(None) => continue_after(),
                Err(error) => error,
            };
            self.stream = None;
            let pause = backoff.pause(error.retry_after_ms());
            if !error.repeats_by_itself() || Instant::now() + pause >= give_up {
                return Err(error);
            }
            sleep(pause).await;
        }
        Ok(None)
    }

    async fn attempt(&mut self) -> Result<Option<v1::ListAnswer>, Error> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let list = |node: Arc<Node>, request| async move { node.calls().list(request).await };
                open(&self.link, &self.request, list).await?
            }
        };
        let page = next(&self.link, &mut stream).await?;
        self.stream = Some(stream);
        Ok(page)
    }
}

fn continue_after() -> Error {
    Error::Lost { endpoint: String::new(), detail: "the listing ended early".to_owned() }
}

/// An open stream, and the token that it was opened with.
struct Stream<T> {
    messages: Streaming<T>,
    node: Arc<Node>,
    origin: Origin,
    authorization: Option<AsciiMetadataValue>,
}

impl<T> Stream<T> {
    async fn message(&mut self, link: &Link) -> Result<Option<T>, Error> {
        let message = self.messages.message().await;
        let message = message.map_err(|status| link.failed(&self.node, &status, self.authorization.as_ref()))?;
        link.accept(&self.node, &self.origin, message.is_some())?;
        Ok(message)
    }
}

/// Leaves out the token.
impl<T> fmt::Debug for Stream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.messages.fmt(f)
    }
}

/// Opens a stream. It carries no deadline: that would end the stream, not only its opening.
async fn open<Q, T, F>(
    link: &Link,
    message: &Q,
    rpc: impl FnOnce(Arc<Node>, Request<Q>) -> F,
) -> Result<Stream<T>, Error>
where
    Q: Clone,
    F: Future<Output = Result<Response<Streaming<T>>, Status>>,
{
    #[cfg(feature = "testing")]
    link.options.scene.iter().try_for_each(|scene| scene.before_call())?;
    let node = link.nodes.current();
    let request = link.options.request(message.clone());
    let authorization = authorization_of(&request);
    match timeout(link.options.attempt, rpc(node.clone(), request)).await {
        Ok(Ok(response)) => {
            let origin = Origin::of(response.metadata());
            link.accept(&node, &origin, false)?;
            Ok(Stream { messages: response.into_inner(), node, origin, authorization })
        }
        Ok(Err(status)) => Err(link.failed(&node, &status, authorization.as_ref())),
        Err(_) => Err(Error::TimedOut { waited_ms: u64::from(ms(link.options.attempt)) }),
    }
}

/// The next message, within the time of one attempt.
async fn next<T>(link: &Link, stream: &mut Stream<T>) -> Result<Option<T>, Error> {
    match timeout(link.options.attempt, stream.message(link)).await {
        Ok(message) => message,
        Err(_) => Err(Error::TimedOut { waited_ms: u64::from(ms(link.options.attempt)) }),
    }
}

/// A watch over the indeterminate records, from [`Client::watch`](crate::Client::watch).
#[derive(Debug)]
pub struct Watch {
    link: Arc<Link>,
    request: v1::WatchRequest,
    stream: Option<Stream<v1::WatchAnswer>>,
    backoff: Backoff,
}

impl Watch {
    pub(crate) fn new(link: Arc<Link>, request: v1::WatchRequest) -> Self {
        Self { link, request, stream: None, backoff: Backoff::default() }
    }

    /// Waits for the next changes. After a broken connection the watch resumes where it stopped; if that is too far
    /// back, the next message is a `reset` with the whole set.
    ///
    /// # Errors
    /// If the server refuses the watch or the cluster changed. Connection failures are retried indefinitely.
    pub async fn changed(&mut self) -> Result<v1::WatchAnswer, Error> {
        loop {
            match self.attempt().await {
                Ok(Some(answer)) => {
                    self.backoff.reset();
                    if !answer.more {
                        self.request.from_index = Some(answer.index);
                    }
                    return Ok(answer);
                }
                Ok(None) => {}
                Err(error) if !error.retryable() => return Err(error),
                Err(error) => tracing::debug!(%error, "reconnecting the watch"),
            }
            self.stream = None;
            sleep(self.backoff.pause(None)).await;
        }
    }

    async fn attempt(&mut self) -> Result<Option<v1::WatchAnswer>, Error> {
        if self.stream.is_none() {
            let watch = |node: Arc<Node>, request| async move { node.waits().watch_indeterminate(request).await };
            self.stream = Some(open(&self.link, &self.request, watch).await?);
        }
        let stream = self.stream.as_mut().expect("opened just above, and only this method closes it");
        stream.message(&self.link).await
    }
}
