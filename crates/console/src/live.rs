//! Rates and latencies of this node, sampled while somebody looks. A tenant's token sees only that tenant's.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use maud::{Html, html};
use parking_lot::Mutex;
use semel_api::{
    auth::Method,
    http::admin::{Load, Observed},
    service::{Calls, traffic::Totals},
};
use semel_core::{id::Tenant, limits, refusal::Refusal};
use semel_runtime::task::spawn;
use tokio::time::Instant;

use super::{Console, html::table, page::Page, session::Session, traffic::own_tenant, units};

#[derive(Clone)]
struct Sample {
    at: Instant,
    calls: Totals,
    load: Load,
}

impl Sample {
    /// The calls a second since an earlier sample that had this answer, or any.
    fn rate(&self, earlier: &Self, answer: Option<&str>) -> f64 {
        let count = |sample: &Self| -> u64 {
            let answers = sample.calls.answers.iter();
            answers.filter(|(own, _)| answer.is_none_or(|answer| answer == **own)).map(|(_, count)| count).sum()
        };
        count(self).saturating_sub(count(earlier)) as f64 / (self.at - earlier.at).as_secs_f64().max(0.001)
    }
}

struct Series {
    samples: VecDeque<Sample>,
    looked: Instant,
}

/// The last minutes of samples of each tenant that somebody looks at, and under `None` those of all tenants.
#[derive(Default)]
pub(super) struct Samples(Mutex<BTreeMap<Option<Tenant>, Series>>);

impl<C: Calls, O: Observed> Console<C, O> {
    fn sample(&self, tenant: Option<&Tenant>) -> Sample {
        Sample { at: Instant::now(), calls: self.seen.traffic.totals(tenant), load: self.node.load(tenant) }
    }

    /// The samples so far. The first look starts the sampling.
    fn look(self: &Arc<Self>, tenant: Option<&Tenant>) -> Vec<Sample> {
        let (first, mut all) = (self.sample(tenant), self.samples.0.lock());
        let series = all.entry(tenant.cloned()).or_insert_with(|| {
            spawn(sampling(Arc::downgrade(self), tenant.cloned()));
            Series { looked: first.at, samples: [first].into() }
        });
        series.looked = Instant::now();
        series.samples.iter().cloned().collect()
    }

    pub(super) fn live(self: &Arc<Self>, session: &Session, page: &mut Page) -> Result<(), Refusal> {
        let caller = &*session.caller;
        let samples = self.look(own_tenant(caller));
        page.heading("Live");
        page.refresh(5);
        let between = |value: &dyn Fn(&Sample, &Sample) -> f64| {
            Vec::from_iter(samples.windows(2).map(|pair| value(&pair[0], &pair[1])))
        };
        let latency = |share| {
            between(&|old, new| new.calls.latency(&old.calls, share).unwrap_or_default().as_secs_f64() * 1000.0)
        };
        let load = |value: fn(&Load) -> Option<u64>| {
            Vec::from_iter(samples.iter().filter_map(|it| Some(value(&it.load)? as f64)))
        };
        let waiters = load(|load| load.waiters);
        // As in the API, only those who may list all of a tenant's records learn how many there are.
        let may_count =
            own_tenant(caller).is_none() || (caller.permit(Method::List).is_ok() && caller.allows_every_operation());
        page.push(html! {
            p.hint { (self.whose_traffic(caller)) " Latency leaves out the calls that wait for work, for a result or for another attempt." }
            div.plots {
                (plot("Requests per second", &between(&|old, new| new.rate(old, None))))
                (plot("p50 latency (ms)", &latency(0.5)))
                (plot("p99 latency (ms)", &latency(0.99)))
                @if !waiters.is_empty() { (plot("Waiting claims", &waiters)) }
                @if may_count {
                    (plot("Records in progress", &load(|load| Some(load.in_progress))))
                    (plot("Held requests", &load(|load| Some(load.held))))
                }
            }
        });
        if let [.., earlier, last] = &samples[..] {
            let rows = last.calls.answers.iter().map(|(answer, count)| {
                let name =
                    if *answer == "indeterminate" { "unknown outcome".to_owned() } else { answer.replace('_', " ") };
                [name, format!("{:.1}", last.rate(earlier, Some(answer))), units::count(*count)]
                    .map(|text| html! { (text) })
            });
            page.push(html! { h2 { "Responses" } (table(["Result", "Per second", "Since node start"], rows)) });
        } else {
            page.push(html! { p.hint { "Collecting data. Rates appear in a few seconds." } });
        }
        Ok(())
    }
}

/// Ends with the console, and some time after the last look.
async fn sampling<C: Calls, O: Observed>(console: Weak<Console<C, O>>, tenant: Option<Tenant>) {
    loop {
        tokio::time::sleep(Duration::from_secs(limits::CONSOLE_SAMPLE_S)).await;
        let Some(console) = console.upgrade() else { return };
        let (sample, mut all) = (console.sample(tenant.as_ref()), console.samples.0.lock());
        let idle = Duration::from_secs(limits::CONSOLE_IDLE_S);
        let Some(series) = all.get_mut(&tenant).filter(|series| series.looked.elapsed() <= idle) else {
            all.remove(&tenant);
            return;
        };
        if series.samples.len() >= limits::CONSOLE_SAMPLES_MAX {
            series.samples.pop_front();
        }
        series.samples.push_back(sample);
    }
}

/// A sparkline with its latest value.
fn plot(title: &str, values: &[f64]) -> Html {
    let last = values.last().copied().unwrap_or_default();
    let most = values.iter().copied().fold(0.0_f64, f64::max);
    let step = 120.0 / (limits::CONSOLE_SAMPLES_MAX as f64 - 1.0);
    let first = 120.0 - step * (values.len().saturating_sub(1)) as f64;
    let points = values.iter().enumerate().map(|(at, value)| {
        let height = if most > 0.0 { 30.0 * value / most } else { 0.0 };
        format!("{:.1},{:.1}", first + step * at as f64, 31.0 - height)
    });
    let description = format!("{title}: {}, peak {}", short(last), short(most));
    html! {
        figure {
            figcaption { (title) " " strong { (short(last)) } }
            svg viewBox="0 0 120 32" preserveAspectRatio="none" role="img" aria-label=(description) {
                polyline points=(points.collect::<Vec<_>>().join(" ")) {}
            }
        }
    }
}

fn short(value: f64) -> String {
    if value >= 100.0 || value == value.trunc() { units::count(value.round() as u64) } else { format!("{value:.2}") }
}
