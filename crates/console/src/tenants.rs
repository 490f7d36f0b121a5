//! Tenants and their policies.

use maud::html;
use semel_api::{
    auth::{Method, Scope},
    http::admin::Observed,
    service::{Calls, request::GetPolicyRequest},
};
use semel_core::refusal::Refusal;

use super::{
    Console,
    form::Form,
    html::{hidden, table},
    page::Page,
    session::Session,
    units,
};

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn tenants(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        session.caller.permit(Method::GetPolicy)?;
        let tenant = Self::tenant(session, form)?;
        let request = GetPolicyRequest { tenant: tenant.clone(), operation: form.operation()? };
        let answer = self.calls.get_policy(&session.caller, request).await?;
        let mut rows = semel_api::http::policy_rows(answer);
        // `on_failure` has replaced this field, so it matters only where a policy still sets it.
        rows.retain(|(name, _, own)| name != "on_lapse" || !own.is_empty());
        let rows = rows.into_iter().map(|(name, effective, own)| {
            let value = |exact: &str| html! { span title=(exact) { (units::field(&name, exact)) } };
            [html! { code { (name) } }, value(if effective.is_empty() { "no limit" } else { &effective }), value(&own)]
        });
        page.heading("Tenants and policies");
        page.push(html! {
            @if *session.caller.scope() == Scope::Open {
                p {
                    @for name in self.node.tenants() {
                        a.label href=(form.link("/console/tenants", &[], &[("tenant", &name)])) { (name) } " "
                    }
                }
            }
            @if let Some(tenant) = &tenant { h2 { "Policy of tenant " (tenant.as_str()) } }
            form.filter {
                (hidden("tenant", form.text("tenant")))
                label { "Operation" input name="operation" value=(form.text("operation")) data-search; }
                button { "Show" }
            }
            (table(["Setting", "Effective value", "Override at this level"], rows))
            p.hint { "Change a policy with " code { "semel policy set" } "." }
        });
        Ok(())
    }
}
