//! Decides each selected record's verdict, or why it stays held.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use semel_core::{
    id::{Operation, Position, RecordId, Time},
    json::Json,
};

use super::{
    Counts, Error, Group, Held, Left, Lost, Mistakes, Outcome, Quarantine, Question, Source, Status, Unknown, Wording,
    fail,
    held::passive,
    lost::Search,
    matching::{self, Finding, Matches},
    mentions,
    source::{Claim, Field},
    table::Row,
};
use crate::service::{held::triage::Action, reconcile::outcome::Reader};

/// Pages of completed records that are searched for a row of the file, for one operation and in all.
const PROOF_PAGES_MAX: [usize; 2] = [50, 200];
/// The bodies of all outcomes of a plan, bytes.
const OUTCOMES_BYTES_MAX: usize = 64 << 20;
/// The most reversed or mentioned requests that a dry run explains.
const SUSPICIONS_SHOWN_MAX: usize = 100;
/// How much of a body a dry run shows.
const BODY_SHOWN_BYTES_MAX: usize = 300;

/// One verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The record.
    pub id: RecordId,
    /// Its version in the dry run (S6).
    pub version: Position,
    /// The outcome if it completed. None is `no_effect`.
    pub outcome: Option<Outcome>,
    /// The justification.
    pub evidence: String,
}

impl Entry {
    /// The status and the start of the body that a completed record will replay.
    pub fn replay(&self) -> Option<(i32, String)> {
        let outcome = self.outcome.as_ref()?;
        let body = String::from_utf8_lossy(&outcome.body);
        let (start, rest) = body.split_at(body.floor_char_boundary(BODY_SHOWN_BYTES_MAX));
        let more = if rest.is_empty() { "" } else { "…" };
        Some((
            outcome.status,
            if body.is_empty() { "an empty body".to_owned() } else { start.trim_end().to_owned() + more },
        ))
    }
}

/// A selected record as the dry run saw it.
#[derive(Clone, Debug)]
pub struct Subject {
    /// What people know it by, such as its step and its order number. Names are in backticks.
    pub title: String,
    /// Its version.
    pub version: Position,
    /// Whether it is an item of `steps.each`, of which a call may have thousands.
    pub is_item: bool,
    /// Whether an SDK reads its result as a value, so that the status means nothing.
    pub returns_value: bool,
}

/// The result of a dry run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The verdicts.
    pub entries: Vec<Entry>,
    /// The selected records that stay held.
    pub left: BTreeMap<Left, Vec<RecordId>>,
    /// For each group: how many complete, had no effect, and stay held.
    pub groups: BTreeMap<Group, [usize; 3]>,
    /// The first unusable rows, by line.
    pub problems: Vec<(usize, String)>,
    /// How many problems there are in all.
    pub problem_count: usize,
    /// The rows of the file.
    pub rows: usize,
    /// What its rows mean.
    pub kinds: Counts,
    /// Why the first records are [`Left::Reversed`] or [`Left::Mentioned`].
    pub suspicions: Vec<String>,
    /// The values that `--ran` says nothing about, in the rows that complete a request.
    pub other_columns: Vec<String>,
    subjects: HashMap<RecordId, Subject>,
    wording: Wording,
    /// The rows that name no held record.
    pub unmatched: usize,
    /// From when on a file would be late enough for every record that is [`Left::TooEarly`].
    pub conclusive_at: Option<Time>,
    /// The latest start of a file that covers every record that this one lacks (S7).
    pub start_by: Option<Time>,
    /// The requests to record as completed, because they ran and a restore has lost them (S9).
    pub lost: Vec<Lost>,
    /// The rows that may be lost requests too, but can't be recorded.
    pub unknown: Unknown,
    /// None outside a quarantine.
    pub quarantine: Option<Quarantine>,
    /// Why the quarantine must not be ended on this file. It is shown again when the plan has been applied.
    pub warning: Option<String>,
}

impl Plan {
    /// What the user must know besides the verdicts.
    pub fn notes(&self) -> Vec<String> {
        self.suspicions.iter().chain(&self.other_columns).cloned().chain(self.general_notes()).collect()
    }

