//! Reads the answers about a file into the options of a dry run, and finds all that is wrong with them at once.

use std::collections::BTreeMap;

use http::StatusCode;
use semel_api::{
    service::reconcile::outcome::Reader,
    settle::{Column, Fit, Mistakes, Needs, Options, Outcome, Question, Ran, Selection, Wording, rows_with},
};
use semel_core::{
    id::{Operation, Principal, Time, hex},
    refusal::Refusal,
};
use sha2::{Digest, Sha256};

use super::Contents;
use crate::{form::Form, page::status, plans::Input, queue};

/// What is wrong with a form.
#[derive(Default)]
pub(super) struct Errors {
    /// Each with the name of its field.
    pub of_fields: Vec<(String, String)>,
    /// What no field can correct.
    pub other: Option<Refusal>,
}

impl Errors {
    pub(super) fn add(&mut self, field: &str, text: impl Into<String>) {
        self.of_fields.push((field.to_owned(), text.into()));
    }

    pub(super) fn of(&self, field: &str) -> impl Iterator<Item = &str> {
        self.of_fields.iter().filter(move |(name, _)| name == field).map(|(_, text)| text.as_str())
    }

    pub(super) fn has(&self, field: &str) -> bool {
        self.of(field).next().is_some()
    }

    /// Leaves out the mistakes of fields that have an error already, because they follow from that.
    pub(super) fn take(&mut self, mistakes: &Mistakes) {
        let all = mistakes.iter().map(|(question, error)| (field_of(*question).to_owned(), error.to_string()));
        let new = Vec::from_iter(all.filter(|(field, _)| !self.has(field)));
        self.of_fields.extend(new);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.of_fields.is_empty() && self.other.is_none()
    }

    pub(super) fn status(&self) -> StatusCode {
        self.other.as_ref().map_or(StatusCode::BAD_REQUEST, status)
    }

    /// A field's value, or None if it is empty or wrong.
    pub(super) fn read<T, E>(
        &mut self,
        form: &Form,
        field: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
        advice: &str,
    ) -> Option<T> {
        parse(form.given(field)?).map_err(|_| self.add(field, advice)).ok()
    }

    fn time(&mut self, form: &Form, field: &str) -> Option<Time> {
        self.read(form, field, |_| queue::time(form, field), "enter a date and a time, such as 2030-01-31 12:00")?
    }
}

fn field_of(question: Question) -> &'static str {
    match question {
        Question::File => "file",
        Question::Encoding => "encoding",
        Question::Match => "match",
        Question::Ran => "ran",
        Question::Outcome => "body",
        Question::Since => "since",
        Question::AsOf => "as_of",
        Question::Rows => "rows",
        Question::Evidence => "evidence",
        Question::Operation => "operation",
        Question::Step => "step",
        Question::Principal => "principal",
    }
}

/// A way to match the file, as the value of a radio button. It says all that a dry run needs, so it keeps its meaning
/// when the held requests change.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Way {
    pub column: String,
    pub field: String,
    pub operation: Operation,
    pub step_of: Option<String>,
    pub needs: Needs,
}

const NEEDS: [(Needs, &str); 4] = [
    (Needs::Nothing, "nothing"),
    (Needs::Result, "result"),
    (Needs::Outcome, "outcome"),
    (Needs::Response, "response"),
];

impl Way {
    pub(super) fn of(fit: &Fit) -> Self {
        let Fit { column, field, operation, step_of, needs, .. } = fit.clone();
        Self { column, field, operation, step_of, needs }
    }

    pub(super) fn chosen(form: &Form) -> Option<Self> {
        let parts = form.nested("match").next()?;
        Some(Self {
            column: parts.given("column")?.to_owned(),
            field: parts.given("field")?.to_owned(),
            operation: parts.operation().ok()??,
            step_of: parts.given("step_of").map(str::to_owned),
            needs: NEEDS.into_iter().find(|(_, name)| *name == parts.text("needs"))?.0,
        })
    }

