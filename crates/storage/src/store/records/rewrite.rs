//! Rewriting and compacting the store, so that deleted and overwritten values leave the disk.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use tokio::sync::oneshot;

use super::{OpenEngine, Records, StoreError, deferred_flush::RewriteError};

impl Records {
    /// Replaces the engine with a new one that has only the live rows, because engines keep deleted and overwritten
    /// values for a while. The old files are deleted when their last reader ends.
    ///
    /// # Errors
    /// If the disk has no space, or an engine can't be created, read or written. The current engine is then unchanged,
    /// unless flushing to it failed, which is fatal.
    pub fn rewrite(&self, engines: &dyn OpenEngine) -> Result<(), StoreError> {
        self.check_space()?;
        self.flush()?;
        self.renew(engines).map_err(RewriteError::into_error)
    }

    /// Removes flushed deletions and overwritten values from the store's files. If that continues in the background,
    /// returns the receiver of [`Engine::compact`](crate::store::engine::Engine::compact).
    ///
    /// # Errors
    /// The disk has no space for a second copy, or making it failed. The store is then unchanged.
    pub fn compact(&self, engines: &dyn OpenEngine) -> Result<Option<oneshot::Receiver<()>>, StoreError> {
        let bytes = self.disk_bytes()?;
        if self.space_guard.get().is_some_and(|room| !room.space.fits(bytes + bytes / 2)) {
            return Err(StoreError::NoRoom(io::ErrorKind::StorageFull.into()));
        }
        let engine = Arc::clone(&self.read().engine);
        match engine.compact() {
            None => self.renew(engines).map(|()| None).map_err(RewriteError::into_error),
            started => Ok(started),
        }
    }

    /// Whether rows may have changed since the last call. The first call returns true.
    pub fn take_changed(&self) -> bool {
        let is_unflushed = !self.read().active.is_empty();
        self.has_changed.swap(false, Ordering::Relaxed) || is_unflushed
    }

    /// Whether rows of a tenant that is closed are still to be deleted.
    pub fn has_rows_to_delete(&self) -> bool {
        use semel_records::rules::State;
        self.read().key_table().closings.values().any(|closing| closing.emptied.is_none())
    }
}
