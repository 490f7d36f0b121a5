//! The `inactive` marker file in a data directory. It keeps a superseded cluster from serving, even if its backup is
//! unreachable.

use std::{fmt, fs, io, io::Write, path::Path};

use semel_core::id::ClusterId;
use semel_storage::disk::{Call, Disk, DiskError, Mode};

const NAME: &str = "inactive";
const FILE_BYTES_MAX: u64 = 256;

/// A cluster that must not serve, because another one of its lineage does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inactive {
    /// The cluster that must not serve.
    pub cluster_id: ClusterId,
    /// The active cluster.
    pub active: ClusterId,
    /// Whether it was restored while the active one ran. Otherwise it was superseded.
    pub is_copy: bool,
}

impl Inactive {
    /// Reads the file, if there is one.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, DiskError> {
        let path = dir.join(NAME);
        let file = match disk.open(&path, Mode::Read) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let damaged = || io::Error::other("the file is damaged; delete it, and start with the backup reachable");
        Self::decode(&bytes).map(Some).ok_or_else(|| DiskError::new(Call::Read, &path, damaged()))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let words: Vec<_> = str::from_utf8(bytes).ok()?.split_whitespace().collect();
        let [own, kind @ ("copy-of" | "superseded-by"), active] = words[..] else { return None };
        Some(Self { cluster_id: ClusterId::parse(own)?, active: ClusterId::parse(active)?, is_copy: kind == "copy-of" })
    }

    /// Replaces or removes the file, atomically and durably.
    pub fn store(dir: &Path, inactive: Option<Self>) -> io::Result<()> {
        let path = dir.join(NAME);
        if let Some(Self { cluster_id, active, is_copy }) = inactive {
            let temporary = path.with_extension("new");
            let mut file = fs::File::create(&temporary)?;
            writeln!(file, "{cluster_id} {} {active}", if is_copy { "copy-of" } else { "superseded-by" })?;
            file.sync_all()?;
            fs::rename(temporary, path)?;
        } else if path.exists() {
            fs::remove_file(path)?;
        }
        fs::File::open(dir)?.sync_all()
    }
}

impl fmt::Display for Inactive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let active = self.active;
        match self.is_copy {
            true => write!(
                f,
                "this cluster is a copy of cluster {active}, which was still running. For a drill, change or remove \
                 `backup.url`; to replace that cluster, run `semel cluster take-over`"
            ),
            false => write!(
                f,
                "this cluster was superseded by cluster {active}; use that one, and stop these nodes. If that was a \
                 mistake, run `semel cluster take-over`"
            ),
        }
    }
}
