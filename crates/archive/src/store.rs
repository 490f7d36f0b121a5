//! A blocking, cancellable client for one prefix of an object store.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, aws::AmazonS3, local::LocalFileSystem, path::Path as Key,
};
use semel_core::id::{Time, hex};
use semel_runtime::entropy;
use semel_storage::disk::{Disk, OsDisk};
use tokio::{runtime::Runtime, sync::watch};

use super::{
    Location, S3Options,
    s3::{describe, is_missing_object, may_want_checksum},
};

/// Time allowed for a request with little data, including its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time allowed for the largest transfer.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
/// A slower upload is treated as hung.
const UPLOAD_BYTES_PER_S_MIN: u64 = 128 << 10;
/// Objects in one listing: more than one a second for the longest retention.
const LISTED_OBJECTS_MAX: usize = 10_000_000;
/// Objects that are deleted within one time-out.
const DELETE_BATCH_OBJECTS: usize = 1000;
/// Threads for file system calls. A hung mount blocks only these.
const FILE_THREADS_MAX: usize = 16;
/// An unfinished upload that has not changed for this long was abandoned.
pub(super) const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// Separate from the node's runtime, so that slow storage can't take its threads (A4).
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).max_blocking_threads(FILE_THREADS_MAX).thread_name("backup-io").enable_all().build()
});

/// An entry of a listing.
pub(super) struct Object {
    /// Relative to the listed prefix.
    pub name: String,
    pub bytes: u64,
    pub modified: Time,
}

/// What it takes to switch to uploads with checksums. Some buckets require them, and some providers reject them.
struct Bucket {
    name: String,
    options: S3Options,
    /// Set once an upload has succeeded with a checksum after it was refused without one.
    with_checksums: OnceLock<AmazonS3>,
}

/// The objects below one prefix. Clones share the connections.
#[derive(Clone)]
pub struct Store {
    client: Arc<dyn ObjectStore>,
    bucket: Option<Arc<Bucket>>,
    prefix: Key,
    url: String,
    directory: Option<PathBuf>,
    cancel: Option<watch::Receiver<()>>,
}