    /// The notes that quote no value of the file.
    pub fn general_notes(&self) -> Vec<String> {
        let start = self.start_by.map(|at| {
            format!(
                "This plan is right only if the export{} starts no later than {}, when a missing request may first have been sent.",
                self.wording.pick(" and --since", ""),
                at.text()
            )
        });
        let end =
            self.conclusive_at.map(|at| format!("A file that is complete up to {} would be new enough.", at.text()));
        let lost = (!self.lost.is_empty()).then(|| {
            format!(
                "Lost requests: {}. They ran, and the restore has lost their records. They will be recorded as \
                 completed, so their retries get 410 and don't run. Check the spelling of each key below against your \
                 application's: one that is recorded under another spelling can still run again. If the operation is \
                 being renamed, give its old name, because old code doesn't look under the new one.",
                self.lost.len()
            )
        });
        let gap = self.quarantine.map(Quarantine::note);
        let none = (self.subjects.is_empty() && self.lost.is_empty())
            .then(|| "No held record is selected; check the filters.".to_owned());
        let period = [none, start, end, gap].into_iter().flatten();
        period.chain(self.unknown.notes(self.wording)).chain(lost).collect()
    }

    /// A record of [`Plan::entries`] or [`Plan::left`].
    ///
    /// # Panics
    /// For any other record.
    pub fn subject(&self, id: &RecordId) -> &Subject {
        &self.subjects[id]
    }

    /// What the plan does, in a sentence.
    pub fn headline(&self) -> String {
        let [completed, no_effect, held] = self.totals();
        let lost = if self.lost.is_empty() { String::new() } else { format!(", {} recorded as lost", self.lost.len()) };
        format!("{completed} completed, {no_effect} freed to run again{lost}, {held} left held")
    }

    /// How many verdicts there are, with those on lost requests.
    pub fn verdicts(&self) -> usize {
        self.entries.len() + self.lost.len()
    }

    /// How many complete, had no effect, and stay held.
    pub fn totals(&self) -> [usize; 3] {
        std::array::from_fn(|at| self.groups.values().map(|counts| counts[at]).sum())
    }
}

/// A page of records that a [`Draft`] needs.
pub enum Page {
    /// The operation's completed records, of the chosen services and principal.
    Completed(Operation),
    /// All records of this operation or of any, whatever their state, service and principal.
    All(Option<Operation>),
}

/// A file that has been matched with the held records.
pub struct Draft {
    source: Source,
    records: Vec<Held>,
    matches: Matches,
    /// The groups of which the file lists a request (S3).
    covered: BTreeSet<Group>,
    /// The selected groups that are not covered, and have not been searched yet.
    unproven: BTreeSet<Group>,
    /// Each row's name and operation, if there is something to search for.
    values: HashSet<(String, String)>,
    cursor: Option<String>,
    pages: [usize; 2],
    /// Empty outside a quarantine, unless the rest is to be freed.
    search: Search,
    quarantine: Option<Quarantine>,
}

enum Decision {
    Verdict(Entry),
    Lost(Lost),
    Left(Left),
}

impl Source {
    /// Whether listing this record shows that the file is the right one (S3). A lost request's came from a file itself.
    fn is_covered_by(&self, record: &Held) -> bool {
        self.options.selection.has_labels(record) && !record.lacks_request
    }
}

impl Draft {
    /// `records` are all held records of the chosen service that [`Source::is_about`], also those outside the selection:
    /// a row that fits one of them is not another's.
    ///
    /// # Errors
    /// If another column fits better than the matched one.
    pub fn new(source: Source, records: Vec<Held>, quarantine: Option<Quarantine>) -> Result<Self, Mistakes> {
        let mut matches = matching::find(&source, &records).map_err(|error| error.about(Question::Match))?;
        let search = Search::new(&source, &records, std::mem::take(&mut matches.without_record), quarantine.is_some());
        let selection = &source.options.selection;
        let listed =
            records.iter().zip(&matches.findings).filter(|(_, found)| !found.rows.is_empty() || found.is_ambiguous);
        let covered: BTreeSet<Group> =
            listed.filter(|(record, _)| source.is_covered_by(record)).map(|(record, _)| record.file_group()).collect();
        let (mut unproven, mut values) = (BTreeSet::new(), HashSet::new());
        if source.options.frees_rest {
            let groups = records.iter().filter(|record| selection.includes(record)).map(Held::file_group);
            unproven.extend(groups.filter(|group| !covered.contains(group)));
        }
        if !unproven.is_empty() {
            for row in &source.table.rows {
                values.extend(source.readings(row).map(|name| (name, row.value(source.operation).to_owned())));
            }
        }
        Ok(Self {
            source,
            records,
            matches,
            covered,
            unproven,
            values,
            cursor: None,
            pages: [0; 2],
            search,
            quarantine,
        })
    }

