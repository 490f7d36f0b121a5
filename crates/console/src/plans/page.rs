//! A plan's page, and the list of plans.

use std::{collections::HashSet, sync::Arc};

use maud::{Html, html};
use semel_api::{
    http::admin::Observed,
    service::Calls,
    settle::{Plan, Wording},
};
use semel_core::{
    id::RecordId,
    refusal::{Code, Refusal},
};

use super::{
    KEPT, Kept,
    progress::{Fate, Progress, Stage},
};
use crate::{
    Console,
    content::HIDDEN,
    form::{Form, address},
    html::{fact, hidden, principal, prose, sentence, table, timestamp},
    page::{Page, error},
    session::Session,
    units,
};

/// Records that a list shows on one page.
const SHOWN_MAX: usize = 200;

fn count(number: usize) -> String {
    units::count(number as u64)
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// The tenant's recent plans, which an operator can apply, resume or withdraw.
    pub(crate) fn plan_list(&self, session: &Session, form: &Form) -> Result<Html, Refusal> {
        let Some(tenant) = Self::tenant(session, form)? else { return Ok(html! {}) };
        let row = |kept: &Arc<Kept>| {
            let progress = kept.progress.lock().clone();
            [
                html! { a href=(kept.address()) { (kept.name()) } },
                html! { (timestamp(kept.made_at)) (prose(&session.people.name(&kept.by))) },
                html! { @for (name, text) in kept.inputs(session) { div.prose { span.hint { (name) ": " } (text) } } },
                prose(&kept.plan.headline()),
                html! {
                    div { strong { (self.stage_name(&progress)) } }
                    @if has_begun(&progress) { div { (applied(&progress)) } }
                    (withdraw(session, kept, &progress))
                },
            ]
        };
        let rows = Vec::from_iter(self.plans.of(&tenant, &session.caller).iter().rev().map(row));
        Ok(html! {
            @if !rows.is_empty() {
                h2 { "Recent plans" }
                div id="plans" { (table(["Plan", "Made", "Inputs", "Totals", "State"], rows)) }
            }
        })
    }

    fn stage_name(&self, progress: &Progress) -> &'static str {
        match progress.stage {
            Stage::Waiting if progress.fates.is_empty() => "Nothing to apply",
            Stage::Waiting if self.two_person => "Awaits a second person",
            Stage::Waiting => "Not applied yet",
            Stage::Running => "Running",
            Stage::Interrupted(_) => "Interrupted",
            Stage::Finished => "Finished",
            Stage::Withdrawn { .. } => "Withdrawn",
        }
    }

    pub(crate) fn show_plan(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        let kept = self.find_plan(session, form)?;
        let (plan, progress) = (&kept.plan, kept.progress.lock().clone());
        let shows_contents = kept.shows_contents(&session.caller);
        page.heading(match progress.stage {
            Stage::Waiting => "Dry run",
            Stage::Withdrawn { .. } => "Withdrawn plan",
            _ => "Settling from a file",
        });
        match progress.stage {
            Stage::Waiting => {}
            Stage::Running => {
                page.refresh(1);
                page.push(self.report(session, &kept, &progress));
            }
            _ => page.push(self.report(session, &kept, &progress)),
        }
        page.push(totals(plan, &progress));
        page.push(warnings(plan, shows_contents));
        if progress.is_open() {
            page.push(self.rivals(session, &kept));
        }
        page.push(self.buttons(session, form, &kept, &progress));
        page.push(html! {
            h2 { "Inputs" }
            dl id="inputs" {
                (fact(&kept.name(), html! { "Made " (timestamp(kept.made_at)) " by " (session.people.name(&kept.by)) }))
                @for (name, text) in kept.inputs(session) { (fact(name, text)) }
            }
        });
        page.push(rows(plan, shows_contents));
        page.push(details(&kept, &progress, shows_contents, form, form.number("skip")?.unwrap_or(0)));
        Ok(())
    }

    fn report(&self, session: &Session, kept: &Kept, progress: &Progress) -> Html {
        let [not_applied, not_known, refused] =
            [Fate::NotApplied, Fate::NotKnown, Fate::Refused].map(|fate| progress.count(fate));
        let (total, is_running) = (progress.fates.len(), matches!(progress.stage, Stage::Running));
        let refusals = progress.refusals.iter().map(|(at, refusal)| [subject_at(&kept.plan, *at), error(refusal)]);
        html! {
            div.card.refused[refused > 0 || matches!(progress.stage, Stage::Interrupted(_))] role="status" {
                strong { (self.stage_name(progress)) ". " }
                @if has_begun(progress) { (applied(progress)) } @else if !is_running { "No verdict was applied." }
                @if !is_running && has_begun(progress) {
                    @if not_known > 0 { " Not known yet, because the answer was lost: " (count(not_known)) "." }
                    @if not_applied > 0 { " Not applied: " (count(not_applied)) "." }
                }
                @if refused > 0 { " Refused, and not changed: " (count(refused)) "." }
                @match &progress.stage {
                    Stage::Running => {
                        " " a href=(kept.address()) { "Reload" }
                        p.hint {
                            "The plan is kept on this node. If the node stops, upload the file on another one. That is \
                             safe, because a dry run plans only the requests that are still held."
                        }
                    }
                    Stage::Interrupted(refusal) => {
                        @if matches!(refusal.code, Code::ResultUnknown | Code::Unavailable) {
                            div { "The cluster did not answer. It may be electing a leader, or too few of its nodes are up." }
                        } @else {
                            (error(refusal))
                        }
                        div { strong { "Resume is safe." } " It applies no verdict twice, and ends with the true count." }
                    }
                    Stage::Withdrawn { by, at } => {
                        div {
                            "Withdrawn " (timestamp(*at)) " by " (session.people.name(by)) ". It can't be applied any more."
                            @if not_known > 0 { " The queue shows which of its requests are still held." }
                        }
                    }
                    Stage::Waiting | Stage::Finished => {}
                }
                progress value=(total - not_applied - not_known) max=(total) aria-hidden="true" {}
            }
            @if refused > 0 { div id="refused" { (table(["Request", "Why it was refused"], refusals)) } }
        }
    }

    /// The other open plans that give a verdict on a request of this one.
    fn rivals(&self, session: &Session, kept: &Kept) -> Html {
        let own: HashSet<_> = kept.plan.entries.iter().map(|entry| &entry.id).collect();
        let others = self.plans.of(&kept.tenant, &session.caller);
        let place = |plan: &Kept| others.iter().position(|other| other.id == plan.id);
        html! {
            @for other in others.iter().filter(|other| other.id != kept.id && other.progress.lock().is_open()) {
                @let shared = other.plan.entries.iter().filter(|entry| own.contains(&entry.id)).count();
                @if shared > 0 {
                    p.notice.rival {
                        a href=(other.address()) { (other.name()) }
                        @if place(other) > place(kept) { " is newer" } @else { " is older" }
                        ", and has verdicts on " (count(shared)) " of the same requests. "
                        (session.people.name(&other.by)) " made it " (timestamp(other.made_at))
                        ". Compare their inputs, and withdraw the wrong one."
                    }
                }
            }
        }
    }

    fn buttons(&self, session: &Session, form: &Form, kept: &Kept, progress: &Progress) -> Html {
        let [completed, no_effect, _] = kept.plan.totals().map(count);
        let (is_author, is_waiting) = (session.caller.actor(None) == kept.by, matches!(progress.stage, Stage::Waiting));
        let until = self.node.time().plus_ms(KEPT.saturating_sub(kept.used.lock().elapsed()).as_secs() * 1000);
        let correction = [("tenant", kept.tenant.as_str()), ("upload", &kept.origin.upload), ("corrects", &kept.id)];
        html! {
            div.inline id="buttons" {
                @if progress.fates.is_empty() {
                    span.notice { "There is nothing to apply." }
                } @else if !progress.is_open() {
                } @else if self.two_person && is_author {
                    span.notice {
                        "A second person must " (if is_waiting { "apply" } else { "resume" })
                        " this plan. They find it under Settle, on this node."
                    }
                } @else {
                    form method="post" action="/console/plan" {
                        (hidden("csrf", &session.csrf))
                        (hidden("id", &kept.id))
                        button id="apply" {
                            @if is_waiting {
                                "Apply: complete " (completed) " and free " (no_effect)
                                @if !kept.plan.lost.is_empty() { ", and record " (count(kept.plan.lost.len())) " lost" }
                            } @else {
                                "Resume"
                            }
                        }
                    }
                }
                @if is_author && !matches!(progress.stage, Stage::Running) {
                    a.button.quiet id="correct" href=(form.link("/console/settle", &[], &correction)) { "Change the answers" }
                }
                (withdraw(session, kept, progress))
                a href=(form.link("/console/queue", &["tenant"], &[])) { "Back to the queue" }
                @if progress.is_open() { span.hint { "The plan is kept until " (timestamp(until)) "." } }
            }
        }
    }
}

