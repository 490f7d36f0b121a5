//! `semel backup`: the state of a cluster, from a running or a stopped node, into a directory or a bucket.

mod drain;
mod offline;
pub(crate) mod source;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::Args;
use semel_archive::{Location, S3Options, Scratch, Store, snapshot, snapshot::Reservation};
use semel_core::{
    id::{ClusterId, LineageId, Position},
    json::Json,
    limits,
};
use semel_records::rules::State;
use semel_storage::{
    backup,
    backup::{
        BackupError, Origin,
        manifest::{MANIFEST, Manifest, parse_digest, parse_time},
        parts::PartsWriter,
        ring::Ring,
    },
    disk::{Disk, OsDisk},
    progress::{Jobs, Step, report},
};
use tokio::time::Instant;

use crate::cli::shared::{
    args::{AdminConnection, Members},
    call::Node,
    failure::Failure,
    jobs::{self, Watch},
    progress,
};

const ROUTE: &str = "/v1/admin/backup";
/// What an unfinished directory remembers.
const RESUME: &str = "resume.json";
/// The pause before a node that could not be reached is asked again.
const AGAIN: Duration = Duration::from_millis(500);
/// How often a backup begins anew because the node has lost it, or what came of it.
const BEGINNINGS_MAX: usize = 3;
/// How often the node is told to keep its copy. Verifying a large download takes longer than it would otherwise wait.
const KEEP_ALIVE: Duration = Duration::from_millis(limits::BACKUP_KEPT_MS / 10);
const NEEDS_KEYRING: &str = "the cluster is encrypted at rest; pass --keyring FILE to export the keys that a \
     restore needs, or --no-keyring if you have a current export";

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel backup --out backups/monday
  semel backup --out backups/monday --resume
  semel backup --out backups/last --final
  semel backup --out s3://bucket/monday
  # add a snapshot to the continuous backup
  semel backup --now
  # from a surviving disk or a volume snapshot
  semel backup --from-data-dir /var/lib/semel --out backups/rescued
  # with encryption at rest
  semel backup --out backups/monday --keyring keys/semel.ring

Works through any node while the cluster keeps serving. The backup is consistent and contains everything \
acknowledged before it started. It is verified before the directory gets its final name. Store the printed sha256 \
elsewhere.")]
pub(crate) struct Backup {
    /// Directory to create, or an empty s3://BUCKET/PREFIX. A directory is named DIR.partial until it is complete.
    #[arg(long, value_name = "DIR|URL", required_unless_present = "now")]
    out: Option<PathBuf>,
    /// Add a snapshot to the continuous backup now, and wait until it is verified.
    #[arg(long, conflicts_with_all = ["out", "from_data_dir", "resume", "is_final", "keyring", "no_keyring"])]
    now: bool,
    /// Where the backup is written: --out, or temporary space for a bucket.
    #[arg(skip)]
    directory: PathBuf,
    /// Read a stopped node's data directory instead of a running cluster. Nothing in it is changed.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["resume", "is_final"])]
    from_data_dir: Option<PathBuf>,
    /// Resume DIR.partial if the node still has that backup; otherwise start again.
    #[arg(long)]
    resume: bool,
    /// Permanently stop all writes to the cluster first, to move it without losing a record. Running requests get until
    /// --timeout to finish.
    #[arg(long = "final")]
    is_final: bool,
    /// Export the key ring to this file, outside DIR. Required to restore an encrypted backup.
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,
    /// Skip the key ring of an encrypted cluster. Your last export must be newer than the newest tenant.
    #[arg(long, conflicts_with = "keyring")]
    no_keyring: bool,
    #[command(flatten)]
    s3: S3Options,
    #[command(flatten)]
    connection: AdminConnection,
}

/// A backup that a node holds.
struct Held {
    origin: Origin,
    bytes: u64,
    sha256: [u8; 32],
    is_sealed: bool,
}

impl Held {
    fn of(answer: &Json) -> Option<Self> {
        let text = |name| answer.member(name).and_then(Json::as_str);
        let number = |name| text(name).and_then(semel_core::id::parse_decimal);
        Some(Self {
            origin: Origin {
                lineage_id: LineageId::parse(text("lineage_id")?)?,
                cluster_id: ClusterId::parse(text("cluster_id")?)?,
                position: Position(number("position")?),
                cluster_time: parse_time(text("cluster_time")?)?,
                is_final: answer.member("final") == Some(&Json::Bool(true)),
            },
            bytes: number("bytes")?,
            sha256: parse_digest(text("sha256")?)?,
            is_sealed: answer.member("sealed") == Some(&Json::Bool(true)),
        })
    }
}

