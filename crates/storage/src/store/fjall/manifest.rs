//! The manifest: the list of a store's runs, newest first.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use bincode::{
    Decode, Encode,
    config::{Configuration, Fixint, LittleEndian},
};
use xxhash_rust::xxh3::xxh3_128;

use super::{run, tiers};

const NAME: &str = "manifest";
const TEMPORARY: &str = "manifest.tmp";
const RUN_PREFIX: &str = "run-";
/// The last byte is the version of the store's layout.
const MAGIC: &[u8] = b"semelrun\x02";
const DECODED_BYTES_MAX: usize = 1 << 20;

pub(super) const ENCODING: Configuration<LittleEndian, Fixint> = bincode::config::standard().with_fixed_int_encoding();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct RunInfo {
    pub id: u64,
    pub tier: u8,
    /// Whether the run is a store of release 0.1.0, with plain values and no filter file. That is always the oldest
    /// run.
    pub is_adopted: bool,
    /// See [`run::checksum`].
    pub checksum: u32,
}

pub(super) fn run_dir(root: &Path, id: u64) -> PathBuf {
    root.join(format!("{RUN_PREFIX}{id}"))
}

/// The runs that have a directory, whether the manifest lists them or not.
pub(super) fn ids_on_disk(root: &Path) -> io::Result<Vec<u64>> {
    let id = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(RUN_PREFIX)?.parse().ok();
    fs::read_dir(root)?.filter_map(|entry| entry.map(id).transpose()).collect()
}

pub(super) fn read(root: &Path) -> io::Result<Vec<RunInfo>> {
    match fs::read(root.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => adopt(root),
        bytes => decode(&bytes?).ok_or_else(|| io::Error::other("its manifest is damaged or from a newer release")),
    }
}

/// Replaces the manifest atomically.
pub(super) fn write(root: &Path, runs: &[RunInfo]) -> io::Result<()> {
    let mut file = fs::File::create(root.join(TEMPORARY))?;
    file.write_all(&encode(runs))?;
    file.sync_data()?;
    fs::rename(root.join(TEMPORARY), root.join(NAME))?;
    sync_dir(root)
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

pub(super) fn encode(runs: &[RunInfo]) -> Vec<u8> {
    let mut bytes = [MAGIC, &bincode::encode_to_vec(runs, ENCODING).expect("numbers encode into memory")].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Option<Vec<RunInfo>> {
    let bounded = ENCODING.with_limit::<DECODED_BYTES_MAX>();
    let (runs, _): (Vec<_>, _) = bincode::decode_from_slice(bytes.strip_prefix(MAGIC)?, bounded).ok()?;
    // Encoding it again and comparing checks both the CRC and the length.
    (encode(&runs) == bytes).then_some(runs)
}

/// Turns a store of release 0.1.0, one tree directly in `root`, into a run. After a crash midway, the store looks empty
/// to both releases, and the node rebuilds it.
fn adopt(root: &Path) -> io::Result<Vec<RunInfo>> {
    let current = match fs::read(root.join("current")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        current => current?,
    };
    let damaged = || io::Error::other("checksum mismatch in its table list");
    let (number, checksum) = current.split_first_chunk::<8>().ok_or_else(damaged)?;
    let list = format!("v{}", u64::from_le_bytes(*number));
    if !checksum.starts_with(&xxh3_128(&fs::read(root.join(&list))?).to_le_bytes()) {
        return Err(damaged());
    }
    let dir = run_dir(root, 0);
    fs::create_dir(&dir)?;
    ["current", &list, "tables"].iter().try_for_each(|name| fs::rename(root.join(name), dir.join(name)))?;
    sync_dir(&dir)?;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        // Older table lists.
        if entry.file_name().to_string_lossy().starts_with('v') {
            fs::remove_file(entry.path())?;
        }
    }
    let runs = vec![RunInfo { id: 0, tier: tiers::BASE, is_adopted: true, checksum: run::checksum(&dir)? }];
    write(root, &runs).map(|()| runs)
}
