//! The form: first only the file, then the questions that this file makes necessary. All others are folded.

use maud::{Html, html};
use semel_api::settle::{Column, Needs, Question};

use super::{
    Contents, Look,
    answers::{Errors, Way, column_field, meaning_field, shown},
    kept::Upload,
};
use crate::{
    form::Form,
    html::{hidden, sentence, table},
    page::error,
    queue,
    session::Session,
    units,
};

/// The fields that are never carried along unseen.
const OWN_FIELDS: [&str; 6] = ["csrf", "tenant", "upload", "encoding", "headings_line", "withdraw"];
/// The fields that select held requests, with their labels and examples.
const FILTERS: [(&str, &str, &str); 6] = [
    ("operation", "Operation", "any"),
    ("step", "Step", "any"),
    ("principal", "Principal", "any"),
    ("service", "Service", "any"),
    ("reason", "Reason", "any"),
    ("label", "Label", "name=value"),
];
const ENCODINGS: [&str; 8] =
    ["utf-8", "windows-1252", "windows-1250", "windows-1251", "utf-16le", "gbk", "shift_jis", "euc-kr"];
/// Values of a column that its folded line shows.
const VALUES_FOLDED_MAX: usize = 5;

pub(super) struct Questions<'a> {
    pub session: &'a Session,
    /// What was answered so far.
    pub form: &'a Form,
    pub errors: &'a Errors,
    pub upload: Option<&'a Upload>,
    pub look: &'a Look,
    /// The id and the name of the open plan that these answers correct.
    pub corrected: Option<(&'a str, String)>,
}

fn count(number: usize) -> String {
    units::count(number as u64)
}

/// A message as a sentence of its own.
fn message(text: &str) -> Html {
    let mut letters = text.trim_end_matches('.').chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    sentence(&String::from_iter(first.chain(letters).chain(['.'])))
}