/// How an attempt to fetch ended.
enum Fetched {
    Whole(Box<Manifest>),
    /// The node no longer has it, or what came is not it.
    Anew(&'static str),
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Failure::Failed(error.into())
    }
}

impl Backup {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        let Some(out) = &self.out else {
            let node = Node::of(&self.connection.connection())?;
            println!("{}", jobs::snapshot(node, Jobs::UPLOAD, ROUTE, action("snapshot").json())?.json.to_text());
            return Ok(());
        };
        let out = source::location("--out", out)?;
        self.check_paths(&out)?;
        let manifest = match &out {
            Location::Local(path) => {
                self.directory.clone_from(path);
                self.write_directory()?
            }
            Location::S3 { .. } if self.resume => {
                return Err(Failure::Usage("--resume works only when --out is a directory".to_owned()));
            }
            Location::S3 { .. } => {
                // Before --final stops the cluster's writes.
                let bucket = Reservation::new(Store::open(&out, &self.s3)?)?;
                let scratch = Scratch::new()?;
                self.directory = scratch.backup_dir()?.join("out");
                let manifest = self.write_directory()?;
                progress::shown("upload", || {
                    snapshot::copy(&Store::local(&self.directory)?, &bucket.0, &manifest)?;
                    snapshot::commit(&bucket.0, &manifest)
                })?;
                manifest
            }
        };
        print_backup(&out, &manifest);
        Ok(())
    }

    fn check_paths(&mut self, out: &Location) -> Result<(), Failure> {
        let keyring = self.keyring.as_deref().map(|path| source::location("--keyring", path)).transpose()?;
        match &keyring {
            Some(ring @ Location::Local(path)) if !ring.is_within(out) => self.keyring = Some(path.clone()),
            Some(_) => {
                return Err(Failure::Usage("--keyring must name a local file outside the backup directory".to_owned()));
            }
            None => {}
        }
        if let Some(dir) = self.from_data_dir.clone().map(Location::Local)
            && keyring.iter().chain([out, &Location::Local(std::env::temp_dir())]).any(|path| path.is_within(&dir))
        {
            return Err(Failure::Usage("--out, --keyring and TMPDIR must be outside the data directory".to_owned()));
        }
        Ok(())
    }

    fn write_directory(&self) -> Result<Manifest, Failure> {
        match &self.from_data_dir {
            Some(dir) => progress::shown("backup", || self.offline(dir)),
            None => self.online(),
        }
    }

    fn offline(&self, dir: &Path) -> Result<Manifest, Failure> {
        let partial = self.partial()?;
        if let Some(taken) = [&self.directory, &partial].into_iter().find(|path| path.symlink_metadata().is_ok()) {
            return Err(anyhow!("{} already exists; choose a new directory", taken.display()).into());
        }
        let scratch = Scratch::new()?;
        let records = offline::state(dir, &scratch)?;
        if let Some(keyring) = &self.keyring {
            offline::check_replaceable(keyring, &records)?;
        } else if records.read().key_table().sealing.is_some() && !self.no_keyring {
            return Err(Failure::Usage(NEEDS_KEYRING.to_owned()));
        }
        self.prepare(&partial)?;
        let write = || {
            let store = Store::local(&partial)?;
            let (manifest, ring) = snapshot::upload(&store, records.snapshot()?)?;
            snapshot::commit(&store, &manifest)?;
            self.keyring.iter().try_for_each(|keyring| write_durably(keyring, &ring.encode()))?;
            OsDisk.rename(&partial, &self.directory)?;
            OsDisk.sync_dir(beside(&self.directory))?;
            anyhow::Ok(manifest)
        };
        Ok(write().inspect_err(|_| drop(fs::remove_dir_all(&partial)))?)
    }

    fn online(&self) -> Result<Manifest, Failure> {
        let partial = self.partial()?;
        let connection = self.connection.clone().connection();
        let node = Node::of(&connection)?;
        let patience = Duration::from_millis(u64::from(connection.timeout));
        self.prepare(&partial)?;
        let mut begun = remembered(&partial);
        for _ in 0..BEGINNINGS_MAX {
            let id = match begun.take() {
                Some(id) => id,
                None => {
                    if self.is_final {
                        drain::drain(&node, patience)?;
                    }
                    let id = begin(&node, self.is_final)?;
                    // Before it is written: the node makes no other one meanwhile.
                    fs::write(partial.join(RESUME), by_id(&id).json().to_text()).context(RESUME)?;
                    id
                }
            };
            let Some(held) = written(&node, &id)? else {
                eprintln!("semel: the node no longer has that backup; starting again");
                PartsWriter::clear(&partial)?;
                continue;
            };
            if held.is_sealed && self.keyring.is_none() && !self.no_keyring {
                release(&node, &id);
                PartsWriter::clear(&partial)?;
                fs::remove_file(partial.join(RESUME)).context(RESUME)?;
                // Empty, unless somebody else has put something there.
                let _ = fs::remove_dir(&partial);
                return Err(Failure::Usage(NEEDS_KEYRING.to_owned()));
            }
            match holding(&node, &id, || fetch(&node, &id, &held, &partial, patience))? {
                Fetched::Whole(manifest) => {
                    return holding(&node, &id, || self.finish(&node, &id, &held, &partial, *manifest));
                }
                Fetched::Anew(why) => {
                    eprintln!("semel: {why}; starting again");
                    PartsWriter::clear(&partial)?;
                    // Else the node would keep this one for whoever fetches it.
                    release(&node, &id);
                }
            }
        }
        Err(anyhow!("the node repeatedly discarded the backup before the download finished; check its log").into())
    }

    /// `DIR.partial`, beside `DIR`.
    fn partial(&self) -> Result<PathBuf, Failure> {
        let name = self.directory.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| Failure::Usage("--out must name a directory to create".to_owned()))?;
        Ok(self.directory.with_file_name(format!("{name}.partial")))
    }

    fn prepare(&self, partial: &Path) -> Result<(), Failure> {
        if self.directory.symlink_metadata().is_ok() {
            return Err(anyhow!("{} already exists; choose a new directory", self.directory.display()).into());
        }
        if partial.symlink_metadata().is_ok() && !self.resume {
            let partial = partial.display();
            return Err(
                anyhow!("{partial} is left from an earlier attempt; continue it with --resume, or delete it").into()
            );
        }
        OsDisk.create_dir_all(partial).map_err(BackupError::from)?;
        if !partial.join(RESUME).exists() {
            PartsWriter::clear(partial)?;
        }
        Ok(())
    }

    fn finish(
        &self,
        node: &Node,
        id: &str,
        held: &Held,
        partial: &Path,
        manifest: Manifest,
    ) -> Result<Manifest, Failure> {
        write_durably(&partial.join(MANIFEST), manifest.encode().as_bytes())?;
        fs::remove_file(partial.join(RESUME)).context(RESUME)?;
        OsDisk.sync_dir(partial).map_err(BackupError::from)?;
        backup::verify(partial, &mut |_| {})?;
        if let Some(keyring) = &self.keyring {
            let ring = fetch_ring(node, id, held)?;
            write_durably(keyring, &ring)?;
        }
        OsDisk.rename(partial, &self.directory).map_err(BackupError::from)?;
        OsDisk.sync_dir(beside(&self.directory)).map_err(BackupError::from)?;
        release(node, id);
        Ok(manifest)
    }
}

