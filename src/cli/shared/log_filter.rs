//! Log filters. A module is named by its public path (`semel::wal`), whichever crate logs for it.

use tracing_subscriber::{EnvFilter, filter::ParseError};

const PROXY_ENGINE: &str = "caller claimant ownership upstream work";
const PROXY_SERVER: &str = "authorize connect forward proxy resolvers serving shared";

/// A public path, the module path that its events carry, and the children to which that applies.
const MODULES: &[(&str, &str, &str)] = &[
    ("semel", "semel_api", "auth console http rpc service"),
    ("semel", "semel_runtime", "fatal metrics net tls traces"),
    ("semel", "semel_storage", "backup disk seal store wal"),
    ("semel::cli", "semel::cli::operate", "node"),
    ("semel::cli", "semel::cli::protect", "proxy"),
    ("semel::cli", "semel::cli::settle", "reconcile"),
    ("semel::cli", "semel::cli::shared", "client logging systemd traces"),
    ("semel::door", "semel_proxy::engine", PROXY_ENGINE),
    ("semel::door", "semel_proxy::server", PROXY_SERVER),
    ("semel::proxy", "semel_proxy::engine", PROXY_ENGINE),
    ("semel::proxy", "semel_proxy::server", PROXY_SERVER),
    ("semel::raft", "semel_raft::storage", "log_store replay restore state_machine"),
    ("semel::raft", "semel_raft::transport", "confirmed network peer"),
    ("semel::raft", "semel_raft::pipeline", "barrier cluster_time forward leadership propose"),
    ("semel::raft", "semel_raft::running", "compaction membership scrub start"),
    ("semel::raft", "semel_raft::cluster", "membership promise damage restore"),
];

/// A public path, and the module path of events that belong to it.
const RENAMED: &[(&str, &str)] = &[
    ("semel::archive", "semel_archive"),
    ("semel::cli::reconcile::automatic", "semel::cli::settle::reconcile"),
    ("semel::config", "semel_node::config"),
    ("semel::node", "semel_node"),
    ("semel::node::sealing", "semel_node::encryption"),
    ("semel::client", "semel_client"),
    ("semel::door", "semel_proxy"),
    ("semel::proxy", "semel_proxy"),
    ("semel::raft", "semel_raft"),
    ("semel::raft::peer", "semel_raft::server"),
    ("semel::kept", "semel_runtime::memory_budget"),
    ("semel::work", "semel_runtime::blocking_pool"),
    ("semel::raft::vouch", "semel_raft::cluster::rejoin"),
    ("semel::raft::hello", "semel_raft::cluster::status_poll"),
    ("semel::raft::roster", "semel_raft::transport::peer_tracker"),
    ("semel::raft::room", "semel_raft::pipeline::disk_guard"),
    ("semel::raft::forming", "semel_raft::cluster::bootstrap"),
    ("semel::raft::moving", "semel_raft::cluster::address_updates"),
    ("semel::raft::keeping", "semel_raft::cluster::key_status"),
    ("semel::raft::erasing", "semel_raft::cluster::key_erasure"),
    ("semel::http", "semel_runtime::listener"),
    ("semel::http::serve", "semel_runtime::listener"),
];

/// Parses comma-separated `tracing` directives.
pub(crate) fn parse(text: &str) -> Result<EnvFilter, ParseError> {
    let mut all = vec![text.to_owned()];
    for directive in text.split(',').map(str::trim) {
        all.extend(
            RENAMED.iter().filter_map(|(public, real)| Some(format!("{real}{}", directive.strip_prefix(public)?))),
        );
        for (public, real, children) in MODULES {
            if let Some(rest) = directive.strip_prefix(public).and_then(|rest| rest.strip_prefix("::"))
                && children.split(' ').any(|child| rest.starts_with(child))
            {
                all.push(format!("{real}::{rest}"));
            }
        }
    }
    EnvFilter::try_new(all.join(","))
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt;

    /// Whether the WAL, the rejoin check and the proxy log at the level `info`.
    fn logs(filter: &str) -> [bool; 3] {
        let subscriber = tracing_subscriber::registry().with(super::parse(filter).unwrap());
        tracing::subscriber::with_default(subscriber, || {
            [
                enabled!(target: "semel_storage::wal::writer", Level::INFO),
                enabled!(target: "semel_raft::cluster::rejoin", Level::INFO),
                enabled!(target: "semel_proxy::engine::work", Level::INFO),
            ]
        })
    }

    #[test]
    fn public_paths_select_the_events_of_the_crates_behind_them() {
        assert_eq!(logs(&semel_node::config::serve_log()), [true; 3]);
        assert_eq!(logs("warn,semel::wal=info"), [true, false, false]);
        assert_eq!(logs("warn,semel::raft::vouch=info"), [false, true, false]);
        assert_eq!(logs("warn,semel::door::work=info"), [false, false, true]);
        assert_eq!(logs("semel=info,semel::raft=warn,semel::door=off"), [true, false, false]);
    }
}