    pub(super) fn value(&self) -> String {
        let parts = [("column", &*self.column), ("field", &self.field), ("operation", self.operation.as_str())];
        let step_of = self.step_of.as_deref().map(|operation| ("step_of", operation));
        let needs = NEEDS.into_iter().filter(|(needs, _)| *needs == self.needs).map(|(_, name)| ("needs", name));
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs(parts.into_iter().chain(step_of).chain(needs))
            .finish()
    }

    /// As a sentence with names in backticks.
    pub(super) fn text(&self) -> String {
        let subject = match &self.step_of {
            Some(request) if self.needs == Needs::Nothing => format!("an item of `{}` in `{request}`", self.operation),
            Some(request) => format!("step `{}` of `{request}`", self.operation),
            None => format!("a request `{}`", self.operation),
        };
        format!("{} of {subject}", column_has(&self.column, &self.field))
    }
}

fn column_has(column: &str, field: &str) -> String {
    match field.strip_prefix("label.") {
        Some("id") => format!("Column `{column}` has the id"),
        Some(label) => format!("Column `{column}` has the label `{label}`"),
        None => format!("Column `{column}` has the {}", field.replace('_', " ")),
    }
}

/// The field that has a value's meaning. Its name is the same in a corrected file.
pub(super) fn meaning_field(column: &str, value: &str) -> String {
    format!("means.{}", hex(&Sha256::digest(format!("{column}\0{value}"))[..8]))
}

/// The place of the errors about a column's values.
pub(super) fn column_field(at: usize) -> String {
    format!("values-{at}")
}

/// A value in a sentence.
pub(super) fn shown(value: &str) -> String {
    if value.is_empty() { "(empty)".to_owned() } else { format!("`{value}`") }
}

fn listed<'a>(values: impl IntoIterator<Item = &'a &'a str>) -> String {
    Vec::from_iter(values.into_iter().map(|value| shown(value))).join(", ")
}

/// The held requests that the person has selected.
#[derive(Clone)]
pub(super) struct Filters {
    pub operation: Option<Operation>,
    pub step: Option<Operation>,
    pub principal: Option<String>,
    pub selection: Selection,
}

impl Filters {
    pub(super) fn read(form: &Form, errors: &mut Errors) -> Self {
        let name = "this is not a name that Semel takes; copy it from the queue";
        let pair = |text: &str| text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or(());
        let [operation, step] = ["operation", "step"].map(|field| errors.read(form, field, Operation::parse, name));
        let principal = errors.read(form, "principal", Principal::parse, name).map(|it| it.as_str().to_owned());
        if principal.is_some() && form.given("guests").is_some() {
            errors.add("principal", "a guest has no principal; clear this field or “Only guests”");
        }
        let selection = Selection {
            reasons: form.given("reason").map(str::to_owned).into_iter().collect(),
            labels: errors
                .read(form, "label", pair, "write a name and a value, as in order=1102")
                .into_iter()
                .collect(),
            step_of: step.as_ref().and(operation.as_ref()).map(Operation::to_string),
            since: errors.time(form, "since"),
            until: errors.time(form, "until"),
        };
        Self { operation, step, principal: principal.or(form.given("guests").map(|_| String::new())), selection }
    }
}

/// Reads a form that has the questions about a file.
pub(super) struct Answers<'a> {
    form: &'a Form,
    errors: &'a mut Errors,
    options: Options,
    /// The answers in words, for the plan's page.
    inputs: Vec<Input>,
}

impl<'a> Answers<'a> {
    pub(super) fn read(
        form: &'a Form,
        file: &Contents,
        filters: Filters,
        errors: &'a mut Errors,
    ) -> (Options, Vec<Input>) {
        let options = Options {
            evidence: form.text("evidence").to_owned(),
            encoding: form.given("encoding").map(str::to_owned),
            headings_line: Some(file.headings_line),
            frees_rest: !file.has_verdicts && form.given("rest").is_some(),
            rows: errors.read(form, "rows", |text| text.trim().parse(), "enter a whole number, without separators"),
            as_of: errors.time(form, "as_of"),
            operation: filters.step.or(filters.operation),
            principal: filters.principal,
            selection: filters.selection,
            wording: Wording::Form,
            ..Options::default()
        };
        let mut this = Self { form, errors, options, inputs: Vec::new() };
        let way = Way::chosen(form);
        this.say("Source", form.text("evidence").trim());
        this.matching(file, way.as_ref());
        if !file.has_verdicts {
            this.meanings(&file.columns);
        }
        this.outcome(way.filter(|_| !file.has_verdicts).map(|way| way.needs));
        this.period_and_filters();
        (this.options, this.inputs)
    }