/// `{"path","position","cluster_time","lineage_id","cluster_id","bytes","sha256"}`.
pub(crate) fn print_backup(path: &dyn std::fmt::Display, manifest: &Manifest) {
    let Origin { lineage_id, cluster_id, position, cluster_time, is_final } = manifest.origin;
    let told = Json::object([
        ("path", Json::String(path.to_string())),
        ("position", Json::u64_text(position.0)),
        ("cluster_time", Json::String(backup::manifest::time_text(cluster_time))),
        ("lineage_id", Json::String(lineage_id.to_string())),
        ("cluster_id", Json::String(cluster_id.to_string())),
        ("final", Json::Bool(is_final)),
        ("bytes", Json::u64_text(manifest.bytes)),
        ("sha256", Json::String(semel_core::id::hex(&manifest.sha256))),
    ]);
    println!("{}", told.to_text());
}

fn beside(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Writes a file whole or not at all, in the place of one that may be there.
fn write_durably(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    use std::{io::Write, os::unix::fs::OpenOptionsExt};
    let name = || path.display().to_string();
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let written = || -> io::Result<()> {
        let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        fs::File::open(beside(path))?.sync_all()
    };
    written().with_context(name)
}

/// The backup that an unfinished directory is of.
fn remembered(partial: &Path) -> Option<String> {
    let text = fs::read(partial.join(RESUME)).ok()?;
    Some(Json::parse(&text).ok()?.member("id")?.as_str()?.to_owned())
}

/// A request to the backup route that transfers no backup.
pub(crate) fn action(name: &str) -> Members {
    let mut members = Members::default();
    members.text("action", name);
    members
}

fn by_id(id: &str) -> Members {
    let mut members = Members::default();
    members.text("id", id);
    members
}

/// Shows the progress of `work`, and has the node keep its copy meanwhile.
fn holding<T>(node: &Node, id: &str, work: impl FnOnce() -> T) -> T {
    progress::every(KEEP_ALIVE, || drop(node.post(ROUTE, &by_id(id).json(), 0)), || progress::shown("backup", work))
}

/// Lets go of the node's copy. One that it can't be told of goes by itself after a while.
fn release(node: &Node, id: &str) {
    let mut request = by_id(id);
    request.flag("release", true);
    let _ = node.post(ROUTE, &request.json(), 0);
}

fn is_gone(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused { problem, .. } if problem.member("code").and_then(Json::as_str) == Some("not_found"))
}

