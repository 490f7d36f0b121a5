//! Engine generations on disk: opening the current engine, and replacing it with a new one.
//!
//! Each engine has its own directory, `KIND-GENERATION`. A snapshot is loaded into the next generation while readers
//! keep using the current one. When the load is complete, the old generation is retired, and its files are deleted
//! after its last reader ends. A crash at any point leaves at most one extra generation, which the next start deletes.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use semel_records::codec::keys::StoreKey;

use super::{
    engine::{Engine, EngineCause, EngineError},
    fjall::{self, FjallEngine},
    memory::MemoryEngine,
    records::{META_MARK, OpenEngine},
    sled::{self, SledEngine},
    watched::{Watched, caught, is_condemned},
};
use crate::disk::{Disk, OsDisk};

/// Which engine holds the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EngineKind {
    /// fjall, the default.
    Fjall,
    /// sled 0.34.
    Sled,
    /// Nothing on the disk: for the simulation and for tests.
    Memory,
}

impl EngineKind {
    /// Every kind, for options and for tests that run on all of them.
    pub const ALL: [Self; 3] = [Self::Fjall, Self::Sled, Self::Memory];

    /// Its name in the configuration and in directory names.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fjall => fjall::NAME,
            Self::Sled => sled::NAME,
            Self::Memory => "memory",
        }
    }
}

impl std::fmt::Display for EngineKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// No engine has that name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown storage engine {0:?}: expected fjall, sled or memory")]
pub struct UnknownEngine(pub String);

impl std::str::FromStr for EngineKind {
    type Err = UnknownEngine;

    fn from_str(name: &str) -> Result<Self, UnknownEngine> {
        Self::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(|| UnknownEngine(name.to_owned()))
    }
}

/// Opens or creates the engine at `path`. A panic in the engine is reported as damage, and so is the marker file that
/// an earlier error or panic has left.
///
/// # Errors
/// [`EngineError::Locked`] if another process has it open, or [`EngineError::Damaged`] if it must be deleted and
/// rebuilt.
pub fn open(kind: EngineKind, path: &Path) -> Result<Arc<dyn Engine>, EngineError> {
    let open = || -> Result<Arc<dyn Engine>, EngineError> {
        if kind != EngineKind::Memory && is_condemned(path) {
            let reason = "it failed while it was in use".to_owned();
            return Err(EngineError::Damaged { engine: kind.name(), reason });
        }
        Ok(match kind {
            EngineKind::Fjall => Arc::new(Watched::new(kind.name(), path, FjallEngine::open(path)?)),
            EngineKind::Sled => Arc::new(Watched::new(kind.name(), path, SledEngine::open(path)?)),
            EngineKind::Memory => Arc::new(MemoryEngine::new()),
        })
    };
    caught(kind.name(), open)
}

/// The directory that holds a node's engine generations.
#[derive(Clone, Debug)]
pub struct EngineDirectory {
    root: PathBuf,
    kind: EngineKind,
}

impl OpenEngine for EngineDirectory {
    fn open(&self) -> Result<Arc<dyn Engine>, EngineError> {
        let opened = self.open(&StoreKey::Meta(META_MARK.into()).encode())?;
        for Discarded { path, damage } in &opened.discarded {
            let damage = damage.as_ref().map(ToString::to_string);
            tracing::warn!(path = %path.display(), damage, "deleted a damaged or partly loaded store");
        }
        Ok(opened.engine)
    }

    fn fresh(&self) -> Result<Arc<dyn Engine>, EngineError> {
        self.open_next()
    }

    /// Nothing needs to be recorded, because the next start opens the newest complete generation.
    fn adopt(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn keeps_others(&self) -> bool {
        !self.generations().is_ok_and(|generations| generations.len() <= 1)
    }
}

/// What [`EngineDirectory::open`] found.
pub struct Opened {
    /// The newest completely loaded engine, or an empty one.
    pub engine: Arc<dyn Engine>,
    /// Newer generations that were deleted because they were damaged or only partly loaded.
    pub discarded: Vec<Discarded>,
}

/// A generation that was deleted at start.
#[derive(Debug)]
pub struct Discarded {
    /// Its directory.
    pub path: PathBuf,
    /// The damage, or `None` for an interrupted load.
    pub damage: Option<EngineError>,
}

impl EngineDirectory {
    /// Manages engines of this `kind` below `root`.
    pub fn new(root: impl Into<PathBuf>, kind: EngineKind) -> Self {
        Self { root: root.into(), kind }
    }