impl Questions<'_> {
    pub(super) fn html(&self) -> Html {
        html! {
            (self.summary())
            form.card.settle method="post" action="/console/settle" enctype="multipart/form-data" {
                (hidden("csrf", &self.session.csrf))
                (hidden("tenant", self.form.text("tenant")))
                @if let Some(upload) = self.upload { (hidden("upload", &upload.id)) }
                @match self.upload.zip(self.look.contents.as_ref()) {
                    Some((upload, file)) => (self.about(upload, file)),
                    None => (self.choose_file()),
                }
            }
        }
    }

    fn summary(&self) -> Html {
        html! {
            @if !self.errors.is_empty() {
                div.card.refused role="alert" {
                    strong { "There is no plan yet" }
                    @if self.upload.is_some() { ". Your file and your answers are kept." }
                    @if let Some(refusal) = &self.errors.other { (error(refusal)) }
                    ul { @for (field, text) in &self.errors.of_fields { li.prose { a href={ "#error-" (field) } { (message(text)) } } } }
                }
            }
        }
    }

    /// The errors of a field, to be put beside it.
    fn errors_of(&self, field: &str) -> Html {
        html! {
            @if self.errors.has(field) {
                span.error id={ "error-" (field) } { @for text in self.errors.of(field) { (message(text)) " " } }
            }
        }
    }

    /// Whether a folded section has an answer or an error, and so has to be seen.
    fn is_used(&self, fields: &[&str]) -> bool {
        fields.iter().any(|field| self.form.given(field).is_some() || self.errors.has(field))
    }

    /// `default` is for a form that has not been sent yet.
    fn input(&self, kind: &str, field: &str, label: &str, default: &str, example: &str) -> Html {
        let value = if self.form.has(field) { self.form.text(field) } else { default };
        html! {
            label.long {
                (label)
                input type=(kind) step=[(kind == "datetime-local").then_some(1)] name=(field) value=(value)
                    placeholder=(example) aria-invalid=[self.errors.has(field).then_some("true")];
                (self.errors_of(field))
            }
        }
    }

    fn text(&self, field: &str, label: &str, example: &str) -> Html {
        self.input("text", field, label, "", example)
    }

    fn time(&self, field: &str, label: &str) -> Html {
        self.input("datetime-local", field, &format!("{label} (UTC)"), "", "")
    }

    fn textarea(&self, field: &str, label: Html, example: &str) -> Html {
        let text = self.form.text(field);
        html! {
            label.wide {
                span { (label) }
                // A browser drops a line break at the start.
                textarea name=(field) rows="2" placeholder=(example) aria-invalid=[self.errors.has(field).then_some("true")] { "\n" (text) }
                (self.errors_of(field))
            }
        }
    }

    fn checkbox(&self, field: &str, value: &str, label: Html) -> Html {
        html! { label { input type="checkbox" name=(field) value=(value) checked[self.form.text(field) == value]; " " (label) } }
    }

    fn select<'a>(&self, field: &str, options: impl IntoIterator<Item = (&'a str, &'a str)>) -> Html {
        html! {
            select name=(field) {
                @for (value, text) in options { option value=(value) selected[self.form.text(field) == value] { (text) } }
            }
        }
    }

    fn column_select(&self, field: &str, file: &Contents) -> Html {
        let headings = file.columns.iter().map(|column| (column.heading.as_str(), column.heading.as_str()));
        html! { label.long { "Column" (self.select(field, [("", "Choose…")].into_iter().chain(headings))) } }
    }

    fn file_fields(&self, label: &str) -> Html {
        html! {
            div.filter {
                label.wide { (label) input type="file" name="file" required[self.upload.is_none()]; (self.errors_of("file")) }
                @if self.upload.is_some() || self.is_used(&["encoding", "headings_line"]) {
                    label.long {
                        (Question::Encoding.label())
                        input name="encoding" list="encodings" value=(self.form.text("encoding")) placeholder="utf-8";
                        (self.errors_of("encoding"))
                    }
                    datalist id="encodings" { @for name in ENCODINGS { option value=(name) {} } }
                    (self.text("headings_line", "Line of the headings", "found by Semel"))
                }
            }
        }
    }

    /// The form without a readable file. It carries the answers about an earlier one along.
    fn choose_file(&self) -> Html {
        let carried = self.form.fields().filter(|(name, _)| !OWN_FIELDS.contains(name));
        html! {
            @for (name, value) in carried { (hidden(name, value)) }
            p {
                "Upload a provider's CSV export of what it has done, such as its payments or the mails that it has sent. \
                 Next you will see the file's columns, and say what they mean."
            }
            p.hint {
                "If the provider has no export, fill in the column " code { "verdict" } " in an "
                a href=(self.form.link("/console/export", &queue::FILTERS, &[])) { "export of the queue" } ", and upload that."
            }
            (self.file_fields(&match self.upload {
                Some(upload) => format!("Another file, in the place of {}", upload.name),
                None => Question::File.label().to_owned(),
            }))
            button { "Read the file" } " " span.hint { "Nothing changes until you apply a plan." }
        }
    }

    fn about(&self, upload: &Upload, file: &Contents) -> Html {
        let columns = file.columns.iter().map(|column| {
            let examples = html! { div.prose { @for example in &column.examples { span.label { (example) } " " } } };
            [html! { div.prose { code { (column.heading) } } }, examples]
        });
        html! {
            details id="columns" open[!file.has_verdicts && self.errors.is_empty()] {
                summary.prose { strong { (upload.name) } ": " (count(file.rows)) " rows under " (count(file.columns.len())) " headings" }
                (table(["Column", "First values"], columns))
            }
            details open[self.errors.has("file") || self.is_used(&["encoding", "headings_line"])] {
                summary { "Use another file, or read this one differently" }
                (self.file_fields("Another file, with the same answers"))
            }
            @if file.has_verdicts {
                p { "The file has a column " code { "verdict" } ", so it settles the rows in which that is filled in." }
            }
            (self.matching(file))
            @if !file.has_verdicts { (self.meanings(file)) }
            (self.outcome(file))
            fieldset {
                legend { label for="evidence" { (Question::Evidence.label()) } }
                div.filter {
                    label.wide {
                        "This goes into the history of each request."
                        input id="evidence" name="evidence" value=(self.form.text("evidence")) placeholder="the provider's dashboard, exported today"
                            aria-invalid=[self.errors.has("evidence").then_some("true")];
                        (self.errors_of("evidence"))
                    }
                }
            }
            (self.period(file))
            (self.filters(file))
            @if let Some((id, name)) = &self.corrected {
                (hidden("corrects", id))
                label {
                    input type="checkbox" name="withdraw" value="1" checked[self.errors.is_empty() || self.form.given("withdraw").is_some()];
                    " Withdraw " (name) ", which this corrects"
                }
            }
            button { "Dry run" } " " span.hint { "Nothing changes until you apply its plan." }
        }
    }

    /// The ways to match that are offered, each with the records that it names and their number.
    fn ways(&self) -> Vec<(Way, Option<[usize; 2]>)> {
        let mut ways = Vec::from_iter(self.look.fits.iter().map(|fit| (Way::of(fit), Some([fit.named, fit.held]))));
        let earlier = Way::chosen(self.form).filter(|chosen| ways.iter().all(|(way, _)| way != chosen));
        ways.extend(earlier.map(|way| (way, None)));
        ways
    }

    fn matching(&self, file: &Contents) -> Html {
        let ways = self.ways();
        // Keys and labels may be those of another operation, whose provider has nothing to do with this file.
        let is_certain = |way: &Way| way.field == "downstream_key" || self.is_used(&["operation", "step"]);
        let certain = ways.first().map(|(way, _)| way).filter(|way| ways.len() == 1 && is_certain(way));
        let chosen = Way::chosen(self.form).or(certain.cloned().filter(|_| !self.is_used(&["match", "column"])));
        let kinds = [
            ("", "Choose…"),
            ("key", "the key"),
            ("downstream_key", "the downstream key, or its UUID"),
            ("label", "a label, or an item's id"),
        ];
        let by_hand = html! {
            div.filter {
                (self.column_select("column", file))
                label.long { "It has" (self.select("field", kinds)) }
                (self.text("label_name", "Name of the label", "order, or id"))
            }
            p.hint { "For a key or a label, also give the operation or the step, under “Only some of the held requests”." }
        };
        html! {
            @if file.names_records {
                details open[self.is_used(&["match", "column"])] {
                    summary { "Match by another column" }
                    (self.errors_of("match"))
                    (by_hand)
                }
            } @else {
                fieldset id="match" {
                    legend { (Question::Match.label()) }
                    (self.errors_of("match"))
                    @for (way, counts) in &ways {
                        label.prose {
                            input type="radio" name="match" value=(way.value()) checked[chosen.as_ref() == Some(way)];
                            " " (sentence(&way.text())) "."
                            @if let Some([named, held]) = counts { span.hint { " It names " (count(*named)) " of the " (count(*held)) " that are held." } }
                        }
                    }
                    @if ways.is_empty() {
                        p.notice {
                            @if file.rows == 0 {
                                "The file has no rows below its headings. Export it again, and check its period."
                            } @else {
                                "No column has the key, the downstream key or a label of a held request. Check that this \
                                 is the right file, and that no spreadsheet has changed it, as from 1101 to 1101.0. If none \
                                 of the held requests ran, or a restore has lost them, name the column yourself."
                            }
                        }
                        (by_hand)
                    } @else {
                        label { input type="radio" name="match" value="other" checked[chosen.is_none() && (self.form.text("match") == "other" || self.is_used(&["column"]))]; " Something else" }
                        div.of { (by_hand) }
                    }
                }
            }
        }
    }

    fn meanings(&self, file: &Contents) -> Html {
        let mut columns =
            Vec::from_iter(file.columns.iter().enumerate().filter(|(_, column)| !column.values.is_empty()));
        // A status repeats, and is not the same in every row.
        columns.sort_by_key(|(_, column)| {
            (column.values.len() == file.rows, column.values.len() == 1, column.values.len())
        });
        html! {
            fieldset id="ran" {
                legend { (Question::Ran.label()) }
                (self.errors_of("ran"))
                p.hint {
                    "Open the column that says so, and give each of its values a meaning. Semel doesn't guess. Look at the \
                     other columns too: a refunded payment may still have the status of a paid one."
                }
                @for (at, column) in columns { (self.values(at, column)) }
                details open[self.is_used(&["typed_values"])] {
                    summary { "Values that are not listed here" }
                    div.filter {
                        (self.column_select("typed_column", file))
                        (self.textarea("typed_values", html! { "Values, one in each line" }, ""))
                        label.long { "Rows with these values" (self.select("typed_meaning", [("", "Choose…"), ("ran", "took effect"), ("ignored", "are not about a request: ignore them")])) }
                    }
                }
                (self.checkbox("ran", "all", html! { "No column says so. Every row took effect, unless I have ruled it out above." }))
            }
        }
    }

    fn values(&self, at: usize, column: &Column) -> Html {
        let fields = Vec::from_iter(column.values.iter().map(|(value, _)| meaning_field(&column.heading, value)));
        let meanings = [
            ("", "Choose…"),
            ("ran", "It took effect"),
            ("held", "It failed, or is unclear: keep it held"),
            ("ignored", "It is not about a request: ignore it"),
        ];
        html! {
            details.values data-column=(column.heading) open[fields.iter().any(|field| self.form.given(field).is_some())] {
                summary.prose {
                    strong { (column.heading) } " "
                    @for (value, _) in column.values.iter().take(VALUES_FOLDED_MAX) { span.label { (sentence(&shown(value))) } " " }
                    @if column.values.len() > VALUES_FOLDED_MAX { "…" }
                }
                (self.errors_of(&column_field(at)))
                @for ((value, rows), field) in column.values.iter().zip(&fields) {
                    label data-value=(value) {
                        span.prose { (sentence(&shown(value))) span.hint { " in " (count(*rows)) (if *rows == 1 { " row" } else { " rows" }) } }
                        (self.select(field, meanings))
                    }
                }
            }
        }
    }

    fn outcome(&self, file: &Contents) -> Html {
        let needs = self.ways().iter().map(|(way, _)| way.needs).max().filter(|_| self.form.text("match") != "other");
        let is_asked = !file.has_verdicts && needs != Some(Needs::Nothing);
        let placeholder = format!("{{{{{}}}}}", file.columns.first().map_or("id", |column| &column.heading));
        let hint = html! { " " code { (placeholder) } " stands for the row's value in that column." };
        let example = format!(r#"{{"id": "{placeholder}"}}"#);
        let fields = html! {
            @if is_asked && needs == Some(Needs::Result) {
                p.hint { "The code goes on with this value, which can't be changed later. Write null if it returns nothing." }
                div.filter { (self.textarea("body", html! { "What it returns, as JSON." (hint) }, &example)) }
            } @else {
                p.hint { "Retries get this response, which can't be changed later. For a step, enter what it returns as the body." }
                div.filter {
                    (self.input("text", "status", "Status", "200", ""))
                    (self.input("text", "content_type", "Content type", "application/json", ""))
                    (self.text("location", "Location header, if it has one", &format!("/orders/{placeholder}")))
                }
                div.filter { (self.textarea("body", html! { "Body." (hint) }, &example)) }
                (self.checkbox("no_body", "1", html! { "It has no body" }))
            }
        };
        html! {
            @if is_asked {
                fieldset id="outcome" { legend { (Question::Outcome.label()) } (fields) }
            } @else {
                details open[self.is_used(&["body", "no_body", "location"]) || self.errors.has("status")] {
                    summary { (Question::Outcome.label()) span.hint { (if file.has_verdicts { " Only for rows that give none." } else { " Items need none." }) } }
                    (fields)
                }
            }
        }
    }

    fn period(&self, file: &Contents) -> Html {
        let is_needed = self.look.is_in_quarantine || file.has_verdicts && !file.has_export_time;
        let lacking = match &self.look.fits[..] {
            [fit] if fit.named < fit.held => format!(" ({})", count(fit.held - fit.named)),
            _ => String::new(),
        };
        html! {
            details id="period" open[is_needed || self.is_used(&["rest", "since", "as_of", "rows"])] {
                @if file.has_verdicts {
                    summary { "The period that you have checked" }
                    p.hint { "A verdict " code { "no_effect" } " counts only up to the time at which you began to check. An export of the queue has that time." }
                } @else {
                    summary { "Free the held requests that the file lacks" (lacking) span.hint { " Otherwise they stay held." } }
                    (self.checkbox("rest", "1", html! { "The requests that the file lacks did not happen. Let them run again." }))
                    p.hint {
                        "Only a complete file shows that, so this needs all three answers below. Take them from the \
                         provider, and subtract its reporting delay from the end. Requests that were held before the start are left out."
                    }
                }
                @if self.look.is_in_quarantine {
                    p.notice { "The cluster was restored from a backup. To find every lost request, say when the file starts." }
                }
                div.filter {
                    (self.time("since", Question::Since.label()))
                    (self.time("as_of", Question::AsOf.label()))
                    (self.text("rows", Question::Rows.label(), ""))
                }
            }
        }
    }

    fn filters(&self, file: &Contents) -> Html {
        let is_needed = !file.names_records && self.ways().is_empty();
        html! {
            details id="filters" open[is_needed || self.is_used(&FILTERS.map(|(field, ..)| field)) || self.is_used(&["until", "guests"])] {
                summary { "Only some of the held requests" }
                div.filter {
                    @for (field, label, example) in FILTERS { (self.text(field, label, example)) }
                    (self.time("until", "Held before"))
                }
                (self.checkbox("guests", "1", html! { "Only guests, whose requests have no principal" }))
            }
        }
    }
}
