//! The relay for a dependency that keeps a conversation on one TCP connection, as databases and mail servers do.

use std::{collections::VecDeque, io, sync::Arc};

use anyhow::Result;
use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufWriter},
    net::TcpStream,
};

use super::{EXCHANGES_MAX, Tap, connect};
use crate::{call::Side, listener::Listener};

/// The largest message. A larger one breaks its connection.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 16 << 10;

/// What a message of the client means for the relay.
#[derive(Debug, PartialEq)]
pub(super) enum Sent {
    Other,
    /// It has an effect when it arrives. The text is the exchange's label.
    Exchange(String),
    /// The relay answers it with these bytes, and does not forward it.
    Answered(&'static [u8]),
}

/// Finds the exchanges in the two directions of one connection. It does no I/O.
pub(super) trait Decoder: Default + Send + 'static {
    /// The length of the client's first message, once `bytes` tell it. It is never 0.
    fn client_length(&self, bytes: &[u8]) -> Option<usize>;

    fn server_length(&self, bytes: &[u8]) -> Option<usize>;

    fn client_message(&mut self, message: &[u8]) -> Sent;

    /// Returns whether this answers the oldest open exchange. It may remove an offer of TLS from the message.
    fn server_message(&mut self, message: &mut [u8]) -> bool;
}

/// An unknown protocol: whatever the client sends before the server's next bytes is one exchange.
#[derive(Default)]
pub(super) struct Opaque {
    is_waiting: bool,
}

impl Decoder for Opaque {
    fn client_length(&self, bytes: &[u8]) -> Option<usize> {
        Some(bytes.len()).filter(|length| *length > 0)
    }

    fn server_length(&self, bytes: &[u8]) -> Option<usize> {
        self.client_length(bytes)
    }

    fn client_message(&mut self, _: &[u8]) -> Sent {
        if std::mem::replace(&mut self.is_waiting, true) { Sent::Other } else { Sent::Exchange("a message".to_owned()) }
    }

    fn server_message(&mut self, _: &mut [u8]) -> bool {
        std::mem::take(&mut self.is_waiting)
    }
}

pub(super) async fn listen<D: Decoder>(tap: Arc<Tap>) -> Result<Listener> {
    Listener::new(move |client| serve::<D>(client, Arc::clone(&tap))).await
}

async fn serve<D: Decoder>(mut client: TcpStream, tap: Arc<Tap>) -> io::Result<()> {
    let mut server = connect(&tap.target).await.inspect_err(|error| tap.note_failure(error))?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((mut from_client, to_client), (mut from_server, to_server)) = (client.split(), server.split());
    let (to_client, mut to_server) = (tokio::sync::Mutex::new(BufWriter::new(to_client)), BufWriter::new(to_server));
    let (decoder, open) = (Mutex::new(D::default()), Mutex::new(VecDeque::new()));
    let messages = async {
        let mut buffer = BytesMut::new();
        while read(&mut from_client, &mut buffer).await? {
            while let Some(message) = take(&mut buffer, |bytes| decoder.lock().client_length(bytes)) {
                let sent = decoder.lock().client_message(&message);
                match sent {
                    Sent::Other => {}
                    Sent::Exchange(_) if open.lock().len() >= EXCHANGES_MAX => {}
                    Sent::Exchange(label) => {
                        let passage = tap.note(label, None);
                        passage.pass(Side::Before).await?;
                        open.lock().push_back(passage);
                    }
                    Sent::Answered(answer) => {
                        to_client.lock().await.get_mut().write_all(answer).await?;
                        continue;
                    }
                }
                to_server.write_all(&message).await?;
            }
            to_server.flush().await?;
        }
        Ok(())
    };
    let answers = async {
        let mut buffer = BytesMut::new();
        while read(&mut from_server, &mut buffer).await? {
            let mut to_client = to_client.lock().await;
            while let Some(mut message) = take(&mut buffer, |bytes| decoder.lock().server_length(bytes)) {
                let answered = decoder.lock().server_message(&mut message).then(|| open.lock().pop_front());
                if let Some(passage) = answered.flatten() {
                    passage.pass(Side::After).await?;
                }
                to_client.write_all(&message).await?;
            }
            to_client.flush().await?;
        }
        Ok(())
    };
    // Ending with either side tells the runner when the application has given up on an intercepted answer.
    tokio::select! {
        result = messages => result,
        result = answers => result,
    }
}

/// Returns false at the end of the stream.
async fn read(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<bool> {
    if buffer.len() > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    buffer.reserve(READ_BYTES);
    Ok(stream.read_buf(buffer).await? > 0)
}

/// Removes the first message, if it is complete.
pub(super) fn take(buffer: &mut BytesMut, length: impl FnOnce(&[u8]) -> Option<usize>) -> Option<BytesMut> {
    length(buffer).filter(|length| *length <= buffer.len()).map(|length| buffer.split_to(length))
}
