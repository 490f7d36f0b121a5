//! The chart of new, replayed and refused claims on this node during the last hour.

use maud::{Html, html};
use semel_api::{
    auth::{Caller, Scope},
    http::admin::Observed,
    service::{
        Calls,
        traffic::{Claims as Counts, MINUTES as BARS, TENANTS_MAX},
    },
};
use semel_core::id::Tenant;

use super::{Console, units};

const SERIES: [&str; 3] = ["new", "replayed", "refused"];
/// The chart's own units.
const BAR_WIDTH: usize = 10;
const HEIGHT: f64 = 100.0;

/// The only tenant whose numbers a caller may see. None if it may see those of all.
pub(super) fn own_tenant(caller: &Caller) -> Option<&Tenant> {
    if let Scope::Tenant(tenant) = caller.scope() { Some(tenant) } else { None }
}

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) fn traffic_chart(&self, caller: &Caller) -> Html {
        chart(&self.seen.traffic.claims(own_tenant(caller)), &self.whose_traffic(caller))
    }

    /// Says whose calls are counted.
    pub(super) fn whose_traffic(&self, caller: &Caller) -> String {
        match own_tenant(caller) {
            None => "These numbers cover all tenants.".to_owned(),
            Some(tenant) if self.seen.traffic.leaves_out(tenant) => {
                format!(
                    "This tenant's calls are not counted, because a node counts at most {} tenants.",
                    units::count(TENANTS_MAX as u64)
                )
            }
            Some(tenant) => format!("These numbers cover only the tenant {}.", tenant.as_str()),
        }
    }
}

/// Stacked bars, the current minute last.
fn chart(minutes: &[Counts], whose: &str) -> Html {
    let peak = minutes.iter().map(|counts| counts.iter().sum::<u64>()).max().unwrap_or(0);
    let totals: Counts = std::array::from_fn(|at| minutes.iter().map(|counts| counts[at]).sum());
    let describe = |counts: &Counts| {
        SERIES
            .iter()
            .zip(counts)
            .map(|(name, count)| format!("{} {name}", units::count(*count)))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let height = |count: u64| HEIGHT * count as f64 / peak.max(1) as f64;
    html! {
        figure.traffic {
            figcaption {
                h2 { "Requests on this node in the last hour" }
                ul.legend {
                    @for (name, total) in SERIES.iter().zip(totals) {
                        li data-series=(name) { strong { (units::count(total)) } " " (name) }
                    }
                }
            }
            div.axis { @if peak == 0 { "No requests yet" } @else { (units::count(peak)) " a minute" } }
            svg viewBox={ "0 0 " (BARS * BAR_WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(describe(&totals)) {
                @for (ago, counts) in minutes.iter().rev().take(BARS).enumerate() {
                    g {
                        title { (ago) " min ago: " (describe(counts)) }
                        @for (at, name) in SERIES.iter().enumerate().filter(|(at, _)| counts[*at] > 0) {
                            rect data-series=(name) x=((BARS - 1 - ago) * BAR_WIDTH + 1) width=(BAR_WIDTH - 2)
                                y=(format!("{:.2}", HEIGHT - height(counts[..=at].iter().sum())))
                                height=(format!("{:.2}", height(counts[at]))) {}
                        }
                    }
                }
            }
            div.axis { span { "1 hour ago" } span { "30 minutes ago" } span { "now" } }
            p.hint { (whose) " Refused counts the retries of requests that are held, in progress or too old to replay, reused keys, and errors." }
        }
    }
}
