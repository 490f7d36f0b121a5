//! Other builds of Semel to compare with: given as binaries, or built from this repository's history.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

const RELEASES: [(&str, &str); 4] =
    [("0.1.0", "bcc8ebc"), ("0.2.0", "042485f"), ("0.3.0", "9dd30155"), ("0.4.0", "ac250e3c")];

pub struct Build {
    /// What the names of its systems start with.
    pub name: String,
    pub bin: PathBuf,
}

impl Build {
    /// Reads one item of `against=`: `NAME=FILE`, a file, a release or a commit.
    pub fn of(item: &str) -> Self {
        let (name, bin) = match item.split_once('=') {
            Some((name, bin)) => (name, bin.into()),
            None if Path::new(item).is_file() => ("before", item.into()),
            None => (item, built(&commit_of(item))),
        };
        assert!(bin.is_file(), "against={item}: there is no file {}", bin.display());
        Self { name: name.replace([' ', '/'], "_"), bin }
    }
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(env!("CARGO_MANIFEST_DIR"));
    git
}

fn commit_of(item: &str) -> String {
    let revision = RELEASES.iter().find(|(version, _)| *version == item).map_or(item, |(_, commit)| commit);
    let found = git().args(["rev-parse", "--verify", "--end-of-options", &format!("{revision}^{{commit}}")]).output();
    let found = found.expect("git is installed");
    assert!(
        found.status.success(),
        "against={item} is no file, release or commit; in a shallow clone, run `git fetch --unshallow`"
    );
    String::from_utf8_lossy(&found.stdout).trim().to_owned()
}

/// Builds a commit with this benchmark's Cargo profile, unless an earlier run has.
fn built(commit: &str) -> PathBuf {
    let output = Path::new(env!("CARGO_BIN_EXE_semel")).parent().expect("a binary is in a directory");
    let profile = output.file_name().expect("the directory is named after the profile");
    let cache = output.join("earlier");
    let (bin, source, target) = (cache.join(commit), cache.join("source"), cache.join("target"));
    if bin.exists() {
        return bin;
    }
    if source.exists() {
        fs::remove_dir_all(&source).expect("the last build's source can be removed");
    }
    fs::create_dir_all(&source).expect("the target directory can be written");
    run(git().args(["archive", commit, "--output"]).arg(source.join("source.tar")));
    // All commits share the compiled dependencies. Without -m, Cargo would take an older commit's files as unchanged.
    run(Command::new("tar").args(["-xmf", "source.tar"]).current_dir(&source));
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo
        .args(["build", "--locked", "--package=semel", "--bin=semel", "--target-dir"])
        .arg(&target)
        .current_dir(&source);
    if profile != "debug" {
        // Release 0.1.0 has no `dist` profile. Its `release` has the same settings.
        cargo.arg("--config=profile.dist.inherits='release'").arg("--profile").arg(profile);
    }
    run(&mut cargo);
    fs::rename(target.join(profile).join("semel"), &bin).expect("Cargo has built the binary");
    bin
}

fn run(command: &mut Command) {
    assert!(command.status().is_ok_and(|status| status.success()), "{command:?} failed");
}