fn has_begun(progress: &Progress) -> bool {
    matches!(progress.stage, Stage::Interrupted(_)) || progress.count(Fate::NotApplied) < progress.fates.len()
}

/// The number of applied verdicts, or the range in which it lies.
fn applied(progress: &Progress) -> String {
    let (least, total) = (progress.count(Fate::Applied), count(progress.fates.len()));
    match progress.count(Fate::NotKnown) {
        0 => format!("Applied {} of {total} verdicts.", count(least)),
        more => format!("Applied between {} and {} of {total} verdicts.", count(least), count(least + more)),
    }
}

fn withdraw(session: &Session, kept: &Kept, progress: &Progress) -> Html {
    html! {
        @if progress.is_open() {
            form.withdraw method="post" action="/console/withdraw" {
                (hidden("csrf", &session.csrf))
                (hidden("id", &kept.id))
                button.quiet aria-label={ "Withdraw " (kept.name()) } { "Withdraw" }
            }
        }
    }
}

fn totals(plan: &Plan, progress: &Progress) -> Html {
    let groups = plan.groups.iter().map(|(group, counts)| {
        let [completed, no_effect, held] = counts.map(|number| html! { (count(number)) });
        [prose(&group.to_string()), completed, no_effect, held]
    });
    html! {
        p id="headline" {
            strong { "Planned: " (plan.headline()) "." }
            @if matches!(progress.stage, Stage::Waiting) { " Nothing has changed yet." }
        }
        div id="totals" { (table(["Operation", "Completed", "No effect", "Stay held"], groups)) }
    }
}

