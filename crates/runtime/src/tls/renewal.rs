//! Hot reload of a client's CA bundle and certificate when their files change.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::{TlsError, Trust};

/// The files are read before a handshake, at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// PEM text, and the file that it came from, if any.
#[derive(Clone)]
pub struct Pem {
    text: Vec<u8>,
    path: Option<PathBuf>,
}

impl Pem {
    /// Reads a file. A pipe is read only this once.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read(path)?;
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).to_vec();
        Ok(Self { text, path: path.is_file().then(|| path.to_owned()) })
    }

    /// Returns whether the text has changed. A file can be missing for a moment while it is replaced.
    fn refresh(&mut self) -> bool {
        let renewed = self.path.as_deref().and_then(|path| Self::read(path).ok());
        renewed.filter(|renewed| renewed.text != self.text).map(|renewed| self.text = renewed.text).is_some()
    }
}

impl From<Vec<u8>> for Pem {
    fn from(text: Vec<u8>) -> Self {
        Self { text, path: None }
    }
}

// The text may be a private key.
impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pem").field("path", &self.path).finish_non_exhaustive()
    }
}

pub(super) struct Renewal {
    authorities: Option<Pem>,
    identity: Option<[Pem; 2]>,
    read_at: Instant,
    latest: Option<Trust>,
}

impl Renewal {
    pub(super) fn new(authorities: Option<Pem>, identity: Option<[Pem; 2]>) -> Self {
        Self { authorities, identity, read_at: Instant::now(), latest: None }
    }

    pub(super) fn build(&self) -> Result<Trust, TlsError> {
        let identity = self.identity.as_ref().map(|[cert, key]| (&cert.text[..], &key.text[..]));
        match &self.authorities {
            Some(authorities) => Trust::new(&authorities.text, identity),
            None => Trust::system(identity),
        }
    }

    /// The last usable contents of the files, if they have ever changed.
    pub(super) fn latest(&mut self) -> Option<Trust> {
        if self.read_at.elapsed() >= READ_INTERVAL {
            self.read_at = Instant::now();
            let files = self.authorities.iter_mut().chain(self.identity.iter_mut().flatten());
            if files.fold(false, |has_changed, file| file.refresh() | has_changed) {
                match self.build() {
                    Ok(trust) => self.latest = Some(trust),
                    Err(error) => {
                        tracing::warn!(%error, "could not reload the certificates; the previous ones stay in use");
                    }
                }
            }
        }
        self.latest.clone()
    }
}
