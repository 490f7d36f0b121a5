//! The forms on a request's page. They offer what [`semel_api::service::held::triage`] says will work.

use maud::{Html, html};
use semel_api::{
    auth::Method,
    service::{
        answer::Record,
        command::terms::downstream_uuid,
        describe::{
            advice::quoted,
            entry::{Entry, Kind},
            view::View,
        },
        held::triage::Action,
        request::Verdict,
    },
};
use semel_core::{id::Time, limits};
use semel_records::data::{OnFailure, OutcomeKind, StateWord};
use semel_runtime::entropy;

use super::{
    content,
    form::{encoded, identity},
    html::{hidden, relative, sentence, timestamp},
    pending::Waiting,
    resolve::{proposal, response_fields, verdict_fields},
    session::Session,
    typed::Typed,
    units,
};

/// A record that takes a verdict: the request, or one of its steps.
pub(super) struct Question<'a> {
    pub record: &'a Record,
    pub kind: Kind,
    pub is_optional: bool,
    /// Whether the request waits for this verdict. Otherwise its form is folded.
    pub is_urgent: bool,
    /// A verdict that needs a second person.
    pub waiting: Option<Waiting>,
    /// What this step has returned in another request.
    pub shape: Option<String>,
}

/// The forms of one page.
pub(super) struct Forms<'a> {
    pub session: &'a Session,
    pub request: &'a Record,
    pub view: &'a View,
    pub two_person: bool,
    pub now: Time,
    pub typed: Typed<'a>,
}

