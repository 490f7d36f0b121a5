//! `semel crash-test`: gives the crash test its node, its process supervisor and its terminal.

mod supervised;

use std::{ffi::OsString, path::Path, process::Command, sync::Arc};

use anyhow::Result;
use clap::Args;
use futures_util::future::LocalBoxFuture;
use semel_crash_test::{Host, Process, TemporaryNode};
use semel_node::{
    Node, World,
    config::{Exposure, Overrides, Purpose, Source},
};
use semel_runtime::clock::Clock;

use super::dev::with_small_log;
use crate::cli::shared::{client::StopSignals, failure::Failure, progress, show};

#[derive(Debug, Args)]
pub(crate) struct CrashTest {
    #[command(flatten)]
    arguments: semel_crash_test::Arguments,
}

impl CrashTest {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.arguments.run(&Binary) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Failure::Differ),
            // Status 1 is kept for faults of the application.
            Err(error) => Err(Failure::Usage(Failure::Failed(error).summary())),
        }
    }
}

struct Binary;

impl Host for Binary {
    fn start_node<'a>(&self, directory: &'a Path, clock: Arc<dyn Clock>) -> LocalBoxFuture<'a, Result<TemporaryNode>> {
        Box::pin(async move {
            let any_port = || Some("127.0.0.1:0".to_owned());
            let source = Source::default().with(Overrides {
                data_dir: Some(directory.display().to_string()),
                listen: any_port(),
                peer_listen: any_port(),
                admin_listen: any_port(),
                ..Overrides::default()
            });
            let config = with_small_log(source.check(Purpose::Dev, Exposure::default())?);
            let world = World { clock, ..World::real(&config) };
            let node = Node::start_in(config, world).await?;
            let address = node.listen();
            let stop = Box::pin(async move {
                let _ = node.stop().await;
            });
            Ok(TemporaryNode { address, stop })
        })
    }

    fn spawn<'a>(
        &self,
        arguments: Vec<OsString>,
        configure: &'a dyn Fn(&mut Command),
    ) -> LocalBoxFuture<'a, Result<Box<dyn Process>>> {
        Box::pin(supervised::spawn(arguments, configure))
    }

    fn interruption(&self) -> Result<LocalBoxFuture<'static, ()>> {
        let mut signals = StopSignals::install()?;
        Ok(Box::pin(async move {
            signals.next().await;
        }))
    }

    fn status(&self, line: &str) {
        progress::status(line);
    }

    fn printable(&self, text: &str) -> String {
        show::printable(text)
    }

    fn printable_json(&self, json: &str) -> String {
        show::json(json)
    }
}
