//! SMTP (RFC 5321). The exchange is the line that ends a mail's data, because the server then accepts the mail.

use super::stream::{Decoder, Sent};

/// Extensions that would hide that line. They are renamed in the server's offer, so that no client uses them.
const HIDDEN: [&[u8]; 2] = [b"STARTTLS", b"CHUNKING"];

#[derive(Default)]
pub(super) struct Smtp {
    is_in_data: bool,
    is_waiting: bool,
}

impl Decoder for Smtp {
    fn client_length(&self, bytes: &[u8]) -> Option<usize> {
        bytes.iter().position(|byte| *byte == b'\n').map(|at| at + 1)
    }

    fn server_length(&self, bytes: &[u8]) -> Option<usize> {
        self.client_length(bytes)
    }

    fn client_message(&mut self, line: &[u8]) -> Sent {
        if self.is_in_data && line == b".\r\n" {
            *self = Self { is_in_data: false, is_waiting: true };
            return Sent::Exchange("a mail".to_owned());
        }
        Sent::Other
    }

    fn server_message(&mut self, line: &mut [u8]) -> bool {
        self.is_in_data = line.starts_with(b"354");
        if let [b'2', b'5', b'0', _, offer @ ..] = line
            && HIDDEN.iter().any(|name| offer.trim_ascii_end().eq_ignore_ascii_case(name))
        {
            offer[0] = b'X';
        }
        std::mem::take(&mut self.is_waiting)
    }
}
