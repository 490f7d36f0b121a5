//! Tells what has happened to a record since the version that a person saw.

use semel_core::{
    id::Position,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{Head, VerdictWord},
    rules::{State, key::timeline::HistoryEvent, restore::losses::loss},
};

use crate::service::{
    read,
    replica::{Replica, Target, log::Log},
};

const UNKNOWN_VERSION: &str = "its history doesn't have the version that you gave";

/// What has happened since one version. Each answer is a clause for [`look_again`].
pub(super) struct News<'a, L> {
    replica: &'a Replica<L>,
    target: &'a Target,
    seen: Position,
    before: Vec<HistoryEvent>,
    after: Vec<HistoryEvent>,
}

impl<'a, L: Log> News<'a, L> {
    pub(super) fn since(replica: &'a Replica<L>, target: &'a Target, seen: Position) -> Self {
        let (before, after) = read::events(replica, target).0.into_iter().partition(|event| event.index <= seen);
        Self { replica, target, seen, before, after }
    }

    /// The latest decision, or the record's end. These make every other decision stale.
    pub(super) fn decision(&self, head: &Head) -> Option<&'static str> {
        if self.before.is_empty() || self.seen > head.version {
            return Some(UNKNOWN_VERSION);
        }
        let latest = |kind| self.after.iter().rfind(|event| event.kind == kind);
        let Some(event) = latest("resolved") else { return latest("completed").map(|_| "it has finished") };
        let has_run_again = latest("claimed").is_some_and(|claim| claim.index > event.index);
        Some(match event.verdict {
            Some(VerdictWord::NoEffect) if has_run_again => "somebody has settled it, and it has run again since",
            Some(VerdictWord::Unknown) => "somebody has checked it without an answer",
            Some(VerdictWord::Corrected) => "somebody has corrected its value",
            Some(VerdictWord::Completed | VerdictWord::NoEffect) => "somebody has settled it",
            None if head.terms.function.as_ref().is_some_and(|call| call.is_stopped) => "somebody has stopped it",
            None => "somebody has continued it",
        })
    }

    /// Anything but attempts that got no further and failed as before, which workers keep making at some held calls.
    pub(super) fn development(&self, head: &Head) -> Option<&'static str> {
        let (is_restored, has_changed_step) = {
            let state = &*self.replica.records.read();
            let mut steps = head.terms.all_steps().map(|step| step.within(&self.target.record.tenant));
            let has_changed = steps.any(|step| state.load(&step).is_some_and(|step| step.version > self.seen));
            (self.seen < loss(state).floor, has_changed)
        };
        match head.terms.function.as_ref() {
            _ if self.after.iter().any(|event| event.kind == "investigated") => Some("somebody has reserved it"),
            _ if has_changed_step => Some("one of its steps has changed"),
            None => Some("another attempt has run, or the last one has reported"),
            Some(call) if call.progress.is_contradicted => Some("a step has contradicted its check"),
            Some(_) if is_restored => Some("it has changed after a restore"),
            Some(call) if !call.is_stopped && self.fails_anew() => Some("an attempt has failed in a new way"),
            Some(_) => None,
        }
    }

    fn fails_anew(&self) -> bool {
        let is_failure = |event: &&HistoryEvent| event.kind == "suspended";
        let reason = |event: &HistoryEvent| read::shown(self.target, event).ok()?.detail;
        let known = self.before.iter().rfind(is_failure).and_then(reason);
        self.after.iter().filter(is_failure).any(|event| reason(event) != known)
    }
}

/// Refuses a decision that rests on an old version.
pub(super) fn look_again(news: &str, head: &Head) -> Refusal {
    let version = head.version;
    let detail = format!(
        "it has changed since you looked: {news}. Nothing was recorded, so look at it again before you decide. It is now \
         at version {version}"
    );
    Refusal::new(Code::VersionChanged, detail)
}

/// Adds what has changed to the state machine's refusal of a stale decision.
pub(super) fn explain(
    replica: &Replica<impl Log>,
    target: &Target,
    seen: Option<Position>,
    refusal: Refusal,
) -> Refusal {
    let is_about_state = matches!(refusal.code, Code::VersionChanged | Code::WrongState);
    let head = replica.records.read().load(&target.record).filter(|_| is_about_state);
    let Some((head, seen)) = head.zip(seen) else { return refusal };
    let news = News::since(replica, target, seen);
    let detail = match news.decision(&head) {
        what if refusal.code == Code::VersionChanged => {
            look_again(what.or_else(|| news.development(&head)).unwrap_or("another attempt has run"), &head).detail
        }
        Some(what) if what != UNKNOWN_VERSION => {
            format!("{}. Since you looked, {what}, so look at it again", refusal.detail).into()
        }
        _ => return refusal,
    };
    Refusal { detail, ..refusal }
}
