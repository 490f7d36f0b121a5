//! An in-memory disk with deterministic fault injection.
//!
//! For every file it keeps the durable bytes and the unsynced writes, and for every directory the unsynced changes of
//! names. A crash keeps what is durable and any part of the rest. The same calls and seeds always give the same disk.
//!
//! It is harsher than most real disks in three ways:
//!
//! - Any subset of the unsynced writes can survive, even part of a sector.
//! - A failed sync *dooms* the writes that it should have covered: a later successful sync doesn't make them durable.
//! - A failed write leaves half of its data behind.
//!
//! It is more lenient in one way: creating or renaming a directory is durable at once.

mod content;
mod state;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use content::Content;
use parking_lot::{Condvar, Mutex, MutexGuard};
use state::{Admission, State};

use super::{Call, Disk, DiskError, File, Lock, Mode};

/// How an injected failure behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Returns EIO. A write leaves half of its data, and a sync dooms the writes that it should have covered.
    Eio,
    /// Returns ENOSPC, with the same side effects.
    Enospc,
    /// Blocks until [`FaultDisk::release`], and then succeeds.
    Hang,
}

/// What a crash leaves of the writes and names that were not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// Nothing: the power failed before the cache was written back.
    LoseUnsynced,
    /// Everything, as if only the process had been killed.
    KeepUnsynced,
    /// This many bytes of the unsynced writes, in the order of the calls, and all names.
    KeepBytes(u64),
    /// A random subset, chosen by the seed: mostly whole sectors, and sometimes parts of one.
    Tear(u64),
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// The disk. Clones share it; [`FaultDisk::copy`] doesn't.
#[derive(Clone)]
pub struct FaultDisk {
    shared: Arc<Shared>,
}

impl Default for FaultDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl FaultDisk {
    /// An empty disk without limits or faults.
    pub fn new() -> Self {
        Self::of(State::default())
    }