impl Forms<'_> {
    pub(super) fn render(&self, questions: &[Question<'_>]) -> Html {
        let (given, open): (Vec<_>, Vec<_>) = questions.iter().partition(|one| is_correctable(one.record));
        let (by_hand, effects): (Vec<_>, Vec<_>) = open.into_iter().partition(|one| one.record.recovery.has_steps);
        let calls =
            |action| self.view.calls_to_continue().filter(move |call| call.record.recovery.triage.offers(action));
        let request = self.view.subject();
        html! {
            @for call in calls(Action::RunItems) { div.card { (self.running_items(call)) } }
            @for call in calls(Action::HoldItems) {
                div.card {
                    (self.steer(call, Action::HoldItems, "Hold the unknown items of", html! {
                        p { "Each unknown item is held, also those that never ran. None runs until a person has settled it, as with the provider's export." }
                    }))
                }
            }
            @for question in effects.iter().filter(|one| one.is_urgent) { (self.verdict(question)) }
            @for question in given {
                details.card.correct open[question.is_urgent || question.waiting.is_some() || self.typed_verdict(question.record).is_some()] {
                    summary.prose { "Correct the value of " (self.name(question.record)) }
                    (self.verdict(question))
                }
            }
            @for call in calls(Action::Continue) {
                div.card { (self.steer(call, Action::Continue, "Continue", html! { p { (self.way_on(call)) } })) }
            }
            @for call in calls(Action::SkipSteps) { div.card { (self.skipping(call)) } }
            @if self.request.recovery.triage.offers(Action::Stop) {
                details.card id="stop" open[self.typed_reason(request, Action::Stop).is_some()] {
                    summary { "Stop this request" }
                    (self.steer(request, Action::Stop, "Stop", html! {
                        p { "No further step starts until you continue it. A running step may still finish, and nothing is undone." }
                    }))
                }
            }
            @for question in effects.iter().filter(|one| !one.is_urgent) {
                details.card open[question.waiting.is_some() || self.typed_verdict(question.record).is_some()] {
                    summary.prose { "Settle " (self.name(question.record)) " by hand" }
                    (self.verdict(question))
                }
            }
            @for question in by_hand {
                details.card id="by-hand" open[question.waiting.is_some() || self.typed_verdict(question.record).is_some()] {
                    summary { "End this request by hand" }
                    p { "Once it has a result, its remaining steps never run, and nothing is undone." }
                    (self.verdict(question))
                }
            }
        }
    }

    /// The name that tells a record from all others on the page.
    fn name(&self, record: &Record) -> Html {
        sentence(self.view.full_name_of(&record.id))
    }

    fn way_on(&self, call: &Entry) -> &'static str {
        let mut steps = self.view.entries.iter().filter(|step| step.request.as_ref() == Some(&call.record.id));
        match steps.any(Entry::has_conflict) {
            true => "Let it go on. Of different items that have one id, only the first runs.",
            false => "Let it go on after the steps that are done.",
        }
    }

    fn typed_verdict(&self, record: &Record) -> Typed<'_> {
        self.typed.having("evidence").with(&identity(&record.id))
    }

    fn typed_reason(&self, call: &Entry, action: Action) -> Typed<'_> {
        self.typed.with(&[("decision", action.as_str())]).with(&identity(&call.record.id))
    }

    /// The fields that name a record, and the request to return to. A corrected form keeps the version that was checked.
    fn target(&self, record: &Record, typed: Typed<'_>) -> Html {
        html! {
            (hidden("csrf", &self.session.csrf))
            @for (name, value) in identity(&record.id) { (hidden(name, value)) }
            (hidden("version", typed.text_or("version", &record.version.to_string())))
            (hidden("subject", self.view.full_name_of(&record.id)))
            (hidden("page", &encoded(&self.request.id)))
        }
    }

    /// The call's name follows `button`.
    fn steer(&self, call: &Entry, action: Action, button: &str, explanation: Html) -> Html {
        let typed = self.typed_reason(call, action);
        html! {
            form.steer method="post" action="/console/steer" {
                (self.target(&call.record, typed))
                (hidden("request_id", &entropy::uuid().hyphenated()))
                (explanation)
                label { "Why? (required)" input name="reason" value=(typed.text_or("reason", "")) required maxlength=(limits::STATEMENT_BYTES_MAX); }
                button.prose name="decision" value=(action.as_str()) { (button) " " (self.name(&call.record)) }
            }
        }
    }

    fn skipping(&self, call: &Entry) -> Html {
        let skipped = call.record.recovery.steps.iter().filter(|step| step.is_unreached);
        let names: Vec<_> = skipped.map(|step| self.view.name_of(&step.record.id)).collect();
        let warning = html! {
            p.prose {
                "The code of " (self.name(&call.record)) " no longer reaches "
                @if names.is_empty() { "a step of an earlier attempt" } @else { strong { (names.join(", ")) } }
                ". Ask a developer why. " strong { "If a step was only renamed, continuing runs it a second time." }
                " If it was a fallback, the step that it replaced may run too."
            }
        };
        if self.two_person {
            let command = continue_command(&call.record, "--skip-steps");
            return html! { (warning) p.hint.prose { "One person alone can't skip steps here. Use " code { (command) } "." } };
        }
        let consent = html! { (warning) label { input type="checkbox" name="removed" value="1" required; " It was removed on purpose" } };
        self.steer(call, Action::SkipSteps, "Skip and continue", consent)
    }

    fn running_items(&self, call: &Entry) -> Html {
        let warning = html! {
            p.prose { "Every unknown item of " (self.name(&call.record)) " runs. " strong { "Those that ran after the backup run a second time." } }
        };
        if self.two_person {
            let command = continue_command(&call.record, "--unknown-items=run");
            return html! { (warning) p.hint.prose { "One person alone can't run them here. Use " code { (command) } "." } };
        }
        let consent = html! { (warning) label { input type="checkbox" name="may_repeat" value="1" required; " They may run twice" } };
        self.steer(call, Action::RunItems, "Run the unknown items of", consent)
    }

    fn verdict(&self, question: &Question<'_>) -> Html {
        let (record, user) = (question.record, self.session.caller.actor(None));
        let typed = self.typed_verdict(record);
        let (subject, people) = (self.name(record), &self.session.people);
        if let Some(other) = record.investigation.as_ref().filter(|running| running.actor != user) {
            return html! { p.card.prose { (people.name(&other.actor)) " is checking " (subject) ". That reservation ends " (relative(other.deadline, self.now)) "." } };
        }
        html! {
            @if let Some(waiting) = &question.waiting {
                form.card method="post" action="/console/resolve" {
                    (self.target(record, Typed::default()))
                    (hidden("proposal", &waiting.id))
                    p.prose { "About " (subject) ":" }
                    (proposal(waiting, people))
                    @if let Verdict::Completed(outcome) | Verdict::Corrected(outcome) = &waiting.request.verdict {
                        @if self.session.caller.permit(Method::GetOutcome).is_ok() { (content::body(&outcome.body.0)) }
                    }
                    @if waiting.by == user {
                        p.hint { "A second person must confirm this verdict." }
                    } @else {
                        button.prose name="verdict" value="confirm" { "Confirm the verdict on " (subject) }
                    }
                }
            }
            @if question.waiting.as_ref().is_none_or(|waiting| waiting.by == user) {
                form.card.verdict method="post" action="/console/resolve" {
                    (self.target(record, typed))
                    @if is_correctable(record) {
                        (correction_fields(question, &subject, typed))
                    } @else {
                        (verdict_fields(&subject, self.choices(question, typed), self.two_person, typed))
                    }
                    @if let Some(own) = &record.investigation {
                        span.hint { " Your reservation ends " (relative(own.deadline, self.now)) "." }
                    // The store keeps no reservation for an abandoned record.
                    } @else if record.state == StateWord::Indeterminate {
                        " "
                        button.quiet formaction="/console/investigate" formnovalidate
                            title="Keeps resolvers and other people from changing it while you check" {
                            "Reserve for " (units::duration(limits::CONSOLE_INVESTIGATION_MS.into()))
                        }
                    }
                }
            }
        }
    }

    fn choices(&self, question: &Question<'_>, typed: Typed<'_>) -> Html {
        let (record, request) = (question.record, self.request);
        let (triage, is_step) = (&record.recovery.triage, record.id != request.id || question.kind == Kind::Item);
        html! {
            (where_to_look(record))
            label { (typed.verdict("completed")) " " strong { "It happened." } }
            @if question.kind == Kind::Item || question.is_optional && (request.recovery.is_durable || request.completed_at.is_some()) {
                // No code will read its result.
                (hidden("result", "null"))
            } @else if is_step || record.recovery.is_durable {
                (result_field(question.shape.as_deref(), typed))
            } @else {
                (response_fields(typed))
            }
            @if triage.offers(Action::NoEffect) {
                label {
                    (typed.verdict("no_effect")) " " strong { "It didn't happen," } " and it never will. "
                    @if is_step { "The step runs again." } @else { "A retry may run." }
                }
            } @else if let Some(at) = triage.no_effect_at {
                p.notice { "If you can't find it, it may still be on its way. Reload this page " (relative(at.plus_ms(1000), self.now)) ", and then look again." }
            } @else if !record.recovery.has_steps {
                p.notice {
                    "Nothing will run this step again. If it didn't happen and is still wanted, do it by hand. "
                    @if triage.offers(Action::Declined) {
                        "If it is not wanted, drop it with “It was refused”. If it took effect after its undo, undo it by hand."
                    } @else {
                        "In any case, close it with “It happened”."
                    }
                }
            }
            @if triage.offers(Action::Declined) && !(is_step && triage.no_effect_at.is_some()) {
                label {
                    (typed.verdict("declined")) " " strong { "It was refused" } " for good, like a declined card. "
                    @if question.is_optional { "The step is dropped." } @else if is_step { "The code handles it." }
                }
                div.of { label { "The refusal's data as JSON, if the code or the caller needs any" textarea name="refusal" rows="1" data-checked { (typed.lines("refusal")) } } }
            }
        }
    }
}