/// Begins a backup on the node.
fn begin(node: &Node, is_final: bool) -> Result<String, Failure> {
    let mut request = Members::default();
    request.flag("final", is_final);
    let answer = node.post(ROUTE, &request.json(), 0)?.json;
    let id = answer.member("id").and_then(Json::as_str);
    Ok(id
        .ok_or_else(|| {
            anyhow!("unexpected response from the node; check that it runs the same release as this command")
        })?
        .to_owned())
}

/// The backup once it is written on the node; none where the node no longer has it.
fn written(node: &Node, id: &str) -> Result<Option<Held>, Failure> {
    let mut watch = Watch::new(node, Jobs::BACKUP);
    loop {
        let answer = match node.post(ROUTE, &by_id(id).json(), 0) {
            Ok(answer) => answer.json,
            Err(failure) if is_gone(&failure) => return Ok(None),
            Err(failure) => return Err(failure),
        };
        if let Some(held) = Held::of(&answer) {
            return Ok(Some(held));
        }
        let done = answer.member("bytes_done").and_then(Json::as_str).and_then(semel_core::id::parse_decimal);
        done.ok_or_else(|| {
            anyhow!("unexpected response from the node; check that it runs the same release as this command")
        })?;
        watch.poll();
    }
}

/// The key ring, as the node holds it now.
fn fetch_ring(node: &Node, id: &str, held: &Held) -> Result<Vec<u8>, Failure> {
    let mut request = by_id(id);
    request.flag("keyring", true);
    let mut bytes = Vec::new();
    node.download(ROUTE, &request.json(), &mut |piece| {
        if (bytes.len() + piece.len()) as u64 > limits::KEY_RING_BYTES_MAX {
            return Err(anyhow!("too large to be a key ring").into());
        }
        bytes.extend_from_slice(piece);
        Ok(())
    })?;
    let ring = Ring::decode(&bytes).context("the key ring")?;
    if ring.lineage_id != held.origin.lineage_id || ring.position < held.origin.position {
        return Err(anyhow!("the key ring belongs to a different cluster than this backup").into());
    }
    Ok(bytes)
}

/// Fetches what is missing. A connection that breaks is made again, for as long as bytes come now and then.
fn fetch(node: &Node, id: &str, held: &Held, partial: &Path, patience: Duration) -> Result<Fetched, Failure> {
    let mut parts = PartsWriter::open(partial)?;
    let mut moved = Instant::now();
    while parts.bytes() < held.bytes {
        let before = parts.bytes();
        let mut request = by_id(id);
        request.text("offset", &before.to_string());
        let fetched = node.download(ROUTE, &request.json(), &mut |bytes| {
            parts.append(bytes)?;
            report(Step::Copying, parts.bytes(), held.bytes);
            Ok(())
        });
        if parts.bytes() > before {
            moved = Instant::now();
        }
        match fetched {
            Ok(()) => {}
            Err(failure) if is_gone(&failure) => return Ok(Fetched::Anew("the node no longer holds the backup")),
            Err(Failure::Unreachable(why)) if moved.elapsed() < patience => {
                progress::note(format!("semel: {why}; downloaded {} of {} bytes", parts.bytes(), held.bytes));
                std::thread::sleep(AGAIN);
            }
            Err(failure) => return Err(failure),
        }
    }
    let bytes = parts.bytes();
    let (parts, sha256) = parts.end()?;
    Ok(match bytes == held.bytes && sha256 == held.sha256 {
        true => Fetched::Whole(Box::new(Manifest { origin: held.origin, bytes, sha256, parts })),
        false => Fetched::Anew("the partial download does not match the node's backup"),
    })
}
