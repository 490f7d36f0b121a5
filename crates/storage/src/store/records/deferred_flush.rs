//! What becomes of flushes while the disk is full: they wait in memory, and an engine that has failed is replaced.
//!
//! An engine's error is final (E4), and no engine says what it is worth after it has met a full disk. But it can be read
//! still: so once there is room its rows are copied into a fresh one, which then takes what the overlay has kept.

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

/// Why no fresh engine took the place of a spent one.
pub(super) enum RewriteError {
    /// The spent one can't be read: final. The next start builds it again.
    Spent(StoreError),
    /// The fresh one can't be written: it may be, once there is more room.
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

/// The room that there must be, and where an engine comes from that takes the place of a spent one.
pub(super) struct SpaceGuard {
    pub(super) space: Arc<Space>,
    engines: Arc<dyn OpenEngine>,
}

impl Records {
    /// From now on flushes are put off while the disk has no room for them. Only the first call counts.
    pub fn defer_flushes_when_full(&self, space: Arc<Space>, engines: Arc<dyn OpenEngine>) {
        let _ = self.space_guard.set(SpaceGuard { space, engines });
    }

    /// Whether changes are kept in memory alone because the disk has no room.
    pub fn is_flush_deferred(&self) -> bool {
        self.is_flush_deferred.load(Ordering::Relaxed)
    }

    /// Waits until the overlay takes more of what is decided. Not while the disk has no room for the store: then the overlay has
    /// to take it all the same.
    pub async fn wait_for_overlay_room(&self) {
        while !self.has_room() && !self.is_flush_deferred() {
            let look = Duration::from_millis(limits::SPACE_LOOK_MS);
            let _ = tokio::time::timeout(look, self.room()).await;
        }
    }

    /// Whether an error of this store came of a full disk: because it says so, or because the disk is full, or was since the
    /// engine came into use. Engines don't always tell why they have stopped, and those that write in the background don't tell
    /// when.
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

    /// Flushes, if the disk has room.
    ///
    /// # Errors
    /// When the engine can't be written for another reason: final.
    pub(super) fn flush_or_defer(&self) -> Result<(), StoreError> {
        let Some(of) = self.space_guard.get() else { return self.flush() };
        if !of.space.fits(self.room_to_flush()) {
            self.defer_flush();
            return Ok(());
        }
        if self.is_spent.load(Ordering::Relaxed) {
            match self.renew(&*of.engines) {
                Ok(()) => of.space.forget(),
                // Where there is little room, building it again after a restart would fail too.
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

    /// Free bytes without which nothing is flushed.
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

    /// Notes that flushes are put off where the disk has no room for what there is to flush.
    ///
    /// # Errors
    /// Where there is none.
    pub(super) fn check_space(&self) -> Result<(), StoreError> {
        match self.space_guard.get() {
            Some(of) if !self.is_flushed() && !of.space.fits(self.room_to_flush()) => {
                self.defer_flush();
                Err(StoreError::NoRoom(io::ErrorKind::StorageFull.into()))
            }
            _ => Ok(()),
        }
    }

    /// Has a fresh engine, with the rows of the spent one, take its place.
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
