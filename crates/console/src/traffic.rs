//! The chart of new, replayed and refused claims on this node during the last hour.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use maud::{Html, html};
use parking_lot::Mutex;
use semel_api::{http::admin::Observed, service::Calls};
use tokio::time::Instant;

use super::{Console, units};

const MINUTE: Duration = Duration::from_secs(60);
/// One bar a minute.
const BARS: usize = 60;
const SERIES: [&str; 3] = ["new", "replayed", "refused"];
/// The chart's own units.
const BAR_WIDTH: usize = 10;
const HEIGHT: f64 = 100.0;

/// Claims of each series since the node started.
type Counts = [u64; 3];

/// The counts at the start of each minute.
#[derive(Default)]
pub(super) struct Traffic(Mutex<VecDeque<Counts>>);

fn read(metrics: &str) -> Counts {
    let mut counts = Counts::default();
    let claims =
        metrics.lines().filter(|line| line.starts_with("semel_requests_total{") && line.contains("method=\"Claim\""));
    for line in claims {
        let series = ["answer=\"new\"", "answer=\"completed\""].iter().position(|answer| line.contains(answer));
        counts[series.unwrap_or(2)] += line.rsplit(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
    }
    counts
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// Starts sampling now, so that the console can show how an incident began.
    pub(super) fn watch_traffic(self: &Arc<Self>) {
        self.traffic.0.lock().push_back(Counts::default());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(sample(Arc::downgrade(self)));
        }
    }

    pub(super) fn traffic_chart(&self) -> Html {
        let mut samples: Vec<Counts> = self.traffic.0.lock().iter().copied().collect();
        samples.push(read(&self.node.metrics()));
        let minute = |pair: &[Counts]| std::array::from_fn(|at| pair[1][at].saturating_sub(pair[0][at]));
        chart(&samples.windows(2).map(minute).collect::<Vec<Counts>>())
    }
}

async fn sample<C: Calls, O: Observed>(console: Weak<Console<C, O>>) {
    let mut minutes = tokio::time::interval_at(Instant::now() + MINUTE, MINUTE);
    loop {
        minutes.tick().await;
        let Some(console) = console.upgrade() else { return };
        let counts = read(&console.node.metrics());
        let mut samples = console.traffic.0.lock();
        if samples.len() == BARS {
            samples.pop_front();
        }
        samples.push_back(counts);
    }
}

/// Stacked bars, the current minute last.
fn chart(minutes: &[Counts]) -> Html {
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
            p.hint { "Claims of all tenants. Refused counts held, running, conflicting and expired keys, and errors." }
        }
    }
}