    /// The next page and its cursor, to pass to [`Draft::take_page`].
    pub fn wanted_page(&self) -> Option<(Page, Option<String>)> {
        let completed = self.wanted_completed().map(|operation| (Page::Completed(operation), self.cursor.clone()));
        // A downstream key names one record by itself, so the file may list other operations too.
        let operation = self.source.options.operation.clone().filter(|_| self.source.field != Field::DownstreamKey);
        completed.or_else(|| Some((Page::All(operation), self.search.wanted_page(&self.source)?)))
    }

    /// The requests to pass to `KeyStatus` once no page is wanted.
    pub fn wanted_keys(&self) -> Vec<Lost> {
        self.search.wanted_keys(&self.source).into_iter().map(|(_, lost)| lost).collect()
    }

    /// Takes the answers for [`Draft::wanted_keys`], in its order. An error is the detail of a final refusal.
    pub fn take_keys(&mut self, answers: Vec<Result<Status, String>>) {
        self.search.take_keys(&self.source, answers, &mut self.matches.problems);
    }

    /// If no held request ran, or an earlier run has completed those that did, only a completed record shows that the
    /// file and its column are the right ones.
    fn wanted_completed(&self) -> Option<Operation> {
        let group = self.unproven.first().filter(|_| self.pages[1] < PROOF_PAGES_MAX[1])?;
        Some(group.operation.clone())
    }

    /// Takes the page that [`Draft::wanted_page`] asked for.
    pub fn take_page(&mut self, records: &[Held], cursor: Option<String>) {
        let Some(operation) = self.wanted_completed() else {
            return self.search.take_page(&self.source, records, cursor);
        };
        for record in records.iter().filter(|record| self.source.is_covered_by(record)) {
            let operation = self.source.operation.map_or("", |_| record.id.operation.as_str());
            if self.source.names(record).into_iter().any(|name| self.values.contains(&(name, operation.to_owned()))) {
                let group = record.file_group();
                self.unproven.remove(&group);
                self.covered.insert(group);
            }
        }
        self.pages = self.pages.map(|pages| pages + 1);
        if cursor.is_none() || self.pages[0] == PROOF_PAGES_MAX[0] {
            self.unproven.retain(|group| group.operation != operation);
        }
        self.cursor = cursor;
        if self.unproven.first().is_none_or(|next| next.operation != operation) {
            (self.cursor, self.pages[0]) = (None, 0);
        }
    }