/// What to read before applying the plan.
fn warnings(plan: &Plan, shows_contents: bool) -> Html {
    html! {
        @if plan.problem_count > 0 {
            div.card.refused role="alert" {
                strong { "No request is freed until these rows are corrected (" (count(plan.problem_count)) ")" }
                ul {
                    @for (line, problem) in &plan.problems {
                        li.prose { "Line " (line) ": " (sentence(if shows_contents { problem } else { HIDDEN })) }
                    }
                }
            }
        }
        @if let Some(warning) = &plan.warning { div.card.refused role="alert" { (warning) } }
        @for note in plan.general_notes() { p.prose { (sentence(&note)) } }
        @if shows_contents && let Some((advice, columns)) = plan.other_columns.split_first() {
            div.card id="other-columns" { (advice) ul { @for column in columns { li.prose { (sentence(column)) } } } }
        }
    }
}

fn rows(plan: &Plan, shows_contents: bool) -> Html {
    let kinds =
        plan.kinds.iter().map(|(rows, kind, meaning)| [prose(kind), html! { (count(rows)) }, prose(meaning.text())]);
    html! {
        h2 { "The file's rows" }
        p id="rows" { "Rows: " strong { (count(plan.rows)) } ", of which " strong { (count(plan.unmatched)) } " match no held request." }
        @if plan.kinds.iter().next().is_some() { div id="kinds" { (table(["Kind of row", "Rows", "Meaning"], kinds)) } }
        @if shows_contents { @for suspicion in &plan.suspicions { p.prose { (sentence(suspicion)) } } }
    }
}

