//! The steps of a request, and the request of a step.

use maud::{Markup, html};
use semel_core::id::{RecordId, Time};

use super::{form::address, html::state_of, recovery::next_step};
use crate::service::steps::Step;

/// A link to a record, named by its operation.
pub(super) fn link(id: &RecordId) -> Markup {
    html! { a href=(address("/console/record", id)) { (id.operation.as_str()) } }
}

/// Each step with its state and what it waits for.
pub(super) fn table(steps: &[Step], now: Time) -> Markup {
    html! {
        h2 { "Steps" }
        table {
            thead { tr { th { "Step" } th { "State" } th { "Next" } } }
            tbody {
                @for Step { record, is_optional } in steps {
                    tr {
                        td { (link(&record.id)) @if *is_optional { span.hint { " (optional)" } } }
                        td { (state_of(record)) }
                        td { (next_step(record, now).unwrap_or_default()) }
                    }
                }
            }
        }
    }
}
