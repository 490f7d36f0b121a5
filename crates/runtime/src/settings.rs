//! Validated settings that several layers of a node share. The `semel` crate reads them from the configuration.

use std::{num::NonZeroU32, time::Duration};

use semel_core::limits;

use crate::listener::Heads;

/// Raft's timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimes {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// Shortest time without a leader before an election.
    pub election_min: Duration,
    /// Longest time without a leader before an election.
    pub election_max: Duration,
}

/// A node's resource limits and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// The size of a write-ahead log segment.
    pub wal_segment_bytes: u64,
    /// The log size that triggers a snapshot. If the last snapshot is larger, its size is the threshold instead.
    pub snapshot_log_bytes: u64,
    /// The disk space to keep free, in bytes, if it is configured.
    pub disk_reserve: Option<u64>,
    /// How long to wait for a proposed command to be applied.
    pub propose_timeout: Duration,
    /// The interval between the starts of two scrubs, which check the files on disk for corruption.
    pub scrub: Duration,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// The maximum number of connections from one address.
    pub connections_per_address_max: usize,
    /// How long a connection may be open without a request.
    pub idle: Duration,
    /// How long a connection may stay open without authenticating.
    pub unauthenticated: Duration,
    /// The maximum failed authentications per second from one address.
    pub authentication_failures_per_s: u32,
    /// Limits on incoming requests.
    pub requests: Requests,
}

impl NodeLimits {
    /// The disk space to keep free: the configured value, or a default based on the segment size.
    pub fn disk_reserve_bytes(&self) -> u64 {
        self.disk_reserve.unwrap_or(limits::DISK_RESERVE_SEGMENTS * self.wal_segment_bytes)
    }
}

/// Limits on the requests of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requests {
    /// Limits on the request line and headers.
    pub heads: Heads,
    /// The longest pause allowed within a request body.
    pub body_idle: Duration,
    /// Per-caller rate limits.
    pub rates: RequestRates,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            heads: Heads::default(),
            body_idle: Duration::from_millis(limits::BODY_IDLE_MS),
            rates: RequestRates::default(),
        }
    }
}

/// Rate limits, in requests per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestRates {
    /// The limit for one credential, if any.
    pub token_per_s: Option<u32>,
    /// The limit for all of a tenant's credentials together, if any.
    pub tenant_per_s: Option<u32>,
    /// The rate to which a flooding tenant is throttled while another tenant has modest traffic. `None` derives it from
    /// the number of CPUs.
    pub flood_per_s: Option<u32>,
}

impl RequestRates {
    /// The requests per second to which a flooding tenant is throttled on this machine.
    pub fn flood(&self) -> NonZeroU32 {
        let processors = || std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
        let per_s = self.flood_per_s.unwrap_or_else(|| processors() * limits::FLOOD_PER_S_PER_PROCESSOR);
        NonZeroU32::new(per_s).unwrap_or(NonZeroU32::MIN)
    }
}

/// A node's advertised addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The address for other members.
    pub peer: String,
    /// The address for clients.
    pub client: String,
}
