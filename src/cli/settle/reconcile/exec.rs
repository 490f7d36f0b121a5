//! A resolver that is a shell command. The record reaches it only as JSON on standard input.

use std::{path::Path, process::Stdio};

use futures_util::future::BoxFuture;
use rustix::process::{Pid, Signal, kill_process_group};
use semel_client::{
    Finding, Unresolved,
    resolver::{ANSWER_BYTES_MAX, Resolver, decode_answer_to, encode_question},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
};

pub(super) struct ExecResolver {
    command: String,
}

/// The leader of a process group. The whole group is killed if this is dropped before the leader was waited for.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // It fails only if the group is gone already.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl ExecResolver {
    pub(super) fn new(command: &str) -> Result<Self, String> {
        let program = command.split_whitespace().next().ok_or("the command is empty")?;
        let is_plain_path = program.contains('/') && program.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        if is_plain_path && !Path::new(program).exists() {
            return Err(format!("{program} does not exist"));
        }
        Ok(Self { command: command.to_owned() })
    }

    async fn run(&self, question: &Unresolved) -> Result<Finding, String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &self.command]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut group = Group(command.spawn().map_err(|error| format!("could not start the command: {error}"))?);
        let (mut stdin, stdout) = group.0.stdin.take().zip(group.0.stdout.take()).expect("both are piped");
        let write = async move {
            // The command may answer without reading.
            let _ = stdin.write_all((encode_question(question) + "\n").as_bytes()).await;
            Ok(())
        };
        let read = async {
            let mut answer = Vec::new();
            match stdout.take(ANSWER_BYTES_MAX as u64 + 1).read_to_end(&mut answer).await {
                Ok(0..=ANSWER_BYTES_MAX) => Ok(answer),
                Ok(_) => Err(format!("the answer is larger than {ANSWER_BYTES_MAX} bytes")),
                Err(error) => Err(format!("could not read the answer: {error}")),
            }
        };
        let ((), answer) = tokio::try_join!(write, read)?;
        match group.0.wait().await {
            Ok(status) if status.success() => decode_answer_to(question, &answer),
            Ok(status) => Err(format!("the command ended with {status}")),
            Err(error) => Err(format!("could not wait for the command: {error}")),
        }
    }
}

impl Resolver for ExecResolver {
    fn ask<'a>(&'a self, question: &'a Unresolved) -> BoxFuture<'a, Result<Finding, String>> {
        Box::pin(self.run(question))
    }
}
