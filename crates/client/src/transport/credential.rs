//! The bearer token of a client: fixed, or read from a file that may be renewed.

use std::{
    fmt,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tonic::metadata::AsciiMetadataValue;

/// Largest file that holds a token or secret.
const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;
/// A token file is read this often, and whenever the server rejects the token.
const RELOAD_INTERVAL: Duration = Duration::from_millis(250);

/// Where the token comes from.
#[derive(Clone)]
pub(crate) enum Token {
    Text(String),
    File(PathBuf),
}

/// The `authorization` header of every call.
#[derive(Clone)]
pub(crate) enum Authorization {
    Fixed(AsciiMetadataValue),
    File { path: PathBuf, cached: Arc<Mutex<(Instant, AsciiMetadataValue)>> },
}

impl Authorization {
    pub(crate) fn new(token: Token) -> Result<Self, String> {
        Ok(match token {
            Token::Text(text) => Self::Fixed(bearer(&text)?),
            Token::File(path) => {
                let value = bearer(&read_secret(&path)?)?;
                Self::File { path, cached: Arc::new(Mutex::new((Instant::now(), value))) }
            }
        })
    }

    /// The current value. While the file is missing or empty, as it can be during a renewal, the last one is kept.
    pub(crate) fn value(&self) -> AsciiMetadataValue {
        self.read_within(RELOAD_INTERVAL)
    }

    /// Like [`Self::value`], but always reads the file.
    pub(crate) fn reload(&self) -> AsciiMetadataValue {
        self.read_within(Duration::ZERO)
    }

    fn read_within(&self, max_age: Duration) -> AsciiMetadataValue {
        let (path, cached) = match self {
            Self::Fixed(value) => return value.clone(),
            Self::File { path, cached } => (path, cached),
        };
        let (read_at, value) = &mut *cached.lock().unwrap_or_else(PoisonError::into_inner);
        if read_at.elapsed() >= max_age {
            *read_at = Instant::now();
            match read_secret(path).and_then(|token| bearer(&token)) {
                Ok(renewed) => *value = renewed,
                Err(error) => tracing::debug!(%error, "could not reload the token; keeping the previous one"),
            }
        }
        value.clone()
    }
}

/// The header that a request is sent with.
pub(crate) fn authorization_of<T>(request: &tonic::Request<T>) -> Option<AsciiMetadataValue> {
    request.metadata().get("authorization").cloned()
}

fn bearer(token: &str) -> Result<AsciiMetadataValue, String> {
    format!("Bearer {token}").parse().map_err(|_| "it contains a line break or another control character".to_owned())
}

/// The text of a file, without surrounding white space. It is UTF-8, unless a byte-order mark says otherwise.
pub(crate) fn read_secret(path: &Path) -> Result<String, String> {
    let (mut bytes, name) = (Vec::new(), path.display());
    let read = File::open(path).and_then(|file| file.take(SECRET_FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| format!("could not read {name}: {error}"))? as u64 > SECRET_FILE_BYTES_MAX {
        return Err(format!("{name} is larger than {SECRET_FILE_BYTES_MAX} bytes"));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    match text.trim() {
        "" => Err(format!("{name} is empty")),
        text if is_malformed || text.contains('\0') => Err(format!("{name} is not text; save it as UTF-8")),
        text => Ok(text.to_owned()),
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(secret)")
    }
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorization(secret)")
    }
}
