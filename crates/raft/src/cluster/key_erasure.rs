//! Crypto-shredding on disk. After a tenant's encryption keys are destroyed, the log, snapshots and store files may
//! still hold the wrapped keys and the data that they encrypted. This module erases those copies:
//!
//! 1. Start a new log segment, and take two snapshots of later state.
//! 2. Purge the log before that segment, and overwrite and remove the freed segments.
//! 3. Rewrite the store, and delete any directories that were set aside.
//! 4. Wait until the old store is gone, and no deleted file is still open.
//!
//! Only then does the node write `erased.json` and report that it is done. If it is interrupted, it starts over.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use semel_core::{
    id::Position,
    json::{Fields, Json},
    limits,
};
use semel_records::rules::State;
use semel_storage::{
    disk::{Disk, DiskError, Mode, removed_files_are_closed},
    wal::Identity,
};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    base::blocking::blocking,
    cluster::{
        key_status::{KeyStatus, keeping},
        shared::Shared,
    },
    running::Running,
};

const NAME: &str = "erased.json";
const TEMPORARY: &str = "erased.json.tmp";

/// Background task that erases destroyed keys whenever there are new ones.
pub(crate) async fn erase(shared: Weak<Shared>) {
    let mut known: Option<Identity> = None;
    loop {
        tokio::time::sleep(Duration::from_millis(limits::ERASE_LOOKED_MS)).await;
        let Some(shared) = shared.upgrade() else { return };
        let Some(running) = shared.running.load_full() else { continue };
        if known != Some(running.identity) {
            // The disk id or cluster has changed, so the previous progress doesn't apply.
            let (disk, dir, identity) =
                (Arc::clone(&shared.options.disk), shared.options.dir.clone(), running.identity);
            let erased = blocking(move || read(&*disk, &dir, &identity)).await.unwrap_or_default();
            shared.peers.tracker.is_erased_to(erased);
            known = Some(running.identity);
        }
        let Some(wanted) = erased_wanted(&running).filter(|wanted| *wanted > shared.peers.tracker.erased()) else {
            continue;
        };
        match shared.erase(&running, wanted).await {
            Ok(()) => tracing::info!(%wanted, "finished erasing destroyed keys from this node"),
            Err(error) => tracing::warn!(%error, "could not erase destroyed keys from this node yet; will retry"),
        }
    }
}

/// Background task that makes the leader log empty entries while a reachable member still has keys to erase. The log is
/// purged only far behind the applied index, so an idle cluster would otherwise never purge the old entries.
pub(crate) async fn pace(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(Duration::from_millis(limits::ERASE_LOOKED_MS)).await;
        let Some(shared) = shared.upgrade() else { return };
        let Some(running) = shared.running.load_full() else { continue };
        let Some(wanted) = erased_wanted(&running) else { continue };
        let waits = |member: &KeyStatus| member.is_reachable && member.erased < wanted;
        while running.leadership.role().leading.is_some() && keeping(&running).iter().any(waits) {
            for _ in 0..limits::ERASE_TICKS {
                if running.proposals.queue.tick(running.proposals.timeout).await.is_err() {
                    break;
                }
            }
            tokio::time::sleep(Duration::from_millis(4 * limits::ERASE_WAIT_MS)).await;
        }
    }
}

/// The position up to which destroyed keys must be erased.
fn erased_wanted(running: &Running) -> Option<Position> {
    running.records.read().key_table().closings.values().filter_map(|closing| closing.emptied).max()
}

/// Waits until `is_so` holds, or fails with a timeout, after which the erasure starts over.
async fn wait_for(running: &Running, what: &'static str, is_so: impl Fn(&Running) -> bool) -> io::Result<()> {
    let until = Instant::now() + Duration::from_millis(limits::ERASE_TRY_MS);
    while !is_so(running) {
        if Instant::now() >= until || running.tasks.is_stopping() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, what));
        }
        tokio::time::sleep(Duration::from_millis(limits::ERASE_WAIT_MS)).await;
    }
    Ok(())
}

/// Waits without a time limit, logging periodically. Starting over wouldn't help here, because it deletes more files to
/// wait for.
async fn wait_out(running: &Running, what: &'static str, is_so: impl Fn() -> bool) -> io::Result<()> {
    loop {
        match wait_for(running, what, |_| is_so()).await {
            Err(_) if !running.tasks.is_stopping() => {
                tracing::warn!(what, "waiting to erase destroyed keys from this node")
            }
            waited => return waited,
        }
    }
}

/// Starts a new log segment. Returns the last index that an older segment may hold.
async fn roll(running: &Running) -> io::Result<u64> {
    let applied = running.applied().unwrap_or(0);
    let (done, told) = oneshot::channel();
    running.wal.roll(move |rolled| drop(done.send(rolled)));
    told.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
    match running.wal.newest_first() {
        first if first > applied => Ok(first - 1),
        _ => Err(io::Error::other("not enough free disk space for a new log segment")),
    }
}