    fn say(&mut self, name: &'static str, text: impl Into<String>) {
        self.inputs.push(Input { name, text: text.into(), is_content: false });
    }

    fn matching(&mut self, file: &Contents, way: Option<&Way>) {
        let form = self.form;
        let (field, column) = match (way, form.given("column")) {
            (Some(way), _) => {
                self.options.operation = Some(way.operation.clone());
                self.options.selection.step_of.clone_from(&way.step_of);
                (way.field.clone(), &*way.column)
            }
            (None, Some(column)) if form.text("field") == "label" => {
                (format!("label.{}", form.text("label_name").trim()), column)
            }
            (None, Some(column)) => (form.text("field").to_owned(), column),
            (None, None) if file.names_records => return,
            (None, None) => return self.errors.add("match", "choose the column that names the requests"),
        };
        self.options.matching = format!("{field}={column}").parse().ok();
        if self.options.matching.is_none() {
            self.errors.add("match", "say what the column has: a key, a downstream key, or a label with its name");
        }
        self.say("Matched by", way.map_or_else(|| column_has(column, &field), Way::text));
    }

    /// Only the person says what a value means, so a column that decides needs an answer for each of its values.
    fn meanings(&mut self, columns: &[Column]) {
        let form = self.form;
        let mut said = [Vec::new(), Vec::new(), Vec::new()];
        let mut says_success = form.text("ran") == "all";
        if says_success {
            self.options.ran.push(Ran::ALL);
        }
        for (at, Column { heading, values, .. }) in columns.iter().enumerate() {
            let meaning = |wanted: &str| {
                let values = values.iter().map(|(value, _)| value.as_str());
                Vec::from_iter(values.filter(|value| form.text(&meaning_field(heading, value)) == wanted))
            };
            let [ran, held, ignored, open] = ["ran", "held", "ignored", ""].map(meaning);
            says_success |= !ran.is_empty();
            if !ran.is_empty() && !open.is_empty() {
                self.errors
                    .add(&column_field(at), format!("say what these values of `{heading}` mean: {}", listed(&open)));
            }
            // A column may only rule rows out, as `refunded` does.
            let good = if ran.is_empty() && !held.is_empty() { &open } else { &ran };
            if !good.is_empty() {
                self.options.ran.push(Ran::of(heading, good.iter().copied()));
            } else if !held.is_empty() {
                // No cell has this value, because a file with a NUL byte is refused.
                self.options.ran.push(Ran::of(heading, ["\0"]));
                says_success = true;
            }
            if !ignored.is_empty() {
                self.options.ignore.push(rows_with(heading, ignored.iter().copied()));
            }
            for (said, values) in said.iter_mut().zip([ran, held, ignored]).filter(|(_, values)| !values.is_empty()) {
                said.push(format!("`{heading}` is {}", listed(&values)));
            }
        }
        let typed = Vec::from_iter(form.text("typed_values").lines().map(str::trim).filter(|value| !value.is_empty()));
        match (form.given("typed_column"), form.text("typed_meaning")) {
            _ if typed.is_empty() => {}
            (Some(column), "ran") => {
                says_success = true;
                self.options.ran.push(Ran::of(column, typed.iter().copied()));
                said[0].push(format!("`{column}` is {}", listed(&typed)));
            }
            (Some(column), "ignored") => {
                self.options.ignore.push(rows_with(column, typed.iter().copied()));
                said[2].push(format!("`{column}` is {}", listed(&typed)));
            }
            _ => self.errors.add("typed_values", "choose the column of these values, and what they mean"),
        }
        if !says_success {
            self.errors.add("ran", "say which values mean that a row took effect, or tick that every row did");
        }
        let [ran, held, ignored] = said;
        self.say(
            "Took effect",
            if ran.is_empty() { "every row that is not ruled out".to_owned() } else { ran.join(", and ") },
        );
        for (name, rows) in [("Keep held", held), ("Ignored", ignored)].into_iter().filter(|(_, rows)| !rows.is_empty())
        {
            self.say(name, rows.join(", or "));
        }
    }

