//! The least that a replicated write takes here: a sync at the leader, beside a round trip and a sync at one follower. Two threads
//! and nothing else, not even the way from a caller to the leader. One caller's latency is held against it.

use std::{
    fs::File,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use semel_core::limits::DISK_PIECE_BYTES;

/// About that of a claim or a completion.
const ENTRY_BYTES: usize = 512;
const LOG_BYTES: usize = 4 << 20;

/// Written in a ring, over blocks that are there already: as a segment of a node's log is.
struct Log {
    file: File,
    at: usize,
}

impl Log {
    fn new(dir: &Path) -> io::Result<Self> {
        let mut file = tempfile::tempfile_in(dir)?;
        (0..LOG_BYTES / DISK_PIECE_BYTES).try_for_each(|_| file.write_all(&[0; DISK_PIECE_BYTES]))?;
        file.sync_all().map(|()| Self { file, at: 0 })
    }

    fn append(&mut self, entry: &[u8; ENTRY_BYTES]) -> io::Result<()> {
        self.file.write_all_at(entry, self.at as u64)?;
        self.at = (self.at + ENTRY_BYTES) % LOG_BYTES;
        self.file.sync_data()
    }
}

/// Writes for so long, one entry after the other: the time of each, µs.
pub fn writes(dir: &Path, time: Duration) -> io::Result<Vec<u32>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (to_follower, to_leader) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
    to_follower.set_nodelay(true).and(to_leader.set_nodelay(true))?;
    let (own, other) = (Log::new(dir)?, Log::new(dir)?);
    let follower = thread::spawn(|| follow(other, to_leader));
    let latencies = lead(own, to_follower, time);
    follower.join().expect("it doesn't panic").and(latencies)
}

fn lead(mut log: Log, mut follower: TcpStream, time: Duration) -> io::Result<Vec<u32>> {
    let (until, entry, mut latencies) = (Instant::now() + time, [7; ENTRY_BYTES], Vec::new());
    while Instant::now() < until {
        let began = Instant::now();
        follower.write_all(&entry)?;
        log.append(&entry)?;
        follower.read_exact(&mut [0])?;
        latencies.push(began.elapsed().as_micros() as u32);
    }
    Ok(latencies)
}

fn follow(mut log: Log, mut leader: TcpStream) -> io::Result<()> {
    let mut entry = [0; ENTRY_BYTES];
    while leader.read_exact(&mut entry).is_ok() {
        log.append(&entry)?;
        leader.write_all(&[1])?;
    }
    Ok(())
}
