//! Reads every object of a continuous backup.

use anyhow::Result;
use semel_core::id::Time;

use super::{
    Catalog,
    catalog::DATA,
    replay::{describe, download, other_history},
    segment::EntryId,
    snapshot,
};

/// The result of [`check`].
#[derive(Default)]
pub struct Report {
    /// The number of snapshots checked.
    pub snapshots: usize,
    /// The number of log segments checked.
    pub segments: usize,
    /// The periods that can be restored. An outage that outlasts the nodes' logs separates two of them.
    pub windows: Vec<(Time, Time)>,
    /// One message for each problem.
    pub damage: Vec<String>,
}

/// Checks each snapshot, each segment after the oldest snapshot, and that they form one history.
pub fn check(catalog: &Catalog) -> Report {
    let mut report = Report { snapshots: catalog.snapshots.len(), ..Report::default() };
    let store = &catalog.store;
    for name in &catalog.snapshots {
        let data = catalog.snapshot(*name).child(DATA);
        report.note(describe(catalog, *name).and_then(|(manifest, _)| snapshot::verify(&data, &manifest)));
    }
    let mut next = catalog.snapshots.first();
    while let Some(base) = next {
        let time = report.check_chain(catalog, base.last).unwrap_or(base.time);
        report.windows.push((base.time, time));
        let reach = catalog.reach(base.last.index);
        next = catalog.snapshots.iter().find(|name| name.last.index > reach);
        // A snapshot can be ahead of the log, which is uploaded separately.
        let logged = catalog.log.last().map(|name| name.last).max(catalog.head).map_or(0, |id| id.index);
        let is_recorded =
            catalog.log.iter().any(|name| name.is_gap && name.first <= reach + 1 && reach < name.last.index);
        if reach < logged && !(is_recorded && next.is_some()) {
            report.damage.push(format!("{store} has a gap: log entry {} is missing", reach + 1));
        }
    }
    report
}

impl Report {
    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.damage.push(format!("{error:#}"))).ok()
    }

    /// Returns the time of the last entry.
    fn check_chain(&mut self, catalog: &Catalog, mut last: EntryId) -> Option<Time> {
        let mut time = None;
        for (name, segment) in download(catalog, &catalog.chain(last.index)) {
            self.segments += 1;
            self.note(segment.and_then(|segment| {
                for entry in segment.following(last).ok_or_else(|| other_history(catalog, name))? {
                    time = time.max(entry.decode()?.map(|entry| entry.time));
                }
                Ok(())
            }));
            last = name.last;
        }
        time
    }
}
