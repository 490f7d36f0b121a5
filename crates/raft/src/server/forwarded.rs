//! The leader's side of request forwarding: executes the requests that followers send.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use semel_core::{limits, refusal::Refusal};
use semel_records::codec::{
    self, Logged,
    wire::{self, Answers},
};
use tokio::time::Instant;

use crate::{
    base::codec::message::{LeaderRequest, LeaderResponse, Reached},
    pipeline::{
        forward::left,
        leadership::Lead,
        propose::{unavailable, unknown},
    },
    running::Running,
};

/// The maximum size of the results in one response. The rest of the message is left for the errors that replace
/// oversized results.
const ANSWERS_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX - 256 * limits::ENTRY_COMMANDS_MAX;

/// Proposes a follower's commands if this node is the leader (F2), and encodes their results.
pub(crate) async fn propose_for(running: &Running, at_most: Duration, commands: Vec<Bytes>) -> Bytes {
    let told = match leads(running).await {
        Err(told) => told,
        Ok(()) => match propose_each(running, at_most, commands).await {
            Ok(answers) => LeaderResponse::Done((running.applied().unwrap_or(0), bounded(answers, ANSWERS_BYTES_MAX))),
            Err(refusal) => LeaderResponse::Refused(refusal),
        },
    };
    LeaderResponse::<(u64, Answers)>::encode(&told)
}

/// A message can hold commands of several tenants, so an unsupported command fails alone.
async fn propose_each(running: &Running, at_most: Duration, commands: Vec<Bytes>) -> Result<Answers, Refusal> {
    let mut supported = Vec::with_capacity(commands.len());
    let check = |bytes| {
        let command = decode_command(&bytes)?;
        running.proposals.check_feature_level(std::slice::from_ref(&command)).map(|()| supported.push((command, bytes)))
    };
    let checks: Vec<_> = commands.into_iter().map(check).collect();
    if supported.iter().any(|(command, _)| command.concerns_effect()) {
        running.forward.peers.gate.wait_for_check().await;
    }
    let mut tickets = running.proposals.queue.push_forwarded(supported)?.into_iter();
    let until = Instant::now() + at_most.min(running.proposals.timeout);
    let mut answers = Vec::with_capacity(checks.len());
    for check in checks {
        answers.push(match check {
            Ok(()) => tickets.next().expect("each supported command has a ticket").answer(left(until)).await,
            Err(refusal) => Err(refusal),
        });
    }
    Ok(answers)
}

async fn leads<T>(running: &Running) -> Result<(), LeaderResponse<T>> {
    if running.tasks.is_stopping() {
        return Err(LeaderResponse::Refused(unavailable("the leader is stopping")));
    }
    match running.forward.lead(Duration::ZERO).await {
        Ok(Lead::Here) => Ok(()),
        Ok(Lead::There(node)) => Err(LeaderResponse::NotLeader(Some(node))),
        Err(_) if running.leadership.role().leading.is_none() => Err(LeaderResponse::NotLeader(None)),
        Err(refusal) => Err(LeaderResponse::Refused(refusal)),
    }
}

fn decode_command(bytes: &Bytes) -> Result<Arc<Logged>, Refusal> {
    let unreadable =
        |_| unavailable("the leader runs an older release that does not support this command; finish the upgrade");
    codec::decode(&[&[codec::FORMAT_VERSION], &bytes[..]].concat()).map(Arc::new).map_err(unreadable)
}

/// Replaces the largest results by `result_unknown` until the rest fit, so that other tenants keep their small ones.
fn bounded(mut answers: Answers, bytes_max: usize) -> Answers {
    if wire::encode_answers(&answers).len() <= bytes_max {
        return answers;
    }
    let mut by_size: Vec<_> =
        answers.iter_mut().map(|answer| (wire::encode_answers(&vec![answer.clone()]).len(), answer)).collect();
    by_size.sort_by_key(|(bytes, _)| *bytes);
    let mut total = 0;
    for (bytes, answer) in by_size {
        total += bytes;
        if total > bytes_max {
            *answer =
                Err(unknown("the responses exceed the size limit for messages between nodes; send smaller batches"));
        }
    }
    answers
}

/// Executes a follower's request if this node is the leader (F2).
pub(crate) async fn answer(running: &Running, at_most: Duration, asked: LeaderRequest) -> LeaderResponse<Reached> {
    if let Err(told) = leads(running).await {
        return told;
    }
    let applied = |()| (running.applied().unwrap_or(0), running.applied_time());
    let reached = match asked {
        LeaderRequest::Barrier => running.barrier.pass().await.map(|index| (index, running.leadership.now())),
        LeaderRequest::Tick { to } => {
            let ticked = match running.applied_time() < to {
                true => running.proposals.queue.tick(at_most.min(running.proposals.timeout)).await,
                false => Ok(()),
            };
            ticked.map(applied)
        }
        LeaderRequest::PauseClaims => running.proposals.pause_claims().await.map(applied),
        LeaderRequest::ConfirmTime { time, actor } => running.proposals.confirm_time(time, &actor).await.map(applied),
        LeaderRequest::Change { change, actor } => {
            running.changes.change_here(change, &actor, at_most).await.map(applied)
        }
    };
    reached.map_or_else(LeaderResponse::Refused, LeaderResponse::Done)
}

#[cfg(test)]
mod tests {
    use semel_core::refusal::Code;

    use super::*;

    #[test]
    fn an_oversized_response_keeps_its_small_results() {
        let answers = [700, 600, 10].map(|bytes| Err(Refusal::invalid("x".repeat(bytes))));
        let answers = bounded(answers.into(), 1000).into_iter();
        let lost: Vec<_> = answers.map(|answer| answer.unwrap_err().code == Code::ResultUnknown).collect();
        assert_eq!(lost, [true, false, false]);
    }
}