fn subject(plan: &Plan, id: &RecordId) -> Html {
    html! { div.prose { a href=(address("/console/record", id)) { (sentence(&plan.subject(id).title)) } (principal(id)) } }
}

/// What the verdict at this place is about.
fn subject_at(plan: &Plan, at: usize) -> Html {
    match plan.entries.get(at) {
        Some(entry) => subject(plan, &entry.id),
        None => {
            let lost = &plan.lost[at - plan.entries.len()];
            html! {
                div.prose { (lost.operation) " " (lost.key) }
                @if !lost.principal.is_empty() { div.hint.prose { "Principal: " (lost.principal) } }
            }
        }
    }
}

/// Every record of the plan, with what happens to it. Each list is shown from its row `skip` on.
fn details(kept: &Kept, progress: &Progress, shows_contents: bool, form: &Form, skip: usize) -> Html {
    let plan = &kept.plan;
    let (completed, freed): (Vec<_>, Vec<_>) =
        (0..plan.entries.len()).partition(|at| plan.entries[*at].outcome.is_some());
    let lost = Vec::from_iter(plan.entries.len()..plan.verdicts());
    let end = skip.saturating_add(SHOWN_MAX);
    let longest = plan.left.values().map(Vec::len).chain([completed.len(), freed.len(), lost.len()]).max();
    let heading = |text: &str, all: usize| {
        html! { h2 { (text) @if all > SHOWN_MAX { " (" (count(skip + 1)) " to " (count(end.min(all))) " of " (count(all)) ")" } } }
    };
    let shown = |places: &[usize]| Vec::from_iter(places.iter().copied().take(end).skip(skip));
    let version = |id: &RecordId| html! { (plan.subject(id).version) };
    let fate = |at: usize| {
        prose(match progress.fates[at] {
            Fate::NotApplied => "not applied",
            Fate::NotKnown => "not known yet",
            Fate::Applied => "applied",
            Fate::Refused => "refused",
        })
    };
    let completion = |at: usize| {
        let (entry, is_item) = (&plan.entries[at], plan.subject(&plan.entries[at].id).is_item);
        let location = entry.outcome.as_ref().and_then(|outcome| outcome.headers.get("location"));
        let result = match entry.replay().filter(|_| shows_contents) {
            _ if is_item => html! {},
            Some((status, body)) => html! {
                div.prose { "Status " (status) ": " code { (body) } }
                @if let Some(location) = location { div.prose { "Location: " (location) } }
            },
            None => html! { span.hint { (HIDDEN) } },
        };
        [subject_at(plan, at), version(&entry.id), result, fate(at)]
    };
    let freeing = |at: usize| [subject_at(plan, at), version(&plan.entries[at].id), fate(at)];
    html! {
        @if plan.left.values().any(|records| records.len() > skip) { h2 { "Stay held" } }
        @for (why, records) in plan.left.iter().filter(|(_, records)| records.len() > skip) {
            details.card.left {
                summary { strong { (count(records.len())) } ": " (sentence(why.text(Wording::Form))) }
                (table(["Request", "Version seen"], records.iter().take(end).skip(skip).map(|id| [subject(plan, id), version(id)])))
            }
        }
        @if freed.len() > skip {
            (heading("No effect: these will run again", freed.len()))
            div id="freed" { (table(["Request", "Version seen", "Verdict"], shown(&freed).into_iter().map(freeing))) }
        }
        @if completed.len() > skip {
            (heading("Completed", completed.len()))
            div id="completed" { (table(["Request", "Version seen", "Result", "Verdict"], shown(&completed).into_iter().map(completion))) }
        }
        @if lost.len() > skip {
            (heading("Lost requests", lost.len()))
            (table(["Request", "Verdict"], shown(&lost).into_iter().map(|at| [subject_at(plan, at), fate(at)])))
        }
        @if longest > Some(end) {
            p { a rel="next" href=(form.link("/console/plan", &["tenant", "id"], &[("skip", &end.to_string())])) { "Next page" } }
        }
    }
}
