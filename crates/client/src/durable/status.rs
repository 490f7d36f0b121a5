//! Asks what a call is doing, and wakes calls that wait.

use std::{fmt, sync::Arc, time::SystemTime};

use semel_proto::v1;
use serde_json::Value;

use crate::{
    Client, Error, KeyStatus,
    attempt::OutcomeLabels,
    transport::{leader::Node, retry::Kind, status},
    values::results::call_error::Wait,
};

/// What an open call is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Activity {
    /// No attempt is running, and a worker will take it.
    Queued,
    /// An attempt is running.
    Running,
    /// A step waits for its outcome.
    Waiting,
    /// It needs a person.
    Held,
}

/// The answer of [`Durable::status`](crate::Durable::status).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CallStatus {
    /// What has become of the key.
    pub state: KeyStatus,
    /// Set while the call is open.
    pub activity: Option<Activity>,
    /// Why it needs a person, as in [`Pending::held`](crate::Pending::held).
    pub held: Option<String>,
    /// When a waiting step looks again without a wake.
    pub waits_until: Option<SystemTime>,
    /// The data of that step's [`Later`](crate::Later), if the token has `read_outcomes`.
    pub data: Option<Value>,
    /// The name and the state of each step that has begun.
    pub steps: Vec<(String, semel_proto::v1::State)>,
}

impl CallStatus {
    pub(super) fn of_message(mut answer: v1::StatusAnswer) -> Self {
        let known = [
            ("queued", Activity::Queued),
            ("running", Activity::Running),
            ("waiting", Activity::Waiting),
            ("held", Activity::Held),
        ];
        let activity = known.into_iter().find(|(word, _)| *word == answer.activity()).map(|(_, activity)| activity);
        let record = answer.record.get_or_insert_default();
        let name = |step: &v1::Step| step.record.as_ref().map(|id| id.operation.clone()).unwrap_or_default();
        let steps = record.steps.iter().map(|step| (name(step), step.state())).collect();
        let Wait { until: waits_until, data } = record.waiting.take().unwrap_or_default().into();
        Self { held: record.held.take(), activity, waits_until, data, steps, state: status::of_message(answer) }
    }
}

impl Client {
    /// Ends the wait of the calls that have this [label](crate::Steps::label), and returns their number.
    ///
    /// A wake carries no message, because the step reads the truth from its provider. So a lost, repeated or forged
    /// webhook can only cost time.
    ///
    /// # Errors
    /// If the store can't be asked.
    pub async fn wake(&self, label: impl Into<String>, value: impl fmt::Display) -> Result<u32, Error> {
        let labels = OutcomeLabels::default();
        labels.add(label.into(), value.to_string());
        let mut request = v1::WakeRequest { labels: labels.all(), ..Default::default() };
        self.link.options.name_tenant(&mut request.tenant);
        // No call has an empty label.
        if request.labels.is_empty() { Ok(0) } else { self.send_wake(request).await }
    }

    pub(super) async fn send_wake(&self, request: v1::WakeRequest) -> Result<u32, Error> {
        let wake = |node: Arc<Node>, request| async move { node.calls().wake(request).await };
        Ok(self.link.call("wake", Kind::Ordinary, request, wake).await?.woken)
    }
}
