//! HTTP/2 flood protection for unauthenticated connections. `h2` limits the size of bodies and headers, but not the
//! rate of RST_STREAM, SETTINGS and PING frames, so this module counts those.

use std::time::Duration;

use semel_core::limits;
use tokio::time::Instant;

use super::chunks::Chunks;

/// The length of the client connection preface.
const PREFACE_BYTES: usize = 24;
/// The length of a frame header: length, type, flags and stream id.
const HEAD_BYTES: usize = 9;

const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// A GOAWAY frame with last stream id 0 and the error code ENHANCE_YOUR_CALM.
pub(super) const CALM: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xb];

/// Tracks the frame boundaries in one direction of a connection.
#[derive(Debug)]
pub(super) struct Frames(Chunks<HEAD_BYTES>);

impl Frames {
    /// For the client's frames, which follow the preface.
    pub(super) fn received() -> Self {
        Self(Chunks::behind(PREFACE_BYTES))
    }

    /// For the server's frames.
    pub(super) fn sent() -> Self {
        Self(Chunks::behind(0))
    }

    /// Whether the input so far ends on a frame boundary.
    pub(super) fn is_between(&self) -> bool {
        self.0.is_between()
    }

    /// Consumes `bytes`, and calls `begins` with the type of each frame whose header they complete.
    pub(super) fn pass(&mut self, bytes: &[u8], mut begins: impl FnMut(u8)) {
        self.0.pass(bytes, |[a, b, c, kind, ..]| {
            begins(kind);
            usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c)
        });
    }
}

/// An unauthenticated client's frame counts in the current time window.
#[derive(Debug)]
pub(super) struct Counted {
    frames: Frames,
    since: Instant,
    resets: u32,
    settings_and_pings: u32,
}

impl Counted {
    pub(super) fn new(now: Instant) -> Self {
        Self { frames: Frames::received(), since: now, resets: 0, settings_and_pings: 0 }
    }

    /// Counts the frames in `bytes`. If a limit is exceeded, returns its metric label.
    pub(super) fn received(&mut self, bytes: &[u8], now: Instant) -> Option<&'static str> {
        if now.duration_since(self.since) > Duration::from_millis(limits::FRAMES_COUNTED_MS) {
            (self.since, self.resets, self.settings_and_pings) = (now, 0, 0);
        }
        let (mut resets, mut others) = (0, 0);
        self.frames.pass(bytes, |kind| match kind {
            RST_STREAM => resets += 1,
            SETTINGS | PING => others += 1,
            _ => {}
        });
        self.resets += resets;
        self.settings_and_pings += others;
        match (self.resets > limits::RESETS_MAX, self.settings_and_pings > limits::SETTINGS_AND_PINGS_MAX) {
            (true, _) => Some("resets_max"),
            (false, true) => Some("settings_and_pings_max"),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: usize) -> Vec<u8> {
        let length = u32::try_from(payload).expect("the payload length fits").to_be_bytes();
        let mut frame = vec![length[1], length[2], length[3], kind, 0, 0, 0, 0, 1];
        frame.resize(HEAD_BYTES + payload, kind);
        frame
    }

    #[test]
    fn frames_are_found_however_the_input_is_split() {
        let whole = [vec![b'P'; PREFACE_BYTES], frame(4, 0), frame(3, 4), frame(0, 70_000), frame(6, 8)].concat();
        for piece in [1, 2, 7, 9, 10, 1000, whole.len()] {
            let (mut frames, mut kinds) = (Frames::received(), Vec::new());
            whole.chunks(piece).for_each(|bytes| frames.pass(bytes, |kind| kinds.push(kind)));
            assert_eq!(kinds, [4, 3, 0, 6], "in pieces of {piece}");
            assert!(frames.is_between());
        }
        let mut frames = Frames::sent();
        frames.pass(&whole[PREFACE_BYTES..whole.len() - 1], |_| {});
        assert!(!frames.is_between());
    }

    #[test]
    fn frame_limits_apply_per_time_window() {
        let began = Instant::now();
        let span = Duration::from_millis(limits::FRAMES_COUNTED_MS);
        let mut counted = Counted::new(began);
        assert_eq!(counted.received(&[b'P'; PREFACE_BYTES], began), None);
        for _ in 0..limits::RESETS_MAX {
            assert_eq!(counted.received(&frame(RST_STREAM, 4), began), None);
        }
        // The counts reset in the next window.
        let later = began + span + Duration::from_millis(1);
        for _ in 0..limits::RESETS_MAX {
            assert_eq!(counted.received(&frame(RST_STREAM, 4), later), None);
        }
        assert_eq!(counted.received(&frame(RST_STREAM, 4), later), Some("resets_max"));
        let mut counted = Counted::new(began);
        counted.received(&[b'P'; PREFACE_BYTES], began);
        let pings = frame(PING, 8).repeat(limits::SETTINGS_AND_PINGS_MAX as usize);
        assert_eq!(counted.received(&pings, began), None);
        assert_eq!(counted.received(&frame(SETTINGS, 0), began), Some("settings_and_pings_max"));
    }

    #[test]
    fn the_goaway_is_one_whole_frame() {
        let (mut frames, mut kinds) = (Frames::sent(), Vec::new());
        frames.pass(&CALM, |kind| kinds.push(kind));
        assert!(kinds == [7] && frames.is_between());
    }
}
