//! The page that tells what became of a key, and cancels it.

use maud::{Html, html};
use semel_api::{
    auth::Method,
    http::admin::Observed,
    service::{
        Calls,
        cancel::key_status::{KeyRequest, KeyState},
        request::Statement,
    },
};
use semel_core::{id::Key, refusal::Refusal};

use super::{
    Answer, Console,
    form::{Form, address},
    html::hidden,
    page::Page,
    session::Session,
    to,
};

const PATH: &str = "/console/key";
const FIELDS: [&str; 5] = ["tenant", "operation", "key", "principal", "guest"];

impl<C: Calls, O: Observed> Console<C, O> {
    fn key_request(session: &Session, form: &Form) -> Result<KeyRequest, Refusal> {
        let principal =
            Some(form.text("principal").trim()).filter(|id| !id.is_empty() || form.given("guest").is_some());
        Ok(KeyRequest {
            tenant: Self::tenant(session, form)?,
            principal: principal.map(str::to_owned),
            is_stored_principal: true,
            operations: vec![form.text("operation").trim().to_owned()],
            key: Key::parse(form.text("key").trim()).map_err(|error| Refusal::invalid(error.to_string()))?,
            reason: form.given("reason").map(|text| Statement::parse("reason", text.to_owned())).transpose()?,
        })
    }

    pub(super) async fn key(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        session.caller.permit(Method::History)?;
        page.heading("Check or cancel a key");
        page.push(question(form));
        if form.given("key").is_none() || form.given("operation").is_none() {
            return Ok(());
        }
        let answer = match self.calls.key_status(&session.caller, Self::key_request(session, form)?).await {
            Ok(answer) => answer,
            Err(refusal) => {
                page.push(super::page::error(&refusal));
                return Ok(());
            }
        };
        let text = match answer.state {
            KeyState::NotStarted => "Nothing has happened under this key. A request that arrives with it will run.",
            KeyState::InProgress => "A request with this key is running.",
            KeyState::Indeterminate => "A request with this key may have taken effect, so it can't be cancelled.",
            KeyState::Completed => "A request with this key has run, so it can't be cancelled.",
            KeyState::Cancelled => "This key is cancelled. Nothing has happened under it, and no request will run.",
        };
        let may_cancel = matches!(answer.state, KeyState::NotStarted | KeyState::InProgress)
            && [Method::Claim, Method::Resolve].into_iter().any(|method| session.caller.permit(method).is_ok());
        page.push(html! {
            p.card {
                (text)
                @if let Some(record) = &answer.record { " " a href=(address("/console/record", &record.id)) { "Open its record" } }
            }
            @if may_cancel {
                form.card method="post" action=(PATH) {
                    (hidden("csrf", &session.csrf))
                    @for name in FIELDS { (hidden(name, form.text(name))) }
                    p.hint { "Cancelling can't be undone. It succeeds only if no effect has begun." }
                    label { "Reason" input name="reason" required; }
                    button { "Cancel this key" }
                }
            }
        });
        Ok(())
    }

    pub(super) async fn cancel(&self, session: &Session, form: &Form) -> Answer {
        self.calls.cancel(&session.caller, Self::key_request(session, form)?).await?;
        Ok(to(&form.link(PATH, &FIELDS, &[])))
    }
}

fn question(form: &Form) -> Html {
    html! {
        form.filter method="get" action=(PATH) {
            @if let Some(tenant) = form.given("tenant") { (hidden("tenant", tenant)) }
            label { "Operation" input name="operation" value=(form.text("operation")) placeholder="POST /orders" required; }
            label { "Key" input name="key" value=(form.text("key")) required; }
            label { "User's id" input name="principal" value=(form.text("principal")); }
            label { input type="checkbox" name="guest" checked[form.given("guest").is_some()]; " Guest" }
            button { "Check" }
        }
    }
}
