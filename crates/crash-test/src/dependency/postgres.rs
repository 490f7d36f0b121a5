//! PostgreSQL's wire protocol, version 3. The exchanges are the messages that commit a write.

use std::collections::{HashMap, VecDeque};

use super::{
    EXCHANGES_MAX,
    sql::{self, Dialect, PREPARED_MAX, Statement, Transaction},
    stream::{Decoder, Sent},
};

/// The codes of SSLRequest and GSSENCRequest. The relay declines both, so that it can read the statements.
const ENCRYPTION_REQUESTS: [[u8; 4]; 2] = [80_877_103_u32.to_be_bytes(), 80_877_104_u32.to_be_bytes()];

#[derive(Default)]
pub(super) struct Postgres {
    /// Messages up to the StartupMessage have no type byte.
    has_started: bool,
    prepared: HashMap<Vec<u8>, Vec<Statement>>,
    /// The statement of the last Bind.
    bound: Vec<Statement>,
    transaction: Transaction,
    /// The server answers the start, each Query and each Sync with one ReadyForQuery. These count them.
    asked: u64,
    answered: u64,
    /// Which ReadyForQuery answers each open exchange.
    open: VecDeque<u64>,
}

fn length_at(offset: usize, bytes: &[u8]) -> Option<usize> {
    Some(offset + (u32::from_be_bytes(*bytes.get(offset..)?.first_chunk()?) as usize).max(4))
}

impl Decoder for Postgres {
    fn client_length(&self, bytes: &[u8]) -> Option<usize> {
        length_at(usize::from(self.has_started), bytes)
    }

    fn server_length(&self, bytes: &[u8]) -> Option<usize> {
        length_at(1, bytes)
    }

    fn client_message(&mut self, message: &[u8]) -> Sent {
        if !self.has_started {
            if ENCRYPTION_REQUESTS.iter().any(|code| message[4..] == *code) {
                return Sent::Answered(b"N");
            }
            (self.has_started, self.asked) = (true, 1);
            return Sent::Other;
        }
        let mut strings = message[5..].split(|byte| *byte == 0);
        let (first, second) = (strings.next().unwrap_or_default(), strings.next().unwrap_or_default());
        let (mut label, answer) = (None, self.asked + 1);
        match message[0] {
            b'P' if self.prepared.len() < PREPARED_MAX || self.prepared.contains_key(first) => {
                self.prepared.insert(first.to_vec(), sql::statements(second, Dialect::Postgres));
            }
            b'C' if first.starts_with(b"S") => drop(self.prepared.remove(&first[1..])),
            b'B' => self.bound = self.prepared.get(second).cloned().unwrap_or_default(),
            b'E' => label = self.transaction.run(&std::mem::take(&mut self.bound)),
            b'Q' => label = self.transaction.run(&sql::statements(first, Dialect::Postgres)),
            _ => {}
        }
        if matches!(message[0], b'Q' | b'S' | b'F') {
            (label, self.asked) = (label.or(self.transaction.autocommit()), answer);
        }
        match label {
            Some(label) if self.open.back() != Some(&answer) && self.open.len() < EXCHANGES_MAX => {
                self.open.push_back(answer);
                Sent::Exchange(label)
            }
            _ => Sent::Other,
        }
    }

    fn server_message(&mut self, message: &mut [u8]) -> bool {
        self.answered += u64::from(message[0] == b'Z');
        self.open.pop_front_if(|answer| *answer <= self.answered).is_some()
    }
}
