//! The requests `{"action"}` to `POST /v1/admin/backup`, which transfer no backup:
//!
//! | action | effect | answer |
//! | --- | --- | --- |
//! | `drain` | pauses claims for a few seconds | `{"owners"}`: the claims whose lease still runs |
//! | `snapshot` | adds a snapshot to the continuous backup | `{"path", "cluster_time"}` |
//! | `take_over` | makes this cluster the active one of its lineage | `{"changed"}` |

use semel_core::{
    json::Json,
    refusal::{Code, Refusal},
};
use semel_raft::Consensus;
use semel_records::{data::Standing, rules::State};
use semel_runtime::blocking_pool;

/// Records in progress that one drain request examines. Any beyond these count as owned.
const EXAMINED_RECORDS_MAX: usize = 100_000;

pub(super) enum Action {
    Drain,
    Snapshot,
    TakeOver,
}

impl Action {
    /// None if the request names no action.
    pub(super) fn parse(body: &[u8]) -> Result<Option<Self>, Refusal> {
        let Some(json) = Json::parse(body).ok().filter(|json| json.member("action").is_some()) else { return Ok(None) };
        let actions = [("drain", Self::Drain), ("snapshot", Self::Snapshot), ("take_over", Self::TakeOver)];
        match actions.into_iter().find(|(name, _)| json == Json::object([("action", (*name).into())])) {
            Some((_, action)) => Ok(Some(action)),
            None => Err(Refusal::invalid("action must be drain, snapshot or take_over, with no other field")),
        }
    }
}

#[derive(Clone)]
pub(super) struct Actions {
    pub consensus: Consensus,
    #[cfg(feature = "archive")]
    pub control: Option<semel_archive::Control>,
}

impl Actions {
    pub(super) async fn run(&self, action: Action, actor: &str) -> Result<Json, Refusal> {
        match action {
            Action::Drain => self.consensus.pause_claims().await?,
            Action::Snapshot => self.consensus.read_barrier().await?,
            Action::TakeOver => {
                self.consensus.read_barrier().await?;
                tracing::warn!(actor, "an operator asked this cluster to take over");
            }
        }
        let this = self.clone();
        let done = blocking_pool::run(move || this.perform(action)).await;
        done.map_err(|_| Refusal::new(Code::Internal, "the request failed; see the node's log"))?
    }

    fn perform(&self, action: Action) -> Result<Json, Refusal> {
        if let Action::Drain = action {
            return Ok(Json::object([("owners", Json::u64_text(self.owners()))]));
        }
        #[cfg(feature = "archive")]
        if let Some(control) = &self.control {
            let answer = match action {
                Action::TakeOver => control.take_over().map(|changed| Json::object([("changed", Json::Bool(changed))])),
                _ => control.snapshot().map(|(path, time)| {
                    let time = semel_storage::backup::manifest::time_text(time);
                    Json::object([("path", Json::String(path)), ("cluster_time", Json::String(time))])
                }),
            };
            return answer.map_err(|error| Refusal::new(Code::WrongState, format!("{error:#}")));
        }
        Err(Refusal::new(Code::WrongState, "continuous backup is off on this node; set `backup.url`"))
    }

    fn owners(&self) -> u64 {
        let (records, now) = (self.consensus.records(), self.consensus.now());
        let (open, total) = {
            let state = records.read();
            if state.ended().is_some() {
                return 0;
            }
            (state.in_progress_until(now, EXAMINED_RECORDS_MAX), state.globals().total.in_progress)
        };
        let unowned = open.iter().filter(|record| {
            let state = records.read();
            let head = state.load(record);
            !matches!(Standing::of(head.as_deref(), now, state.globals()), Standing::InProgress { lapsed: false, .. })
        });
        total.saturating_sub(unowned.count() as u64)
    }
}