impl Store {
    /// Opens a bucket or an existing directory.
    pub fn open(location: &Location, options: &S3Options) -> Result<Self> {
        let url = location.to_string().trim_end_matches('/').to_owned();
        let (client, prefix, directory): (Arc<dyn ObjectStore>, _, _) = match location {
            Location::S3 { bucket, prefix } => (Arc::new(options.client(bucket, false)?), prefix.clone(), None),
            Location::Local(path) => {
                fs::read_dir(path).with_context(|| format!("can't open the directory {url}"))?;
                (Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)), Key::default(), Some(path.clone()))
            }
        };
        let bucket = match location {
            Location::S3 { bucket, .. } => Some(Arc::new(Bucket {
                name: bucket.clone(),
                options: options.clone(),
                with_checksums: OnceLock::new(),
            })),
            Location::Local(_) => None,
        };
        Ok(Self { client, bucket, prefix, url, directory, cancel: None })
    }

    /// Opens an existing directory.
    pub fn local(directory: &Path) -> Result<Self> {
        Self::open(&Location::Local(directory.to_owned()), &S3Options::default())
    }

    /// Makes every call fail once the sender is dropped.
    pub(super) fn cancelled_by(self, cancel: watch::Receiver<()>) -> Self {
        Self { cancel: Some(cancel), ..self }
    }

    pub(super) fn child(&self, name: impl fmt::Display) -> Self {
        let name = name.to_string();
        let directory = self.directory.as_ref().map(|directory| directory.join(&name));
        Self { prefix: self.key(&name), url: format!("{self}/{name}"), directory, ..self.clone() }
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    /// Blocks on a future until it ends, times out or is cancelled.
    pub(super) fn wait<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Result<T> {
        let runtime = RUNTIME.as_ref().map_err(|error| anyhow!("could not start a thread: {error}"))?;
        let cancelled = async { self.cancel.clone()?.changed().await.err() };
        runtime.block_on(async {
            tokio::select! {
                biased;
                Some(_) = cancelled => bail!("the node is stopping"),
                done = tokio::time::timeout(timeout, future) => {
                    done.map_err(|_| anyhow!("no response within {} s", timeout.as_secs()))
                }
            }
        })
    }

    fn request<T>(
        &self,
        (verb, name): (&str, &str),
        timeout: Duration,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T> {
        let done = self.wait(timeout, future).and_then(|done| done.map_err(|error| anyhow!(describe(&error))));
        done.map_err(|error| anyhow!("can't {verb} {self}/{name}: {error}"))
    }

    /// Creates the directory, for its owner only. Does nothing in a bucket.
    pub(super) fn create_directory(&self) -> Result<()> {
        Ok(self.directory.iter().try_for_each(|directory| OsDisk.create_dir_all(directory))?)
    }

    /// Writes an object atomically and durably.
    pub(super) fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let timeout = REQUEST_TIMEOUT + Duration::from_secs(bytes.len() as u64 / UPLOAD_BYTES_PER_S_MIN);
        self.request(("write", name), timeout, self.upload(&self.key(name), bytes.into(), PutMode::Overwrite))
    }

    async fn upload(&self, key: &Key, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let put = async |client: &dyn ObjectStore| {
            client.put_opts(key, bytes.clone().into(), mode.clone().into()).await.map(drop)
        };
        let Some(Bucket { name, options, with_checksums }) = self.bucket.as_deref() else {
            return put(&*self.client).await;
        };
        if let Some(client) = with_checksums.get() {
            return put(client).await;
        }
        match put(&*self.client).await {
            Err(error) if may_want_checksum(&error) => {
                let client = options.client(name, true).map_err(|_| error)?;
                put(&client).await.map(|()| drop(with_checksums.set(client)))
            }
            done => done,
        }
    }

    /// Writes a marker. Returns false if somebody else has written it, and the server supports conditional writes.
    pub(super) fn put_marker(&self, name: &str) -> Result<bool> {
        let (key, own) = (self.key(name), Bytes::from(hex(&entropy::bytes::<16>())));
        let is_new = self.request(("write", name), REQUEST_TIMEOUT, async {
            match self.upload(&key, own.clone(), PutMode::Create).await {
                Ok(()) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(_) => self.upload(&key, own.clone(), PutMode::Overwrite).await.map(|()| true),
            }
        })?;
        // A server can store an upload and still answer 500. The client's retry then meets its own marker.
        Ok(is_new || self.find(name, own.len() as u64)? == Some(own))
    }

    /// Reads an object, if it exists.
    pub(super) fn find(&self, name: &str, bytes_max: u64) -> Result<Option<Bytes>> {
        let found = self.request(("read", name), REQUEST_TIMEOUT, async {
            match self.client.get(&self.key(name)).await {
                Err(error) if is_missing_object(&error) => Ok(None),
                // With a policy that allows listing only below a prefix, a missing object can be a 403.
                Err(error @ Error::PermissionDenied { .. }) => {
                    let listed = self.client.list_with_delimiter(Some(&self.prefix)).await?.objects;
                    if listed.iter().any(|object| object.location == self.key(name)) { Err(error) } else { Ok(None) }
                }
                found => found.map(Some),
            }
        })?;
        let Some(found) = found else { return Ok(None) };
        ensure!(found.meta.size <= bytes_max, "{self}/{name} is damaged: it is larger than {bytes_max} bytes");
        self.request(("read", name), TRANSFER_TIMEOUT, found.bytes()).map(Some)
    }

    pub(super) fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes> {
        self.find(name, bytes_max)?.ok_or_else(|| anyhow!("{self}/{name} is missing"))
    }

    /// Lists recursively, in no particular order: everything, or the names that sort after `after`.
    /// Only what `select` returns is kept in memory.
    pub(super) fn list<T>(&self, after: Option<&str>, select: impl Fn(Object) -> Option<T>) -> Result<Vec<T>> {
        // A directory listing runs on the calling thread unless it is created inside the runtime.
        let mut listing = self.wait(REQUEST_TIMEOUT, async {
            match after {
                Some(after) => self.client.list_with_offset(Some(&self.prefix), &self.key(after)),
                None => self.client.list(Some(&self.prefix)),
            }
        })?;
        let mut objects = Vec::new();
        while let Some(meta) = self.request(("list", ""), REQUEST_TIMEOUT, listing.try_next())? {
            ensure!(objects.len() < LISTED_OBJECTS_MAX, "{self} has more than {LISTED_OBJECTS_MAX} objects");
            let Some(parts) = meta.location.prefix_match(&self.prefix) else { continue };
            let modified = Time(meta.last_modified.timestamp_millis().try_into().unwrap_or(0));
            objects.extend(select(Object { name: parts.collect::<Key>().into(), bytes: meta.size, modified }));
        }
        Ok(objects)
    }

    /// The names of the objects and directories directly below the prefix.
    pub(super) fn children(&self) -> Result<Vec<String>> {
        let found = self.request(("list", ""), REQUEST_TIMEOUT, self.client.list_with_delimiter(Some(&self.prefix)))?;
        let keys = found.common_prefixes.iter().chain(found.objects.iter().map(|object| &object.location));
        Ok(keys.filter(|key| **key != self.prefix).filter_map(Key::filename).map(str::to_owned).collect())
    }

    /// Deletes objects. One that is gone already is not an error.
    pub(super) fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<()> {
        let keys: Vec<Key> = names.into_iter().map(|name| self.key(&name)).collect();
        for batch in keys.chunks(DELETE_BATCH_OBJECTS).map(<[Key]>::to_vec) {
            self.request(("delete in", ""), TRANSFER_TIMEOUT, async {
                let mut results = self.client.delete_stream(stream::iter(batch).map(Ok).boxed());
                while let Some(result) = results.next().await {
                    if !result.as_ref().is_err_and(is_missing_object) {
                        result?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Deletes everything below the prefix.
    pub(super) fn delete_all(&self) -> Result<()> {
        self.delete(self.list(None, |object| Some(object.name))?)?;
        match self.directory.as_ref().filter(|directory| directory.exists()) {
            Some(directory) => fs::remove_dir_all(directory).with_context(|| format!("can't delete {self}")),
            None => Ok(()),
        }
    }

    /// Deletes the temporary files (`NAME#N`) that a crash left in a directory. Listings hide them.
    pub(super) fn delete_abandoned_files(&self) -> Result<()> {
        for entry in self.directory.iter().flat_map(fs::read_dir).flatten().flatten() {
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if entry.file_name().to_string_lossy().contains('#') && age() > Some(ABANDONED_AFTER) {
                fs::remove_file(entry.path()).with_context(|| format!("can't delete {}", entry.path().display()))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}