/// For a decision that the console doesn't let one person make.
fn continue_command(call: &Record, flag: &str) -> String {
    let (id, version) = (&call.id, call.version);
    let (tenant, principal) = (quoted(id.tenant.as_str()), id.principal.as_str());
    let principal = if principal.is_empty() { String::new() } else { format!(" --principal={}", quoted(principal)) };
    let name = [id.operation.as_str(), id.key.as_str()].map(quoted).join(" ");
    format!("semel continue {flag} --version={version} --reason=TEXT --tenant={tenant}{principal} -- {name}")
}

fn is_correctable(step: &Record) -> bool {
    step.recovery.triage.offers(Action::Correct)
}

/// A result stays a result, and a refusal a refusal.
fn correction_fields(question: &Question<'_>, subject: &Html, typed: Typed<'_>) -> Html {
    let is_refusal = question.record.outcome_kind == Some(OutcomeKind::Refusal);
    let (name, label) = if is_refusal { ("refusal", "The refusal's data") } else { ("result", "What it returned") };
    html! {
        (hidden("request_id", &entropy::uuid().hyphenated()))
        (hidden("verdict", "correct"))
        p { "A verdict gave this step its value. You can replace that until the next step begins." }
        label { (label) ", as JSON" textarea name=(name) rows="2" required data-checked { (typed.lines(name)) } }
        @if let Some(shape) = question.shape.as_ref().filter(|_| !is_refusal) {
            div.hint.prose { (usual_shape(shape, typed)) }
        }
        label {
            "Evidence: what was wrong? (required)"
            textarea name="evidence" rows="2" required maxlength=(limits::STATEMENT_BYTES_MAX) { (typed.lines("evidence")) }
        }
        button.prose { "Correct " (subject) }
    }
}

/// A result of another shape is refused unless the box is ticked.
fn usual_shape(shape: &str, typed: Typed<'_>) -> Html {
    html! {
        "In another request, it returned " code.shape { (shape) }
        (hidden("shape", shape))
        label { (typed.checkbox("other_shape")) " This result has another form" }
    }
}

fn result_field(shape: Option<&str>, typed: Typed<'_>) -> Html {
    html! {
        div.of {
            label { "What did it return? Write it as JSON. It is final once a later step or a caller has used it." textarea name="result" rows="2" data-checked { (typed.lines("result")) } }
            div.hint.prose {
                @if let Some(shape) = shape {
                    (usual_shape(shape, typed))
                } @else {
                    "Text needs double quotes, as in " code { "\"sh_1\"" } ". Write " code { "null" } " only if it returns nothing."
                }
            }
        }
    }
}

/// What to search the provider's records for.
fn where_to_look(record: &Record) -> Html {
    html! {
        @if !record.recovery.has_steps {
            div.hint.prose {
                @if let Some(from) = record.recovery.freeing.may_act_from { "Look for it from " (timestamp(from)) " on." }
                details open[record.recovery.outlook.is_some_and(|next| next.on_failure == OnFailure::Resend)] {
                    summary { "Its idempotency key at the provider, if it sends one" }
                    code { (record.downstream_key) } " or " code { (downstream_uuid(&record.downstream_key)) }
                }
            }
        }
    }
}
