//! Deferred flush: while the disk is full, changes stay in the overlay, and an engine that has failed is replaced.
//!
//! An engine's error is fatal (E4), and no engine guarantees that it can be written after a full disk. Such a *spent*
//! engine can still be read, though. So once there is space, its rows are copied into a new engine, and the overlay is
//! flushed to that.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use semel_core::limits;

use super::{OpenEngine, Records, StoreError, load};
use crate::{
    disk::{Space, is_full},
    store::engine::{EngineError, EngineSnapshot},
};

/// Why an engine couldn't be copied into a new one.
pub(super) enum RewriteError {
    /// The old engine can't be read. This is fatal, and the next start rebuilds it.
    Spent(StoreError),
    /// The new engine can't be written. A retry may succeed once there is more space.
    Fresh(StoreError),
}

impl RewriteError {
    fn fresh(error: EngineError) -> Self {
        Self::Fresh(error.into())
    }

    pub(super) fn into_error(self) -> StoreError {
        match self {
            Self::Spent(error) | Self::Fresh(error) => error,
        }
    }
}

/// The free-space tracker, and the factory for the engine that replaces a failed one.
pub(super) struct SpaceGuard {
    pub(super) space: Arc<Space>,
    engines: Arc<dyn OpenEngine>,
}

impl Records {
    /// Enables deferring flushes while the disk has no space for them. Later calls are ignored.
    pub fn defer_flushes_when_full(&self, space: Arc<Space>, engines: Arc<dyn OpenEngine>) {
        let _ = self.space_guard.set(SpaceGuard { space, engines });
    }

    /// Whether a flush is being deferred because the disk has no space.
    pub fn is_flush_deferred(&self) -> bool {
        self.is_flush_deferred.load(Ordering::Relaxed)
    }

    /// Waits until the overlay has room for more committed entries. Returns at once while flushes are deferred, because
    /// committed entries must then be applied even beyond the memory limit.
    pub async fn wait_for_overlay_room(&self) {
        while !self.has_room() && !self.is_flush_deferred() {
            let look = Duration::from_millis(limits::SPACE_LOOK_MS);
            let _ = tokio::time::timeout(look, self.room()).await;
        }
    }

    /// Whether a store error should be blamed on a full disk: because it says so, or because space is short or has been
    /// since this engine was opened. Engines don't always report the cause, and those that write in the background
    /// report late.
    pub fn is_disk_full_error(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        let of_room =
            |of: &SpaceGuard| is_full(error) || of.space.look() || of.space.was_short() || self.is_flush_deferred();
        self.space_guard.get().is_some_and(of_room)
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.unfinished.lock().is_none() && self.inner.read().overlay.active.is_empty()
    }

    pub(super) fn clear_deferred_flush(&self) {
        *self.unfinished.lock() = None;
        self.is_spent.store(false, Ordering::Relaxed);
        self.is_flush_deferred.store(false, Ordering::Relaxed);
    }

    /// Flushes, or defers the flush if the disk has no space.
    ///
    /// # Errors
    /// If the engine can't be written for another reason, which is fatal.
    pub(super) fn flush_or_defer(&self) -> Result<(), StoreError> {
        let Some(of) = self.space_guard.get() else { return self.flush() };
        if !of.space.fits(self.room_to_flush()) {
            self.defer_flush();
            return Ok(());
        }
        if self.is_spent.load(Ordering::Relaxed) {
            match self.renew(&*of.engines) {
                Ok(()) => of.space.forget(),
                // An unreadable engine is fatal, unless space is short: rebuilding it after a restart would then fail
                // too.
                Err(RewriteError::Spent(error)) if !of.space.is_short() => return Err(error),
                Err(RewriteError::Spent(error) | RewriteError::Fresh(error)) => {
                    tracing::warn!(%error, "could not rewrite the store yet; retrying");
                    self.defer_flush();
                    return Ok(());
                }
            }
        }
        match self.flush() {
            Ok(()) => {
                if self.is_flush_deferred.swap(false, Ordering::Relaxed) {
                    tracing::info!("disk space is available again; store writes resume");
                }
                Ok(())
            }
            Err(error) if self.is_disk_full_error(&error) => {
                tracing::warn!(%error, "a store write failed because the disk is full");
                self.is_spent.store(true, Ordering::Relaxed);
                self.defer_flush();
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// The free space that a flush requires, in bytes.
    fn room_to_flush(&self) -> u64 {
        let inner = self.inner.read();
        let flushing = inner.overlay.flushing.as_ref().map_or(0, |layer| layer.bytes);
        inner.overlay.engine.room_for((inner.overlay.active.bytes + flushing) as u64)
    }

    fn defer_flush(&self) {
        if !self.is_flush_deferred.swap(true, Ordering::Relaxed) {
            tracing::error!("not enough disk space for the store; keeping changes in memory and in the log");
        }
    }

    /// Checks that the disk has space for the unflushed changes, and defers the flush if it doesn't.
    ///
    /// # Errors
    /// [`StoreError::NoRoom`].
    pub(super) fn check_space(&self) -> Result<(), StoreError> {
        match self.space_guard.get() {
            Some(of) if !self.is_flushed() && !of.space.fits(self.room_to_flush()) => {
                self.defer_flush();
                Err(StoreError::NoRoom(io::ErrorKind::StorageFull.into()))
            }
            _ => Ok(()),
        }
    }

    /// Copies the engine's rows into a new engine, and switches to that.
    pub(super) fn renew(&self, engines: &dyn OpenEngine) -> Result<(), RewriteError> {
        let _boundary = self.boundary.lock();
        let spent = Arc::clone(&self.inner.read().overlay.engine);
        let fresh = engines.fresh().map_err(RewriteError::fresh)?;
        let mut is_read = true;
        let rows = spent.snapshot().and_then(EngineSnapshot::into_scan).inspect_err(|_| is_read = false);
        let copied = rows.and_then(|rows| load(&*fresh, &mut rows.inspect(|row| is_read &= row.is_ok())));
        if let Err(error) = copied.and_then(|()| engines.adopt()) {
            fresh.retire();
            return Err(if is_read { RewriteError::fresh(error) } else { RewriteError::Spent(error.into()) });
        }
        self.inner.write().overlay.engine = fresh;
        spent.retire();
        self.is_spent.store(false, Ordering::Relaxed);
        tracing::info!("the store was rewritten");
        Ok(())
    }
}