    fn of(state: State) -> Self {
        Self { shared: Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() }) }
    }

    /// The `nth` call of this kind from now on (0 is the next) fails in this way, once.
    pub fn fail(&self, call: Call, nth: u64, failure: Failure) {
        self.shared.state.lock().plan(Some(call), None, nth, failure);
    }

    /// Fails the `nth` call of any kind from now on (0 is the next), once. To visit every call site, increase `nth`
    /// until [`FaultDisk::fired`] stays 0.
    pub fn fail_any(&self, nth: u64, failure: Failure) {
        self.shared.state.lock().plan(None, None, nth, failure);
    }

    /// The `nth` call of this kind on a path that contains `part` fails in this way, once.
    pub fn fail_on(&self, call: Call, part: &str, nth: u64, failure: Failure) {
        self.shared.state.lock().plan(Some(call), Some(part.to_owned()), nth, failure);
    }

    /// Cancels the planned failures that have not fired.
    pub fn heal(&self) {
        self.shared.state.lock().plans.clear();
    }

    /// How many planned failures have fired.
    pub fn fired(&self) -> u64 {
        self.shared.state.lock().fired
    }

    /// How many calls of this kind were made.
    pub fn calls(&self, call: Call) -> u64 {
        self.shared.state.lock().counts.get(&call).copied().unwrap_or(0)
    }

    /// How many calls hang at this moment.
    pub fn hanging(&self) -> usize {
        self.shared.state.lock().hanging
    }

    /// Waits until a call hangs.
    pub fn wait_until_hanging(&self) {
        let mut state = self.shared.state.lock();
        while state.hanging == 0 {
            self.shared.changed.wait(&mut state);
        }
    }

    /// Unblocks every hanging call.
    pub fn release(&self) {
        self.shared.state.lock().release();
        self.shared.changed.notify_all();
    }

    /// Limits the total size of all files. Growing beyond it fails with ENOSPC. `None` means no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.shared.state.lock().capacity = bytes;
    }

    /// Simulates a crash and reboot of the machine. Locks are released, and all open handles fail from then on.
    pub fn crash(&self, how: Crash) {
        self.shared.state.lock().crash(how);
        self.shared.changed.notify_all();
    }

    /// Simulates a crash of the process only. Locks are released and open handles fail, but the next process can read
    /// everything that was written, synced or not.
    pub fn crash_process(&self) {
        self.shared.state.lock().crash_process();
        self.shared.changed.notify_all();
    }

    /// Returns a copy of the disk as a crash at this moment would leave it. This disk is unaffected.
    pub fn crashed(&self, how: Crash) -> Self {
        let copy = self.copy();
        copy.crash(how);
        copy
    }

    /// Another disk with the same content, unsynced writes included, without locks and planned failures.
    pub fn copy(&self) -> Self {
        Self::of(self.shared.state.lock().copy())
    }

    /// Replaces the contents with those of another disk, as when a backup is restored or a virtual machine is rolled
    /// back. Open handles fail afterwards.
    pub fn roll_back(&self, to: &Self) {
        let copy = to.shared.state.lock().copy();
        self.shared.state.lock().become_like(copy);
        self.shared.changed.notify_all();
    }

    /// How many bytes were written and not synced: the range of [`Crash::KeepBytes`].
    pub fn unsynced_bytes(&self) -> u64 {
        self.shared.state.lock().unsynced_bytes()
    }

    /// The whole content of a file as a reader sees it.
    pub fn contents(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        self.shared.state.lock().contents(path.as_ref())
    }

    /// The paths of all files, sorted.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.shared.state.lock().paths()
    }

    /// Flips one bit of a file, on the disk and in the page cache. Returns false if there is no such byte.
    pub fn flip_bit(&self, path: impl AsRef<Path>, offset: u64, bit: u8) -> bool {
        self.shared.state.lock().damage(path.as_ref(), |bytes| match bytes.get_mut(offset as usize) {
            Some(byte) => {
                *byte ^= 1 << (bit % 8);
                true
            }
            None => false,
        })
    }

    /// Flips one bit on the disk but not in the page cache, so readers see it only after [`File::uncache`] or a crash.
    /// Returns false if no such byte has been synced.
    pub fn flip_bit_beneath_cache(&self, path: impl AsRef<Path>, offset: u64, bit: u8) -> bool {
        self.shared.state.lock().flip_durable(path.as_ref(), offset as usize, 1 << (bit % 8))
    }

    /// Corrupts a part of a file, on the disk and in the page cache. Returns false if the file is too short.
    pub fn overwrite(&self, path: impl AsRef<Path>, offset: u64, with: &[u8]) -> bool {
        let from = offset as usize;
        self.shared.state.lock().damage(path.as_ref(), |bytes| match bytes.get_mut(from..from + with.len()) {
            Some(part) => {
                part.copy_from_slice(with);
                true
            }
            None => false,
        })
    }

    /// Truncates a file, on the disk and in the page cache. Returns false if there is no such file.
    pub fn cut(&self, path: impl AsRef<Path>, len: u64) -> bool {
        self.shared.state.lock().damage(path.as_ref(), |bytes| {
            bytes.truncate(len as usize);
            true
        })
    }

    /// Counts a call, blocks if it is planned to hang, and returns the failure that is planned for it, if any.
    fn enter(
        &self,
        call: Call,
        path: &Path,
        life: Option<u64>,
    ) -> Result<(MutexGuard<'_, State>, Option<Failure>), DiskError> {
        let mut state = self.shared.state.lock();
        let admission = state.admit(call, path);
        if let Admission::Hang { until } = admission {
            let began = state.life;
            state.hanging += 1;
            self.shared.changed.notify_all();
            while state.releases < until && state.life == began {
                self.shared.changed.wait(&mut state);
            }
            state.hanging -= 1;
            if state.life != began {
                return Err(state::broken(call, path, Failure::Eio));
            }
        }
        if life.is_some_and(|life| life != state.life) {
            return Err(state::broken(call, path, Failure::Eio));
        }
        match admission {
            Admission::Fail(failure) => Ok((state, Some(failure))),
            Admission::Pass | Admission::Hang { .. } => Ok((state, None)),
        }
    }

    /// Like [`FaultDisk::enter`], for calls that do nothing when they fail.
    fn enter_whole(&self, call: Call, path: &Path, life: Option<u64>) -> Result<MutexGuard<'_, State>, DiskError> {
        match self.enter(call, path, life)? {
            (_, Some(failure)) => Err(state::broken(call, path, failure)),
            (state, None) => Ok(state),
        }
    }
}

struct FaultFile {
    disk: FaultDisk,
    path: PathBuf,
    inode: u64,
    life: u64,
    writable: bool,
}

struct FaultLock {
    disk: FaultDisk,
    path: PathBuf,
    life: u64,
}

impl Lock for FaultLock {}

impl Drop for FaultLock {
    fn drop(&mut self) {
        let mut state = self.disk.shared.state.lock();
        if state.life == self.life {
            state.locks.remove(&self.path);
        }
    }
}

