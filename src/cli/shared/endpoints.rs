//! Chooses among the admin endpoints of a command. The first may be the very node that is down, cut off or empty.

use std::time::Duration;

use semel_core::json::Json;

use super::{
    args::Connection,
    call::{Answer, Node},
    failure::Failure,
    show::member,
};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// How much use a node is for a command about the whole cluster.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Empty,
    Failing,
    Serving,
}

impl Fitness {
    fn of(status: &Json) -> Self {
        match ["cluster_id", "leader_id", "problem"].map(|field| !member(status, field).is_empty()) {
            [false, ..] => Self::Empty,
            [true, true, false] => Self::Serving,
            _ => Self::Failing,
        }
    }
}

pub(crate) fn status(connection: &Connection) -> Result<Answer, Failure> {
    Node::of(connection)?.within(STATUS_TIMEOUT).get("/v1/status")
}

/// Narrows the connection to the first endpoint that responds.
pub(crate) fn first(connection: &Connection) -> Connection {
    let mut each = connection.urls().map(|endpoint| Connection { endpoint, ..connection.clone() });
    let found = if connection.urls().count() > 1 { each.find(|one| status(one).is_ok()) } else { None };
    found.unwrap_or_else(|| connection.clone())
}

/// Narrows the connection to the fittest endpoint.
pub(crate) fn best(connection: &Connection) -> Connection {
    narrow(connection, 1)
}

/// Narrows the connection to all endpoints that are as fit as the best.
pub(crate) fn all_best(connection: &Connection) -> Connection {
    narrow(connection, usize::MAX)
}

fn narrow(connection: &Connection, wanted: usize) -> Connection {
    let found = if connection.urls().count() > 1 { fittest(connection, wanted).ok() } else { None };
    let Some(found) = found else { return connection.clone() };
    let urls: Vec<_> = found.into_iter().take(wanted).map(|(url, _)| url).collect();
    Connection { endpoint: urls.join(","), ..connection.clone() }
}

/// The fittest endpoints in the order given, with their statuses; at least one. It asks until `wanted` of them serve.
/// Only the first cluster that it meets counts, so a command never moves to another one that is healthier.
pub(crate) fn fittest(connection: &Connection, wanted: usize) -> Result<Vec<(String, Answer)>, Failure> {
    let (mut found, mut best, mut cluster) = (Vec::new(), Fitness::Empty, String::new());
    let mut last = Failure::Usage("the admin endpoint is empty; give a URL".to_owned());
    let count = connection.urls().count();
    for (number, endpoint) in (1..).zip(connection.urls()) {
        let is_last_resort = number == count && found.is_empty();
        let timeout = if is_last_resort { connection.timeout } else { 0 };
        let answer = match status(&Connection { endpoint: endpoint.clone(), timeout, ..connection.clone() }) {
            Ok(answer) => answer,
            Err(failure @ Failure::Usage(_)) => return Err(failure),
            Err(failure) => {
                last = failure;
                continue;
            }
        };
        let (fitness, id) = (Fitness::of(&answer.json), member(&answer.json, "cluster_id"));
        if fitness < best || (!cluster.is_empty() && id != cluster) {
            continue;
        }
        if fitness > best {
            found.clear();
        }
        (best, cluster) = (fitness, id);
        found.push((endpoint, answer));
        if best == Fitness::Serving && found.len() == wanted {
            break;
        }
    }
    if found.is_empty() { Err(last) } else { Ok(found) }
}
