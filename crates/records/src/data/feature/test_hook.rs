//! Lets a test see which level checks a piece of code makes, and force the answer of one.

use std::{cell::RefCell, collections::BTreeSet, panic::Location};

use super::{Feature, Globals};

/// The file and line of a call of [`Feature::is_on`].
pub(crate) type Site = (&'static str, u32);

/// A check that was made, with the cluster's level at the time and the answer that this level gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Asked {
    pub site: Site,
    pub level: u32,
    pub is_on: bool,
}

struct Watch {
    forced: Option<(Site, bool)>,
    asked: BTreeSet<Asked>,
}

thread_local! {
    static WATCH: RefCell<Option<Watch>> = const { RefCell::new(None) };
}

/// Runs `work`, in which one site may have a fixed answer. Returns its result and the checks that it made.
pub(crate) fn watch<T>(forced: Option<(Site, bool)>, work: impl FnOnce() -> T) -> (T, BTreeSet<Asked>) {
    WATCH.set(Some(Watch { forced, asked: BTreeSet::new() }));
    let result = work();
    (result, WATCH.take().expect("watches are not nested").asked)
}

/// Notes a check, and returns its answer if that is forced.
#[track_caller]
pub(super) fn ask(feature: Feature, globals: &Globals) -> Option<bool> {
    let site = (Location::caller().file(), Location::caller().line());
    WATCH.with_borrow_mut(|watch| {
        let watch = watch.as_mut()?;
        let level = globals.formed.as_ref().map_or(0, |formed| formed.feature_level);
        watch.asked.insert(Asked { site, level, is_on: level >= feature.level() });
        watch.forced.filter(|(forced, _)| *forced == site).map(|(_, answer)| answer)
    })
}
