//! Key-encryption keys: from a file, or from a command that prints one (for a KMS).
//!
//! ```toml
//! [[key]]
//! id = 1                                               # 1 or more, never reused
//! key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=" # 32 bytes, base64
//! ```

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_core::{limits, text_position::line_and_column};
use semel_runtime::{key_permissions, text_file};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::key::Key;

/// Where key-encryption keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// A file.
    File(PathBuf),
    /// What a command prints.
    Command(Vec<String>),
}

/// Why keys couldn't be read or written. No message quotes the file's contents.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file can't be read.
    #[error("could not read the encryption keys: {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file's permissions allow access by others.
    #[error("{} can be read by group or others; use mode 0600, or 0440 to share it with its group", path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
    },
    /// The file already has a key with this id.
    #[error("{} already contains key {id}", path.display())]
    Taken {
        /// The file.
        path: PathBuf,
        /// The key's id.
        id: u32,
    },
    /// The command can't be run.
    #[error("{program} can't be run: {source}")]
    Run {
        /// The program.
        program: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The command exited with an error.
    #[error("{program} failed with {status}")]
    Failed {
        /// The program.
        program: String,
        /// Its exit status.
        status: std::process::ExitStatus,
    },
    /// The command took too long.
    #[error("{program} did not finish within {} s", limits::KEY_COMMAND_S)]
    Late {
        /// The program.
        program: String,
    },
    /// The text exceeds the size limit of a key file.
    #[error("a key file must be at most {} bytes", limits::KEY_FILE_BYTES_MAX)]
    TooLarge,
    /// The file isn't plain UTF-8 text, or has a lookalike character in its syntax.
    #[error("the encryption key file, line {line}: {reason}")]
    Shape {
        /// The line number.
        line: usize,
        /// What is wrong, without the file's text.
        reason: &'static str,
    },
    /// An invalid or duplicate entry.
    #[error("entry {entry} of the encryption key file: {reason}")]
    Entry {
        /// Its position in the file, from 1.
        entry: usize,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// No key at all.
    #[error("the key file holds no [[key]]; `semel keys generate --out FILE` writes one")]
    Empty,
    /// Invalid TOML, or TOML with other keys or types.
    #[error(
        "the encryption key file, line {line}, column {column}: expected [[key]] tables with id = NUMBER and \
         key = \"BASE64\""
    )]
    Syntax {
        /// Line of the error, from 1.
        line: usize,
        /// Column of the error, from 1.
        column: usize,
    },
}

/// Key-encryption keys by id.
#[derive(Clone, Default)]
pub struct KeyFile {
    keys: BTreeMap<u32, Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileText {
    #[serde(default)]
    key: Vec<EntryText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryText {
    id: i64,
    key: String,
}

impl KeyFile {
    /// Reads the keys from their source. For a command, this blocks until it ends.
    ///
    /// # Errors
    /// [`KeyFileError`].
    pub fn read(source: &KeySource) -> Result<Self, KeyFileError> {
        let text = match source {
            KeySource::File(path) => read_file(path)?,
            KeySource::Command(words) => printed(words, Duration::from_secs(limits::KEY_COMMAND_S))?,
        };
        let keys = Self::parse(&text)?;
        if keys.keys.is_empty() { Err(KeyFileError::Empty) } else { Ok(keys) }
    }

    /// Parses the text of a key file.
    ///
    /// # Errors
    /// [`KeyFileError`] for invalid syntax, or for the first invalid entry.
    pub fn parse(text: &[u8]) -> Result<Self, KeyFileError> {
        let text = text_file::decode(text).map_err(|(line, reason)| KeyFileError::Shape { line, reason })?;
        // The TOML parser's own message may quote a key, so report only the position.
        let read: FileText = toml::from_str(text).map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let (line, column) = line_and_column(text.as_bytes(), offset);
            let lookalike = text_file::lookalike_in_syntax(text, offset);
            lookalike.map_or(KeyFileError::Syntax { line, column }, |reason| KeyFileError::Shape { line, reason })
        })?;
        let mut keys = BTreeMap::new();
        for (at, EntryText { id, key }) in read.key.into_iter().enumerate() {
            let text = Zeroizing::new(key);
            let wrong = |reason| KeyFileError::Entry { entry: at + 1, reason };
            let id = u32::try_from(id).ok().filter(|id| *id >= 1);
            let id = id.ok_or_else(|| wrong("`id` must be a number from 1 to 4294967295"))?;
            let bytes = STANDARD.decode(text.as_bytes()).map(Zeroizing::new);
            let key = bytes.ok().and_then(|bytes| Key::of(&bytes));
            let key = key.ok_or_else(|| wrong("`key` must be 32 bytes in base64"))?;
            if keys.values().any(|known: &Key| known.is(&key)) {
                return Err(wrong("`key` duplicates another entry"));
            }
            if keys.insert(id, key).is_some() {
                return Err(wrong("`id` duplicates another entry"));
            }
        }
        Ok(Self { keys })
    }

    /// The key of this id.
    pub fn key(&self, id: u32) -> Option<&Key> {
        self.keys.get(&id)
    }

    /// All ids, ascending.
    pub fn ids(&self) -> impl Iterator<Item = u32> {
        self.keys.keys().copied()
    }

    /// The key with the highest id, which a new cluster is encrypted with.
    pub fn highest(&self) -> Option<(u32, &Key)> {
        self.keys.last_key_value().map(|(id, key)| (*id, key))
    }
}

