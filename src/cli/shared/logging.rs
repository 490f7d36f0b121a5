//! Log output of the long-running commands.

use std::{io::IsTerminal, path::Path};

use clap::{Args, ValueEnum};
use semel_node::config::{Source, serve_log};
use tracing_subscriber::{EnvFilter, Layer, Registry, layer::SubscriberExt, reload, util::SubscriberInitExt};

/// Overrides every other log filter.
const LOG_VARIABLE: &str = "SEMEL_LOG";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct LogFlags {
    /// Format of the log on standard error. Default: text.
    #[arg(long, env = "SEMEL_LOG_FORMAT", value_name = "FORMAT", ignore_case = true)]
    pub(crate) log_format: Option<Format>,
}

impl LogFlags {
    pub(crate) fn format(&self) -> Format {
        self.log_format.unwrap_or_default()
    }
}

/// The filter that is in force, where this process decides on it.
pub(crate) struct Filter {
    handle: Option<reload::Handle<EnvFilter, Registry>>,
}

impl Filter {
    /// Takes the filter of this file from now on, where the environment names none. What is none leaves the one before.
    pub(crate) fn read_again(&self, file: Option<&Path>) {
        let (Some(handle), Some(file), Err(_)) = (&self.handle, file, EnvFilter::try_from_env(LOG_VARIABLE)) else {
            return;
        };
        let named = match Source::read(file) {
            Ok(source) => source.settings().log.clone().unwrap_or_else(serve_log),
            Err(error) => return tracing::error!(%error, "could not reload the log filter; keeping the current one"),
        };
        let in_force = handle.with_current(ToString::to_string).unwrap_or_default();
        match EnvFilter::try_new(&named) {
            Ok(filter) if filter.to_string() == in_force => {}
            // Where it can't be put in force, the subscriber is gone: the process ends.
            Ok(filter) => {
                if handle.reload(filter).is_ok() {
                    tracing::info!("the log filter is now {named}");
                }
            }
            Err(error) => tracing::error!(%error, named, "could not reload the log filter; keeping the current one"),
        }
    }
}

/// Logs go to stderr; SEMEL_LOG says which.
pub(crate) fn init(default: &str, format: Format) -> Filter {
    let filter = EnvFilter::try_from_env(LOG_VARIABLE).or_else(|_| EnvFilter::try_new(default));
    let (filter, handle) = reload::Layer::new(filter.unwrap_or_else(|_| EnvFilter::new(serve_log())));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let lines = match format {
        Format::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
        // Fields stay nested: some are called `level` or `target` themselves.
        Format::Json => lines.json().with_span_list(false).boxed(),
    };
    // Somebody who embeds this may have a subscriber; theirs stays.
    let registry = tracing_subscriber::registry();
    // What is written doesn't say what is traced.
    #[cfg(feature = "otel")]
    let is_ours = registry.with(lines.with_filter(filter)).with(super::traces::layer()).try_init().is_ok();
    #[cfg(not(feature = "otel"))]
    let is_ours = registry.with(filter).with(lines).try_init().is_ok();
    Filter { handle: is_ours.then_some(handle) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever starts from it gets no errors that mean nothing.
    #[test]
    fn the_printed_example_of_a_log_filter_is_the_default() {
        assert!(Source::default().settings().print().contains(&format!("log = \"{}\"", serve_log())));
    }
}