impl Disk for FaultDisk {
    fn open(&self, path: &Path, mode: Mode) -> Result<Arc<dyn File>, DiskError> {
        let call = if mode == Mode::CreateNew { Call::Create } else { Call::Open };
        let mut state = self.enter_whole(call, path, None)?;
        let inode = if mode == Mode::CreateNew { state.create(path) } else { state.find(path) };
        let inode = inode.map_err(|kind| DiskError::new(call, path, kind.into()))?;
        let (life, path) = (state.life, path.to_owned());
        Ok(Arc::new(FaultFile { disk: self.clone(), path, inode, life, writable: mode != Mode::Read }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let mut state = self.enter_whole(Call::Rename, from, None)?;
        state.rename(from, to).map_err(|kind| DiskError::new(Call::Rename, from, kind.into()))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        let mut state = self.enter_whole(Call::Remove, path, None)?;
        state.remove(path).map_err(|kind| DiskError::new(Call::Remove, path, kind.into()))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let state = self.enter_whole(Call::List, dir, None)?;
        state.list(dir).map_err(|kind| DiskError::new(Call::List, dir, kind.into()))
    }

    fn dirs(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let state = self.enter_whole(Call::List, dir, None)?;
        state.dirs_in(dir).map_err(|kind| DiskError::new(Call::List, dir, kind.into()))
    }

    fn remove_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        let mut state = self.enter_whole(Call::RemoveDir, dir, None)?;
        state.remove_dir_all(dir).map_err(|kind| DiskError::new(Call::RemoveDir, dir, kind.into()))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.enter_whole(Call::SyncDir, dir, None)?.sync_dir(dir);
        Ok(())
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        self.enter_whole(Call::CreateDir, dir, None)?.create_dir_all(dir);
        Ok(())
    }

    fn try_lock(&self, path: &Path) -> Result<Box<dyn Lock>, DiskError> {
        let mut state = self.enter_whole(Call::Lock, path, None)?;
        if !state.locks.insert(path.to_owned()) {
            return Err(DiskError::new(Call::Lock, path, std::io::ErrorKind::WouldBlock.into()));
        }
        Ok(Box::new(FaultLock { disk: self.clone(), path: path.to_owned(), life: state.life }))
    }

    /// This call is neither counted nor failed. It is polled periodically, which would disturb tests that count calls.
    fn free_bytes(&self, _: &Path) -> Result<u64, DiskError> {
        Ok(self.shared.state.lock().free())
    }
}

impl FaultFile {
    fn deny_if_read_only(&self, call: Call) -> Result<(), DiskError> {
        match self.writable {
            true => Ok(()),
            false => Err(DiskError::new(call, &self.path, std::io::ErrorKind::PermissionDenied.into())),
        }
    }
}

impl File for FaultFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        let state = self.disk.enter_whole(Call::Read, &self.path, Some(self.life))?;
        Ok(state.inode(self.inode).live.read(buf, offset as usize))
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.deny_if_read_only(Call::Write)?;
        let (mut state, failure) = self.disk.enter(Call::Write, &self.path, Some(self.life))?;
        let failure = failure.or_else(|| state.full(self.inode, offset + buf.len() as u64));
        // A failed write may have written any part of its data. Half is as good a choice as any.
        let done = if failure.is_some() { buf.len() / 2 } else { buf.len() };
        if !state.is_full(self.inode, offset + done as u64) {
            state.write(self.inode, offset, Content::of(&buf[..done]));
        }
        failure.map_or(Ok(()), |failure| Err(state::broken(Call::Write, &self.path, failure)))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        let (mut state, failure) = self.disk.enter(Call::Sync, &self.path, Some(self.life))?;
        match failure {
            Some(failure) => {
                state.doom(self.inode);
                Err(state::broken(Call::Sync, &self.path, failure))
            }
            None => {
                state.sync(self.inode);
                Ok(())
            }
        }
    }

    fn set_len(&self, bytes: u64) -> Result<(), DiskError> {
        self.deny_if_read_only(Call::SetLen)?;
        self.disk.enter_whole(Call::SetLen, &self.path, Some(self.life))?.set_len(self.inode, bytes);
        Ok(())
    }

    fn zero_fill(&self, from: u64, to: u64) -> Result<(), DiskError> {
        self.deny_if_read_only(Call::ZeroFill)?;
        let (mut state, failure) = self.disk.enter(Call::ZeroFill, &self.path, Some(self.life))?;
        let failure = failure.or_else(|| state.full(self.inode, to));
        let done = if failure.is_some() { from + to.saturating_sub(from) / 2 } else { to };
        if !state.is_full(self.inode, done) && done > from {
            state.write(self.inode, from, Content::zeros((done - from) as usize));
        }
        failure.map_or(Ok(()), |failure| Err(state::broken(Call::ZeroFill, &self.path, failure)))
    }

    fn len(&self) -> Result<u64, DiskError> {
        let state = self.disk.enter_whole(Call::Len, &self.path, Some(self.life))?;
        Ok(state.inode(self.inode).live.len() as u64)
    }

    fn uncache(&self, upto: u64) {
        let mut state = self.disk.shared.state.lock();
        if state.life == self.life {
            state.uncache(self.inode, upto as usize);
        }
    }
}