/// Adds a random key to a key file, which is created if it is missing. Uses the next free id unless one is given, and
/// returns the id.
///
/// # Errors
/// [`KeyFileError`]. The file is then unchanged.
pub fn generate(path: &Path, id: Option<u32>) -> Result<u32, KeyFileError> {
    let (text, known) = match read_file(path) {
        Ok(text) => {
            let known = KeyFile::parse(&text)?;
            (text, known)
        }
        Err(KeyFileError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            (Zeroizing::new(Vec::new()), KeyFile::default())
        }
        Err(error) => return Err(error),
    };
    let next = known.highest().map_or(1, |(id, _)| id.saturating_add(1));
    let id = id.unwrap_or(next);
    if known.key(id).is_some() || id == 0 {
        return Err(KeyFileError::Taken { path: path.to_owned(), id });
    }
    let key = Zeroizing::new(STANDARD.encode(Key::generate().reveal()));
    let mut extended = text;
    if !extended.is_empty() && !extended.ends_with(b"\n") {
        extended.push(b'\n');
    }
    extended.extend_from_slice(format!("[[key]]\nid = {id}\nkey = \"{}\"\n", *key).as_bytes());
    let failed = |source| KeyFileError::Read { path: path.to_owned(), source };
    replace(path, &extended, fs::metadata(path).ok()).map_err(failed)?;
    Ok(id)
}

/// Replaces a file atomically and durably, with permissions for its owner only.
///
/// # Errors
/// An I/O error. The file is then unchanged.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, None)
}

/// Like [`write_private`], but with the permissions of `old` if there is one.
fn replace(path: &Path, bytes: &[u8], old: Option<fs::Metadata>) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let mut temporary = name.to_owned();
    temporary.push(".tmp");
    let temporary = path.with_file_name(temporary);
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    io::Write::write_all(&mut file, bytes)?;
    if let Some(old) = old {
        key_permissions::inherit(&file, &old)?;
    }
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::File::open(dir)?.sync_all()
}

fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
    let failed = |source| KeyFileError::Read { path: path.to_owned(), source };
    let file = fs::File::open(path).map_err(failed)?;
    // Check the open file and not the path, which could name another file by now (TOCTOU).
    if !key_permissions::are_private(&file.metadata().map_err(failed)?) {
        return Err(KeyFileError::Exposed { path: path.to_owned() });
    }
    bounded(file).map_err(failed)?.ok_or(KeyFileError::TooLarge)
}

fn bounded(from: impl Read) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // Allocate the full size at once, because a growing buffer would leave copies of the keys in freed memory.
    let mut text = Zeroizing::new(Vec::with_capacity(limits::KEY_FILE_BYTES_MAX + 1));
    from.take(limits::KEY_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
    Ok((text.len() <= limits::KEY_FILE_BYTES_MAX).then_some(text))
}

/// Runs a command and returns its output. It gets no shell and no environment but PATH, and is killed after `within`.
pub(super) fn printed(words: &[String], within: Duration) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
    let program = words.first().cloned().unwrap_or_default();
    let cannot = |source| KeyFileError::Run { program: program.clone(), source };
    let mut command = Command::new(&program);
    command.args(words.iter().skip(1)).env_clear().stdin(Stdio::null()).stdout(Stdio::piped());
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    let mut child = command.spawn().map_err(cannot)?;
    let text = collected(&mut child, within, &program);
    if text.is_err() {
        // This fails harmlessly if the command has already exited.
        let _ = child.kill();
    }
    let _ = child.wait();
    text
}

/// Reads the command's output while it runs, so that a full pipe can't block it, and gives up after `within`.
fn collected(child: &mut Child, within: Duration, program: &str) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
    let cannot = |source| KeyFileError::Run { program: program.to_owned(), source };
    let until = Instant::now() + within;
    let mut out = child.stdout.take().expect("its output is piped");
    let flags = rustix::fs::fcntl_getfl(&out).map_err(|error| cannot(error.into()))?;
    let nonblocking = flags | rustix::fs::OFlags::NONBLOCK;
    rustix::fs::fcntl_setfl(&out, nonblocking).map_err(|error| cannot(error.into()))?;
    let mut text = Zeroizing::new(Vec::with_capacity(limits::KEY_FILE_BYTES_MAX + 1));
    let mut piece = Zeroizing::new([0; 4096]);
    let mut ended = None;
    loop {
        match out.read(&mut piece[..]) {
            Ok(0) if ended.is_some() => break,
            Ok(0) => {}
            Ok(read) => {
                if text.len() + read > limits::KEY_FILE_BYTES_MAX {
                    return Err(KeyFileError::TooLarge);
                }
                text.extend_from_slice(&piece[..read]);
                continue;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            // The command has exited, but a child of it still holds the pipe. Its own output is complete.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && ended.is_some() => break,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(cannot(error)),
        }
        if Instant::now() >= until {
            return Err(KeyFileError::Late { program: program.to_owned() });
        }
        ended = ended.or(child.try_wait().map_err(cannot)?);
        if ended.is_none() {
            std::thread::sleep(Duration::from_millis(limits::KEY_COMMAND_POLL_MS));
        }
    }
    match ended.expect("the loop ends only after the command has exited") {
        status if status.success() => Ok(text),
        status => Err(KeyFileError::Failed { program: program.to_owned(), status }),
    }
}
