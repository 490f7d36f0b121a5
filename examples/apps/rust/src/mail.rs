//! A stand-in for a mail server, which appends each mail to a file.

use std::{io, path::PathBuf};

use tokio::{fs::File, io::AsyncWriteExt};

#[derive(Clone)]
pub struct Mailer(pub PathBuf);

impl Mailer {
    pub async fn send(&self, text: &str) -> io::Result<()> {
        let mut file = File::options().create(true).append(true).open(&self.0).await?;
        file.write_all(format!("{}\n", text.escape_debug()).as_bytes()).await?;
        file.flush().await
    }
}
