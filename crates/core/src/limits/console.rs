//! Limits and timeouts of the web console.

/// Largest form, bytes. It fits an outcome in URL-encoded base64.
pub const CONSOLE_FORM_BYTES_MAX: usize = 2 << 20;
/// Most signed-in sessions on a node.
pub const CONSOLE_SESSIONS_MAX: usize = 1000;
/// How long a session lasts without a request, s.
pub const CONSOLE_IDLE_S: u64 = 30 * 60;
/// Longest lifetime of a session, s.
pub const CONSOLE_SESSION_S_MAX: u64 = 8 * 3600;
/// Rows of a page.
pub const CONSOLE_PAGE_ROWS: u32 = 50;
/// Most bytes of a body or other content that a page shows.
pub const CONSOLE_CONTENT_BYTES_MAX: usize = 64 << 10;
/// Most verdicts on a node that wait for a second person's approval.
pub const CONSOLE_PENDING_MAX: usize = 1000;
/// How long a verdict waits for a second person, s.
pub const CONSOLE_PENDING_S: u64 = 3600;
/// How long a person's investigation of a record keeps others from settling it, ms.
pub const CONSOLE_INVESTIGATION_MS: u32 = 600_000;
/// Longest delay that can be set until a record is checked again, ms: 30 days.
pub const CONSOLE_ASK_AGAIN_MS_MAX: u64 = 30 * 86_400_000;
/// Most indeterminate records for which a node remembers that they have blocked claims.
pub const CONSOLE_BLOCKED_MAX: usize = 10_000;
/// Most fingerprint conflicts that a node remembers.
pub const CONSOLE_CONFLICTS_MAX: usize = 1000;
/// How often the metrics are sampled, s.
pub const CONSOLE_SAMPLE_S: u64 = 5;
/// Samples that are kept: ten minutes.
pub const CONSOLE_SAMPLES_MAX: usize = 120;
/// Most host names under which the console can be reached.
pub const CONSOLE_HOSTS_MAX: usize = 64;