/// Takes two snapshots after the index `last`, and purges the log up to it.
async fn leave_behind(running: &Running, last: u64) -> io::Result<()> {
    let far = last + limits::PURGE_MARGIN_ENTRIES;
    wait_for(running, "too few entries were applied", |this| this.applied() > Some(far)).await?;
    for _ in 0..limits::SNAPSHOTS_KEPT {
        let taken = running.compaction.take().await?;
        // Wait for a new entry, because a snapshot of the same state would reuse the previous file.
        wait_for(running, "nothing more was applied", |this| this.applied() > Some(taken.index)).await?;
    }
    if running.state.snapshots.older_verified_index() < Some(last) {
        return Err(io::Error::other("an older snapshot is still kept"));
    }
    // A snapshot on its way to a member may hold the log back for a while.
    running.compaction.purge().await?;
    wait_for(running, "the log cannot be purged yet", |this| this.wal.bounds().start > last).await
}

impl Shared {
    async fn erase(&self, running: &Running, wanted: Position) -> io::Result<()> {
        let wal = running.wal.clone();
        let erase_freed = move || wal.erase_freed();
        blocking(erase_freed.clone()).await.map_err(io::Error::other)?;
        let last = roll(running).await?;
        leave_behind(running, last).await?;
        let (records, engines) = (Arc::clone(&running.records), Arc::clone(&running.state.engines));
        blocking(move || records.rewrite(&*engines)).await.map_err(io::Error::other)?;
        let options = self.options.clone();
        blocking(move || options.remove_set_aside(0)).await.map_err(io::Error::other)?;
        blocking(erase_freed).await.map_err(io::Error::other)?;
        running.wal.reuse_freed();
        wait_out(running, "an old copy of the store still exists", || !running.state.engines.keeps_others()).await?;
        wait_out(running, "a removed file is still open", removed_files_are_closed).await?;
        let (disk, dir, identity) = (Arc::clone(&self.options.disk), self.options.dir.clone(), running.identity);
        blocking(move || write(&*disk, &dir, &identity, wanted)).await.map_err(io::Error::other)?;
        self.peers.tracker.is_erased_to(wanted);
        Ok(())
    }
}

fn text(identity: &Identity, position: Position) -> String {
    let text = Json::object([
        ("version", Json::String("1".to_owned())),
        ("cluster_id", Json::String(identity.cluster_id.to_string())),
        ("disk_id", Json::String(identity.disk_id.to_string())),
        ("position", Json::String(position.to_string())),
    ]);
    text.to_text() + "\n"
}

/// Reads the position up to which this disk was erased. `None` if the file is missing, invalid or from another disk.
fn read(disk: &dyn Disk, dir: &Path, identity: &Identity) -> Option<Position> {
    let file = disk.open(&dir.join(NAME), Mode::Read).ok()?;
    let length = usize::try_from(file.len().ok()?).ok().filter(|length| *length <= limits::ERASED_BYTES_MAX)?;
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, 0).ok()?;
    let mut fields = Fields::new(Json::parse(&bytes).ok()?).ok()?;
    let mut word = |name: &'static str| fields.string(name).ok();
    let position = word("position")?.parse().ok().map(Position)?;
    // Trust the file only if it is byte for byte what `write` would produce.
    (text(identity, position).as_bytes() == bytes).then_some(position)
}

fn write(disk: &dyn Disk, dir: &Path, identity: &Identity, position: Position) -> Result<(), DiskError> {
    let (temporary, path): (PathBuf, PathBuf) = (dir.join(TEMPORARY), dir.join(NAME));
    match disk.remove(&temporary) {
        Err(error) if !error.is_not_found() => return Err(error),
        _ => {}
    }
    let file = disk.open(&temporary, Mode::CreateNew)?;
    file.write_at(text(identity, position).as_bytes(), 0)?;
    file.sync_data()?;
    disk.rename(&temporary, &path)?;
    disk.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use semel_core::id::{ClusterId, DiskId, LineageId};
    use semel_storage::disk::fault::FaultDisk;

    use super::*;

    #[test]
    fn the_erased_position_is_valid_only_for_its_own_disk() {
        let (disk, dir) = (FaultDisk::new(), PathBuf::from("/data"));
        disk.create_dir_all(&dir).unwrap();
        let of = |disk: u8| Identity {
            lineage_id: LineageId([1; 16]),
            cluster_id: ClusterId([2; 16]),
            node_id: 3,
            disk_id: DiskId([disk; 16]),
        };
        assert_eq!(read(&disk, &dir, &of(4)), None);
        write(&disk, &dir, &of(4), Position(77)).unwrap();
        write(&disk, &dir, &of(4), Position(78)).unwrap();
        assert_eq!(read(&disk, &dir, &of(4)), Some(Position(78)));
        assert_eq!(read(&disk, &dir, &of(5)), None);
        let file = disk.open(&dir.join(NAME), Mode::ReadWrite).unwrap();
        file.write_at(b"?", 3).unwrap();
        assert_eq!(read(&disk, &dir, &of(4)), None);
    }
}