    /// # Errors
    /// If nothing matches, or something is missing that verdicts depend on.
    pub fn plan(mut self) -> Result<Plan, Mistakes> {
        let wording = self.source.options.wording;
        let mut problems = std::mem::take(&mut self.matches.problems);
        let mut search = std::mem::take(&mut self.search);
        let mut planner = Planner::new(&self);
        let mut decisions = Vec::new();
        let is_selected = |record: &Held| self.source.options.selection.includes(record);
        let is_passive = passive(self.records.iter().filter(|record| is_selected(record)));
        let mentions = match self.source.options.frees_rest {
            true => mentions::find(&self.source, &self.records, &search.with_record)
                .map_err(|error| error.about(Question::Match))?,
            false => vec![None; self.records.len()],
        };
        for ((record, finding), mentioned_at) in self.records.iter().zip(&self.matches.findings).zip(mentions) {
            let is_named = finding.resembles.is_some() || finding.rows.iter().any(|(_, claim)| *claim != Claim::Open);
            if is_selected(record) && (is_named || !is_passive(record)) {
                let decision = planner.decide(record, finding, mentioned_at).unwrap_or_else(|(line, problem)| {
                    problems.add(line, problem);
                    Decision::Left(Left::Problem)
                });
                planner.check()?;
                decisions.push((record, decision));
            }
        }
        let (rows, unmatched) = (self.source.table.rows.len(), self.matches.unmatched);
        let unlisted = self.matches.findings.iter().filter(|found| found.rows.is_empty());
        let suspect_lines = unlisted.filter_map(|found| Some(found.resembles.as_ref()?.0)).collect();
        search.suspect(&suspect_lines, &mut problems);
        let frees = |decision: &Decision| matches!(decision, Decision::Verdict(Entry { outcome: None, .. }));
        if self.source.options.frees_rest && decisions.iter().any(|(_, decision)| frees(decision)) {
            search.report_unmatched(&self.source, &mut problems);
        }
        let (lost, unknown) = search.finish(&self.source, !self.covered.is_empty());
        let is_useless = unmatched == rows && self.covered.is_empty() && lost.is_empty();
        if is_useless && !decisions.is_empty() && problems.count == 0 {
            let notes = unknown.notes(wording).chain(self.quarantine.map(Quarantine::note));
            let note: String = notes.map(|note| format!(". {}", note.trim_end_matches('.'))).collect();
            let error = Error(format!(
                "none of the {rows} rows names a selected record in column {}; check the file, the column and the \
                 filters. If none of these requests ran, export them and fill in their verdicts{note}",
                self.source.table.heading(self.source.column)
            ));
            return Err(error.about(Question::Match));
        }
        problems.first.sort();
        let mut plan = Plan {
            problems: problems.first,
            problem_count: problems.count,
            rows,
            unmatched,
            kinds: self.matches.kinds.clone(),
            suspicions: planner.suspicions,
            other_columns: self.source.kinds.other_columns(
                &self.source.table,
                self.source.column,
                &planner.successes,
                wording,
            ),
            wording,
            conclusive_at: planner.conclusive_at,
            start_by: planner.start_by,
            lost,
            unknown,
            quarantine: self.quarantine,
            warning: self.quarantine.and_then(|it| it.warning(self.source.options.selection.since, wording)),
            ..Plan::default()
        };
        // S14: the verdicts of a plan arrive in any order, and one on a request changes what its steps take.
        let decided = decisions.iter().filter(|(_, decision)| matches!(decision, Decision::Verdict(_)));
        let with_step_verdict: HashSet<_> = decided.filter_map(|(step, _)| step.request.as_ref()).collect();
        for (record, decision) in decisions {
            let subject = Subject {
                title: record.title(),
                version: record.version,
                is_item: record.is_item(),
                returns_value: record.reader() == Reader::Sdk,
            };
            plan.subjects.insert(record.id.clone(), subject);
            let counts = plan.groups.entry(record.file_group()).or_default();
            let why = match decision {
                Decision::Verdict(_) if record.is_reserved => Left::Reserved,
                Decision::Verdict(_) if with_step_verdict.contains(&record.id) => Left::Steps,
                Decision::Verdict(entry) if entry.outcome.is_some() || plan.problem_count == 0 => {
                    counts[usize::from(entry.outcome.is_none())] += 1;
                    plan.entries.push(entry);
                    continue;
                }
                Decision::Lost(lost) => {
                    plan.lost.push(lost);
                    continue;
                }
                Decision::Verdict(_) => Left::Stopped,
                Decision::Left(why) => why,
            };
            counts[2] += 1;
            plan.left.entry(why).or_default().push(record.id.clone());
        }
        plan.groups.retain(|_, counts| *counts != [0; 3]);
        Ok(plan)
    }
}

/// Why the store would refuse `no_effect`, whatever the evidence is.
fn refusal(record: &Held) -> Option<Left> {
    let why = if record.has_steps { Left::Steps } else { Left::PassedOver };
    record.obstacle().or(record.freeing.refuses_no_effect.then_some(why))
}

struct Planner<'a> {
    draft: &'a Draft,
    /// For each step name, the operations of the selected steps' requests.
    request_kinds: BTreeMap<&'a Operation, BTreeSet<String>>,
    conclusive_at: Option<Time>,
    start_by: Option<Time>,
    /// The operations that replay the user's template.
    templated: BTreeSet<&'a Operation>,
    suspicions: Vec<String>,
    /// The rows of a provider's export that complete a record.
    successes: Vec<&'a Row>,
    outcome_bytes: usize,
    lacks_outcome: bool,
}

impl<'a> Planner<'a> {
    fn new(draft: &'a Draft) -> Self {
        let mut request_kinds = BTreeMap::<_, BTreeSet<_>>::new();
        let selected = draft.records.iter().filter(|record| draft.source.options.selection.includes(record));
        for step in selected.filter(|record| record.request.is_some()) {
            request_kinds.entry(&step.id.operation).or_default().insert(step.request_kind());
        }
        Self {
            draft,
            request_kinds,
            conclusive_at: None,
            start_by: None,
            templated: BTreeSet::new(),
            suspicions: Vec::new(),
            successes: Vec::new(),
            outcome_bytes: 0,
            lacks_outcome: false,
        }
    }

