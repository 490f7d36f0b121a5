//! Stream reuse for heartbeats. openraft asks for a new stream for each heartbeat, and so for every read barrier.
//! Opening one takes three tasks and several frames each way, which costs more than the heartbeat itself.
//!
//! A stream is reused only if its last heartbeat was answered and accepted. So a late response is never mistaken for
//! that of a later heartbeat, which could confirm a deposed leader.

use std::time::Duration;

use bytes::Bytes;
use openraft::errors::RPCError;
use semel_core::limits;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Append, AppendAnswer, Frame, NetworkClient, Types, encode_append, unreachable};

/// An open stream with no unanswered heartbeat.
pub(super) struct Heartbeats {
    bodies: mpsc::Sender<Bytes>,
    answers: Streaming<Frame>,
    ends: Instant,
}

impl NetworkClient {
    /// Sends a heartbeat and waits for its answer.
    pub(super) async fn heartbeat(
        &mut self,
        append: Append,
        at_most: Duration,
    ) -> Result<AppendAnswer, RPCError<Types>> {
        let body = encode_append(&append);
        let Heartbeats { bodies, answers, ends } = match self.heartbeats.take() {
            Some(kept) if Instant::now() < kept.ends && kept.bodies.try_send(body.clone()).is_ok() => kept,
            _ => self.open_with(body, at_most).await?,
        };
        let answered = timeout(at_most, self.next_answer(Some(answers), append.vote)).await.ok().flatten();
        let (answer, answers) = answered.ok_or_else(|| unreachable(&self.client.silent()))?;
        if let (Ok(Ok(_)), Some(answers)) = (&answer, answers) {
            self.heartbeats = Some(Heartbeats { bodies, answers, ends });
        }
        answer
    }

    async fn open_with(&self, first: Bytes, at_most: Duration) -> Result<Heartbeats, RPCError<Types>> {
        let (bodies, queued) = mpsc::channel(1);
        bodies.try_send(first).expect("a new channel has capacity");
        let ends = Instant::now() + Duration::from_millis(limits::HEARTBEAT_STREAM_MS);
        let answers = self.client.append(self.traffic, ReceiverStream::new(queued), at_most).await;
        Ok(Heartbeats { bodies, answers: answers.map_err(|error| unreachable(&error))?, ends })
    }
}