    /// `needs` is None if it is not known yet which records will be completed. The dry run then asks if it has to.
    fn outcome(&mut self, needs: Option<Needs>) {
        let form = self.form;
        // A browser sends every line break as CR LF.
        let body = form.text("body").replace("\r\n", "\n");
        let (has_body, has_none) = (!body.trim().is_empty(), form.given("no_body").is_some());
        let outcome = match needs {
            Some(Needs::Nothing) => return,
            Some(Needs::Result) if !has_body => {
                return self.errors.add("body", "enter what the code returns, as JSON, or null if it returns nothing");
            }
            Some(Needs::Result) => {
                Outcome { status: 200, content_type: Some("application/json".to_owned()), ..Outcome::default() }
            }
            None if !has_body && !has_none => return,
            Some(Needs::Outcome | Needs::Response) | None => {
                if has_body == has_none {
                    self.errors.add("body", "either enter the body that retries should get, or tick “It has no body”");
                }
                let advice = "enter the response's status, such as 201";
                let location =
                    form.given("location").map(|location| ("location".to_owned(), location.trim().to_owned()));
                Outcome {
                    status: self.errors.read(form, "status", |text| text.trim().parse(), advice).unwrap_or(200),
                    content_type: form.given("content_type").filter(|_| has_body).map(str::to_owned),
                    headers: BTreeMap::from_iter(location),
                    body: Vec::new(),
                }
            }
        };
        let mut text = if has_body { format!("`{}`", body.trim()) } else { "no body".to_owned() };
        if needs != Some(Needs::Result) {
            text = format!("status {} with {text}", outcome.status);
        }
        text.extend(outcome.headers.get("location").map(|location| format!(", at `{location}`")));
        self.inputs.push(Input { name: "Result", text, is_content: true });
        let outcome = Outcome { body: if has_body { body.into_bytes() } else { Vec::new() }, ..outcome };
        let reader = if needs == Some(Needs::Response) { Reader::Route } else { Reader::Other };
        // Each part by itself, so that every error is beside its own field.
        let plain = Outcome { status: 200, ..Outcome::default() };
        let status = Outcome { status: outcome.status, ..plain.clone() };
        let body_status = if status.check_template(reader).is_ok() { outcome.status } else { 200 };
        let body = Outcome { status: body_status, headers: BTreeMap::new(), ..outcome.clone() };
        let location = Outcome { headers: outcome.headers.clone(), ..plain };
        for (field, part) in [("status", status), ("location", location), ("body", body)] {
            if let Err(error) = part.check_template(reader) {
                self.errors.add(field, error.to_string());
            }
        }
        self.options.outcome = Some(outcome);
    }

    fn period_and_filters(&mut self) {
        let (form, Options { frees_rest, selection, as_of, rows, .. }) = (self.form, self.options.clone());
        self.say("Not in the file", if frees_rest { "freed to run again" } else { "stay held" });
        let period = [
            selection.since.map(|at| format!("starts at {}", at.text())),
            as_of.map(|at| format!("complete up to {}", at.text())),
            rows.map(|rows| format!("{rows} rows by the provider's count")),
        ];
        let filters = ["operation", "step", "principal", "service", "reason", "label"];
        let filters = filters.into_iter().filter_map(|name| Some(format!("{name} `{}`", form.given(name)?)));
        let filters = filters.chain(form.given("guests").map(|_| "guests".to_owned()));
        let filters = filters.chain(selection.until.map(|at| format!("held before {}", at.text())));
        for (name, parts) in [("Period", Vec::from_iter(period.into_iter().flatten())), ("Only", filters.collect())] {
            if !parts.is_empty() {
                self.say(name, parts.join(", "));
            }
        }
    }
}