    /// Fails for what no change to a row can correct.
    fn check(&self) -> Result<(), Mistakes> {
        let (wording, mut mistakes) = (self.draft.source.options.wording, Mistakes::default());
        if self.lacks_outcome {
            let cure = wording.pick("give the outcome to replay (--completed)", "enter it here");
            let text = format!("the file lists held requests, and their retries need an answer; {cure}");
            mistakes.add(Question::Outcome, text);
        }
        if let (Some(one), Some(other)) = (self.templated.first(), self.templated.iter().nth(1)) {
            let text = format!(
                "requests of {one} and of {other} completed, and one outcome can't answer both; settle one operation \
                 at a time{}",
                wording.pick(" (--operation)", "")
            );
            mistakes.add(Question::Operation, text);
        }
        if self.outcome_bytes > OUTCOMES_BYTES_MAX {
            let text = format!("the outcomes exceed {} MiB; select fewer records", OUTCOMES_BYTES_MAX >> 20);
            mistakes.add(Question::Outcome, text);
        }
        mistakes.check()
    }

    /// `mentioned_at` is a line that may name the record (S13). An error names the line of an unusable row.
    fn decide(
        &mut self,
        record: &'a Held,
        finding: &Finding,
        mentioned_at: Option<usize>,
    ) -> Result<Decision, (usize, Error)> {
        let source = &self.draft.source;
        let is_export = source.verdicts.is_none();
        if finding.is_ambiguous {
            return Ok(Decision::Left(Left::Problem));
        }
        if is_export && record.has_steps {
            return Ok(Decision::Left(Left::Steps));
        }
        if finding.rows.is_empty() {
            if let Some((line, cell)) = &finding.resembles {
                let text = format!(
                    "{cell} may mean {}, but does not match it; correct the row, or resolve that record by itself",
                    record.name()
                );
                return Err((*line, Error(text)));
            }
            let decision = self.decide_absent(record).map_err(|error| (source.table.headings.line, error))?;
            return Ok(match (decision, mentioned_at) {
                (Decision::Verdict(_), Some(line)) => self.suspect(
                    record,
                    Left::Mentioned,
                    &format!("line {line} has the letters and digits of its name, or of one end of it"),
                ),
                (decision, _) => decision,
            });
        }
        if let Some(why) = record.obstacle() {
            return Ok(Decision::Left(why));
        }
        let has_own_key = |at: usize| source.table.rows[at].value(Some(source.column)) == record.id.key.as_str();
        if source.names_by_request(record) && !finding.rows.iter().all(|(at, _)| has_own_key(*at)) {
            if finding.is_shared || record.step_count > Some(1) && !source.names_by_id(record) {
                return Ok(Decision::Left(Left::SeveralSteps));
            }
            if self.is_shared_step(record) {
                return Ok(Decision::Left(Left::SharedStep));
            }
        }
        // A lost request must not run again even if it was reversed, and it replays nothing.
        if is_export
            && !record.lacks_request
            && let Some(why) = self.draft.matches.reversals.suspect(source, &finding.rows)
        {
            return Ok(self.suspect(record, Left::Reversed, &why));
        }
        let mut first: Option<(usize, Decision)> = None;
        for (at, claim) in finding.rows.iter().filter(|(_, claim)| *claim != Claim::Open) {
            let line = source.table.rows[*at].line;
            let decision = self.decide_row(record, *at, *claim).map_err(|error| (line, error))?;
            match (&first, &decision) {
                (None, _) => first = Some((line, decision)),
                (Some((_, Decision::Verdict(one))), Decision::Verdict(other)) if one.outcome == other.outcome => {}
                (Some((_, Decision::Left(_))), Decision::Left(_))
                | (Some((_, Decision::Lost(_))), Decision::Lost(_)) => {}
                (Some((other, _)), _) => {
                    let once = format!("check that it ran only once, and {}", source.options.wording.ignore("one"));
                    let advice = if is_export { &once } else { "delete one" };
                    let text = format!("line {other} gives {} another verdict or outcome; {advice}", record.name());
                    return Err((line, Error(text)));
                }
            }
        }
        Ok(first.map_or(Decision::Left(if is_export { Left::Status } else { Left::NoVerdict }), |(_, it)| it))
    }

    fn suspect(&mut self, record: &Held, left: Left, why: &str) -> Decision {
        if self.suspicions.len() < SUSPICIONS_SHOWN_MAX {
            self.suspicions.push(format!("{} stays held: {why}.", record.title()));
        }
        Decision::Left(left)
    }

