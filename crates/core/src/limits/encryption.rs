//! Limits and intervals of encryption at rest.

/// Largest key file, and the most that a key command may print, bytes.
pub const KEY_FILE_BYTES_MAX: usize = 64 << 10;
/// How long a key command may take, s.
pub const KEY_COMMAND_S: u64 = 30;
/// How often a running key command is polled, ms.
pub const KEY_COMMAND_POLL_MS: u64 = 10;
/// Largest `seal.json`, bytes.
pub const SEAL_NOTE_BYTES_MAX: usize = 64 << 10;
/// Most tenants whose unwrapped data keys are cached.
pub const CIPHERS_KEPT_MAX: usize = 4096;
/// Most tenants whose index keys are cached, ready for hashing.
pub const NAMES_KEPT_MAX: usize = 100_000;
/// How often a node checks whether its disk still holds copies of destroyed keys, ms.
pub const ERASE_LOOKED_MS: u64 = 500;
/// Polling interval while key erasure waits for other members or for the disk, ms.
pub const ERASE_WAIT_MS: u64 = 50;
/// How long key erasure waits for entries or a purge before it starts over, ms.
pub const ERASE_TRY_MS: u64 = 30_000;
/// Empty entries that a leader appends in one round for members that still have to erase keys. They need those because
/// a log is purged only up to a margin below the last applied entry.
pub const ERASE_TICKS: usize = 16;
/// Largest size of the file that records a node's progress in erasing keys, bytes.
pub const ERASED_BYTES_MAX: usize = 4096;
/// Most root keys that one command rewraps.
pub const REWRAPPED_MAX: usize = 256;
/// Most data keys of a tenant. One encrypts, and the others remain until nothing is encrypted with them.
pub const DATA_KEYS_MAX: u32 = 16;
/// How often a leader checks whether keys need to be replaced or destroyed, ms.
pub const KEYS_LOOKED_MS: u64 = 500;
/// Records that one step of re-encryption checks for fields under an older key.
pub const RESEALED_STEP: usize = 256;
/// Most bytes of re-encrypted fields that one step proposes.
pub const RESEALED_BYTES_MAX: usize = 1 << 20;
/// Delay before the next re-encryption pass, if a complete pass has left data under an older key, s. Audit rows are
/// such data, because they can't be re-encrypted.
pub const RESEAL_AGAIN_S: u64 = 3600;
/// Delay before the next re-encryption pass, if a record changed during the last one, s.
pub const RESEAL_LEFT_S: u64 = 2;
/// How often a node that lacks an encryption key checks whether it is the leader, ms.
pub const LOCKED_LOOKED_MS: u64 = 500;
