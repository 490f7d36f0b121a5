//! The client/server protocol of MySQL and MariaDB. The exchanges are the commands that commit a write.

use std::collections::HashMap;

use super::{
    sql::{self, Dialect, PREPARED_MAX, Statement, Transaction},
    stream::{Decoder, Sent},
};

/// A packet starts with a 24-bit length and a sequence number, which is 0 for a command.
const HEADER_BYTES: usize = 4;
const COM_QUERY: u8 = 0x03;
const COM_STMT_PREPARE: u8 = 0x16;
const COM_STMT_EXECUTE: u8 = 0x17;
const COM_STMT_CLOSE: u8 = 0x19;
/// CLIENT_COMPRESS and CLIENT_SSL. The relay removes them from the greeting, so that it can read the statements.
const HIDDEN_CAPABILITIES: u16 = 0x0020 | 0x0800;
/// From the end of the server's version to its capabilities: a NUL, the thread id, 8 bytes of salt and a filler.
const CAPABILITIES_OFFSET: usize = 14;

#[derive(Default)]
pub(super) struct MySql {
    is_greeted: bool,
    /// A statement whose id comes with the server's next packet.
    preparing: Option<Vec<Statement>>,
    prepared: HashMap<Vec<u8>, Vec<Statement>>,
    transaction: Transaction,
    is_waiting: bool,
}

impl Decoder for MySql {
    fn client_length(&self, bytes: &[u8]) -> Option<usize> {
        let [a, b, c] = *bytes.first_chunk()?;
        Some(HEADER_BYTES + u32::from_le_bytes([a, b, c, 0]) as usize)
    }

    fn server_length(&self, bytes: &[u8]) -> Option<usize> {
        self.client_length(bytes)
    }

    fn client_message(&mut self, packet: &[u8]) -> Sent {
        let [_, _, _, 0, command, rest @ ..] = packet else { return Sent::Other };
        let (id, mut statements) = (rest.get(..4).unwrap_or_default(), Vec::new());
        match *command {
            COM_QUERY => statements = sql::statements(rest, Dialect::MySql),
            COM_STMT_PREPARE => self.preparing = Some(sql::statements(rest, Dialect::MySql)),
            COM_STMT_EXECUTE => statements = self.prepared.get(id).cloned().unwrap_or_default(),
            COM_STMT_CLOSE => drop(self.prepared.remove(id)),
            _ => {}
        }
        match self.transaction.run(&statements).or(self.transaction.autocommit()) {
            Some(label) if !std::mem::replace(&mut self.is_waiting, true) => Sent::Exchange(label),
            _ => Sent::Other,
        }
    }

    fn server_message(&mut self, packet: &mut [u8]) -> bool {
        let payload = &mut packet[HEADER_BYTES..];
        if !std::mem::replace(&mut self.is_greeted, true)
            && let Some(end) = payload.iter().position(|byte| *byte == 0)
            && let Some(flags) = payload.get_mut(end + CAPABILITIES_OFFSET..).and_then(<[u8]>::first_chunk_mut)
        {
            *flags = (u16::from_le_bytes(*flags) & !HIDDEN_CAPABILITIES).to_le_bytes();
        }
        if let Some(statements) = self.preparing.take().filter(|_| self.prepared.len() < PREPARED_MAX)
            && let Some([0, id @ ..]) = payload.first_chunk::<5>()
        {
            self.prepared.insert(id.to_vec(), statements);
        }
        std::mem::take(&mut self.is_waiting)
    }
}