    fn is_shared_step(&self, step: &Held) -> bool {
        self.request_kinds.get(&step.id.operation).is_some_and(|kinds| kinds.len() > 1)
    }

    fn decide_row(&mut self, record: &'a Held, at: usize, claim: Claim) -> Result<Decision, Error> {
        let source = &self.draft.source;
        let (row, is_export) = (&source.table.rows[at], source.verdicts.is_none());
        if source.version(row)?.is_some_and(|version| version != record.version) {
            return Ok(Decision::Left(Left::Changed));
        }
        let evidence = source.evidence(Some(row))?;
        if claim == Claim::NoEffect {
            if let Some(why) = refusal(record) {
                return Ok(Decision::Left(why));
            }
            return Ok(self.free(record, source.as_of(row)?, evidence));
        }
        if record.lacks_request {
            let RecordId { tenant, principal, operation, key } = record.id.clone();
            let (tenant, principal) = (Some(tenant), principal.to_string());
            return Ok(Decision::Lost(Lost { tenant, operation, principal, key, evidence }));
        }
        // The row may be about an earlier request with the same key or label.
        if is_export && source.options.as_of.is_some_and(|as_of| record.since > as_of) {
            self.conclusive_at = self.conclusive_at.max(Some(record.since));
            return Ok(Decision::Left(Left::TooEarly));
        }
        self.lacks_outcome |= is_export && source.options.outcome.is_none() && !record.is_item();
        let (outcome, is_templated) = source.outcome(row, record)?;
        // The store also takes an empty body from a step, but a durable function would get no value.
        if record.is_durable() && Json::parse(&outcome.body).is_err() {
            return fail(
                r#"the result must be what the step returns, as JSON, such as "{{id}}" with its quotes, or null"#,
            );
        }
        outcome.check_for(record.reader())?;
        self.templated.extend(is_templated.then_some(&record.id.operation));
        self.successes.extend(is_export.then_some(row));
        self.outcome_bytes += outcome.body.len();
        Ok(Decision::Verdict(Entry {
            id: record.id.clone(),
            version: record.version,
            outcome: Some(outcome),
            evidence,
        }))
    }

    /// S3, S4, S7 and S8.
    fn decide_absent(&mut self, record: &Held) -> Result<Decision, Error> {
        let source = &self.draft.source;
        let Some(as_of) = source.options.as_of.filter(|_| source.options.frees_rest) else {
            return Ok(Decision::Left(Left::NoVerdict));
        };
        Ok(if record.lacks_request {
            Decision::Left(Left::Cancelled)
        } else if record.reason == "other_name" {
            Decision::Left(Left::OtherName)
        } else if record.step_count.is_some() && record.request.is_none() {
            Decision::Left(Left::NoRequest)
        } else if source.names_by_request(record) && self.is_shared_step(record) {
            Decision::Left(Left::SharedStep)
        } else if matches!(source.field, Field::Label(_)) && source.names(record).is_empty() {
            Decision::Left(Left::NoLabel)
        } else if !self.draft.covered.contains(&record.file_group()) {
            Decision::Left(Left::OtherProvider)
        } else if let Some(why) = refusal(record) {
            Decision::Left(why)
        } else if let Some(first_sent) = record.freeing.may_act_from {
            self.start_by = Some(self.start_by.map_or(first_sent, |other| other.min(first_sent)));
            // This comes first, so that one dry run names both ends of the period.
            let decision = self.free(record, as_of, source.evidence(None)?);
            let is_covered = source.options.selection.since.is_some_and(|start| start <= first_sent);
            if is_covered { decision } else { Decision::Left(Left::StartsLate) }
        } else {
            Decision::Left(Left::UnknownStart)
        })
    }

    /// S2. The store checks that the owner is done when the verdict arrives, but can't know when the evidence was made.
    fn free(&mut self, record: &Held, as_of: Time, evidence: String) -> Decision {
        let Some(conclusive_at) = record.freeing.may_act_until else {
            return Decision::Left(Left::TooEarly);
        };
        if as_of < conclusive_at {
            self.conclusive_at = self.conclusive_at.max(Some(conclusive_at));
            return Decision::Left(Left::TooEarly);
        }
        if !record.actions.contains(&Action::NoEffect) {
            return Decision::Left(Left::NotOffered);
        }
        Decision::Verdict(Entry { id: record.id.clone(), version: record.version, outcome: None, evidence })
    }
}