    /// Opens the newest engine that holds `whole_key`, the key that a load writes last. All other generations are
    /// deleted, including those of other engine kinds, since they can be rebuilt. If there is no such engine, this
    /// opens an empty one for the caller to load.
    ///
    /// # Errors
    /// [`EngineError::Locked`], or the directory cannot be used.
    pub fn open(&self, whole_key: &[u8]) -> Result<Opened, EngineError> {
        let mut discarded = Vec::new();
        let mut found: Option<Arc<dyn Engine>> = None;
        for (path, kind, _) in self.generations()? {
            if kind == self.kind && found.is_none() {
                match open(kind, &path).and_then(|engine| Ok((engine.get(whole_key)?.is_some(), engine))) {
                    Ok((true, engine)) => {
                        found = Some(engine);
                        continue;
                    }
                    Ok((false, _)) => discarded.push(Discarded { path: path.clone(), damage: None }),
                    Err(error @ EngineError::Locked { .. }) => return Err(error),
                    Err(error) => discarded.push(Discarded { path: path.clone(), damage: Some(error) }),
                }
            }
            OsDisk.remove_dir_all(&path).map_err(unusable)?;
        }
        let engine = match found {
            Some(engine) => engine,
            None => self.open_next()?,
        };
        Ok(Opened { engine, discarded })
    }

    /// Opens an empty engine as the next generation. Once it is loaded, switch to it and [retire](Engine::retire) the
    /// previous one.
    ///
    /// # Errors
    /// The directory cannot be used, or the engine does not open.
    pub fn open_next(&self) -> Result<Arc<dyn Engine>, EngineError> {
        if self.kind == EngineKind::Memory {
            return open(self.kind, &self.root);
        }
        fs::create_dir_all(&self.root).map_err(unusable)?;
        let generation = self.generations()?.iter().map(|(_, _, generation)| generation + 1).max().unwrap_or(1);
        let path = self.root.join(format!("{}-{generation:08}", self.kind));
        open(self.kind, &path).inspect_err(|_| {
            // On a full disk this is retried repeatedly, so failed attempts must not accumulate.
            let _ = OsDisk.remove_dir_all(&path);
        })
    }

    /// The generations on the disk, the newest first.
    fn generations(&self) -> Result<Vec<(PathBuf, EngineKind, u64)>, EngineError> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(unusable)?,
        };
        let mut generations = Vec::new();
        for entry in entries {
            let entry = entry.map_err(unusable)?;
            let name = entry.file_name();
            let parsed = name.to_str().and_then(|name| name.split_once('-')).and_then(|(kind, generation)| {
                Some((kind.parse::<EngineKind>().ok()?, generation.parse::<u64>().ok()?))
            });
            if let Some((kind, generation)) = parsed {
                generations.push((entry.path(), kind, generation));
            }
        }
        generations.sort_by_key(|(_, _, generation)| std::cmp::Reverse(*generation));
        Ok(generations)
    }
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> EngineError {
    EngineError::Directory(EngineCause::new(error))
}

/// An engine's directory. If the engine was retired, it is deleted when the last user drops this.
pub(super) struct Place {
    path: PathBuf,
    fate: Mutex<Fate>,
}

/// What happens to the directory when its last user is gone.
enum Fate {
    Stays,
    IsDeleted,
    IsMoved(PathBuf),
}

impl Place {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), fate: Mutex::new(Fate::Stays) }
    }

    /// The total size of its files.
    pub(super) fn bytes(&self) -> io::Result<u64> {
        OsDisk.bytes_below(&self.path)
    }

    pub(super) fn retire(&self) {
        let mut fate = self.fate.lock();
        if matches!(*fate, Fate::Stays) {
            *fate = Fate::IsDeleted;
        }
    }

    pub(super) fn put_aside(&self, to: &Path) {
        *self.fate.lock() = Fate::IsMoved(to.to_owned());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let done = match &*self.fate.lock() {
            Fate::Stays => Ok(()),
            Fate::IsDeleted => OsDisk.remove_dir_all(&self.path).map_err(io::Error::other),
            Fate::IsMoved(to) => fs::create_dir_all(to).and_then(|()| {
                let name = self.path.file_name().expect("an engine's directory has a name");
                fs::rename(&self.path, to.join(name))
            }),
        };
        if let Err(error) = done {
            // This is harmless: the next start deletes the directory.
            tracing::warn!(path = %self.path.display(), %error, "could not delete an old store");
        }
    }
}
