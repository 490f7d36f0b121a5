//! The messages of `Describe`.

use semel_core::refusal::Refusal;
use semel_proto::v1;

use super::{answer::time, request::record};
use crate::service::describe::{
    DESCRIBED_MAX, DescribeAnswer, DescribeRequest, Detail,
    advice::{Advice, Command},
    entry::Entry,
    timeline::Event,
    view::View,
};

impl TryFrom<v1::DescribeRequest> for DescribeRequest {
    type Error = Refusal;

    fn try_from(m: v1::DescribeRequest) -> Result<Self, Refusal> {
        let (detail, max) = if m.detailed() { (Detail::Timeline, 1) } else { (Detail::Brief, DESCRIBED_MAX) };
        if !(1..=max).contains(&m.records.len()) {
            return Err(Refusal::invalid(format!("name 1 to {DESCRIBED_MAX} records, and only one with detailed")));
        }
        Ok(Self { records: m.records.into_iter().map(|one| record(Some(one))).collect::<Result<_, _>>()?, detail })
    }
}

impl From<DescribeAnswer> for v1::DescribeAnswer {
    fn from(DescribeAnswer { views, detail }: DescribeAnswer) -> Self {
        Self { views: views.into_iter().map(|one| view(one, detail)).collect() }
    }
}

fn view(view: View, detail: Detail) -> v1::View {
    let (subject, next) = (view.subject(), view.next());
    let mut record = subject.record.clone();
    record.recovery.steps.clear();
    let is_detailed = detail > Detail::Brief;
    v1::View {
        record: Some(record.into()),
        title: view.title(),
        status: subject.status.as_str().to_owned(),
        state_name: subject.state_name().to_owned(),
        full_name: subject.full_name.clone(),
        ending: subject.ending.map(|ending| ending.as_str().to_owned()),
        group: subject.status.group().as_str().to_owned(),
        summary: view.summary(),
        next: next.map(|(words, at)| at.iter().fold(words, |words, at| format!("{words} {}", at.text()))),
        reason: view.focus().shown_reason().map(str::to_owned),
        note: view.note(),
        steps: view.steps_line(),
        entries: view.entries[1..].iter().filter(|_| is_detailed).map(entry).collect(),
        events: if is_detailed {
            view.timeline().into_iter().map(|one| event(one, &view)).collect()
        } else {
            Vec::new()
        },
        outer_title: view.outer.as_ref().map(|outer| outer.title.clone()),
        outer: view.outer.map(|outer| outer.id.into()),
        advice: view.advice.into_iter().map(advice).collect(),
    }
}

fn entry(entry: &Entry) -> v1::ViewEntry {
    v1::ViewEntry {
        record: Some(entry.record.id.clone().into()),
        kind: entry.kind.as_str().to_owned(),
        depth: u32::try_from(entry.depth).unwrap_or(u32::MAX),
        name: entry.name.clone(),
        status: entry.status.as_str().to_owned(),
        state_name: entry.state_name().to_owned(),
        full_name: entry.full_name.clone(),
        title: entry.title.clone(),
        ending: entry.ending.map(|ending| ending.as_str().to_owned()),
        optional: entry.is_optional,
        note: entry.note(),
        downstream_key: entry.record.downstream_key.clone(),
    }
}

fn event(Event { at, name, what, actor, detail }: Event, view: &View) -> v1::ViewEvent {
    let actor_name = actor.as_ref().and_then(|actor| view.actor_names.get(actor)).cloned();
    v1::ViewEvent { at: Some(time(at)), name, what: what.to_owned(), actor, actor_name, detail }
}

fn advice(Advice { subject, text, commands, hint, is_warning: _ }: Advice) -> v1::Advice {
    let command = |Command { meaning, text, record }| v1::AdvisedCommand {
        meaning: meaning.to_owned(),
        text,
        record: record.map(Into::into),
    };
    v1::Advice { subject, text, commands: commands.into_iter().map(command).collect(), hint: hint.map(str::to_owned) }
}
