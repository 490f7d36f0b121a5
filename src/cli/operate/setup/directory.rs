//! The output directory. Its files are private to their owner, and written atomically and durably.

use std::{
    fs::{self, DirBuilder, File},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use semel_runtime::text_file;
use semel_storage::encryption::key_file::write_private;

pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn open(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Fills a temporary directory and renames it, so a failed or concurrent run can't leave a mix of secrets.
    pub(super) fn create(path: &Path, fill: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let shown = path.display();
        ensure!(
            fs::read_dir(path).map_or(true, |mut entries| entries.next().is_none()),
            "{shown} is not empty; nothing was written. Use --renew for new certificates, or another --out"
        );
        ensure!(path.file_name().is_some(), "--out must name a new directory, such as {shown}/semel-cluster");
        let path: PathBuf = std::path::absolute(path)?.components().collect();
        let parent = path.parent().context("--out must not be the root directory")?;
        let draft = Self(path.with_added_extension(format!("{}.partial", std::process::id())));
        let failed = || format!("could not create {shown}");
        fs::create_dir_all(parent)
            .and_then(|()| DirBuilder::new().mode(0o700).create(&draft.0))
            .with_context(failed)?;
        // A rename fails if its target has any content.
        let result = fill(&draft).and_then(|()| fs::rename(&draft.0, &path).with_context(failed));
        if result.is_err() {
            let _ = fs::remove_dir_all(&draft.0);
        }
        result.and_then(|()| File::open(parent)?.sync_all().with_context(failed))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        let (path, has_tokens) = (self.path(name), name.ends_with(".token") || name.ends_with(super::TOKENS));
        let text = if has_tokens { text_file::read_tokens(&path) } else { text_file::read(&path) };
        text.with_context(|| path.display().to_string())
    }

    /// Reads a file if it exists.
    pub(super) fn find(&self, name: &str) -> Result<Option<String>> {
        self.path(name).try_exists()?.then(|| self.read(name)).transpose()
    }

    /// Writes a file unless it exists.
    pub(super) fn add(&self, name: &str, text: &str) -> Result<()> {
        if self.path(name).try_exists()? { Ok(()) } else { self.replace(name, text) }
    }

    pub(super) fn replace(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path(name);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(&self.0));
        created.and_then(|()| write_private(&path, text.as_bytes())).with_context(|| path.display().to_string())
    }
}
