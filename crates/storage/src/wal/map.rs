//! The log's sparse in-memory index, from an entry's index to its segment and offset.
//!
//! It does no I/O. The writer feeds it the frames that it has synced, recovery feeds it the frames that it reads, and
//! both arrive at the same index.
//!
//! To stay small, it stores one offset (a *point*) for every [`WAL_POINT_BYTES`] of frames, and one pair for each run
//! of entries with the same term. A reader scans forward from the nearest point. An *extent* is the index of one
//! segment.
//!
//! Invariants:
//! - M1 `first <= next`. The entries are exactly `first..next`. Those below `first` were purged or never existed.
//! - M2 Extents are ordered by their segments' sequence numbers, and their `next` never decreases.
//! - M3 The entries between two points of an extent are consecutive, with no truncated entry among them.

use std::{collections::VecDeque, sync::Arc};

use semel_core::limits::WAL_POINT_BYTES;

use super::segment::{Footer, Point, Segment};

/// The indexes that exist: `first..next`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) first: u64,
    pub(super) next: u64,
    /// One above the last purged entry, or 0 if none was purged. It equals `first`, unless the log began at a higher
    /// index.
    pub(super) floor: u64,
}

impl Bounds {
    /// Whether an entry with this index may come next. A log that never had an entry may begin at any index.
    pub(super) fn accepts(&self, index: u64) -> bool {
        index == self.next || *self == Self::default()
    }

    pub(super) fn entry(&mut self, index: u64) {
        if self.first == self.next {
            self.first = index;
        }
        self.next = index + 1;
    }

    /// Discards the entries from `from` on, but never moves below the purge point. Returns the new `next`. During
    /// recovery, `from` can be below `first`, if the segments that held the truncated entries have already been
    /// deleted.
    pub(super) fn truncate(&mut self, from: u64) -> u64 {
        self.next = self.next.min(from.max(self.floor));
        self.first = self.first.min(self.next);
        self.next
    }

    pub(super) fn purge(&mut self, upto: u64) {
        self.floor = self.floor.max(upto + 1);
        self.first = self.first.max(self.floor);
        self.next = self.next.max(self.first);
    }
}

struct Extent {
    segment: Arc<Segment>,
    first: u64,
    next: u64,
    points: Vec<Point>,
    /// Where its synced frames end.
    end: u64,
}

/// A range of consecutive entries in one segment, starting at an index point.
pub(super) struct Run {
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u64,
    /// The first index after the run.
    pub(super) until: u64,
    pub(super) end: u64,
}

/// A segment and the end of its synced frames, for the scrub.
#[derive(Clone)]
pub(super) struct Extract {
    pub(super) segment: Arc<Segment>,
    pub(super) end: u64,
}

#[derive(Default)]
pub(super) struct Map {
    pub(super) bounds: Bounds,
    /// Index and term of the newest purge.
    pub(super) purged: Option<(u64, u64)>,
    extents: VecDeque<Extent>,
    /// First index and term of each run of entries of one term.
    terms: VecDeque<(u64, u64)>,
    /// Whether the next entry needs a new point, because the entry before it on disk isn't its predecessor in the log
    /// (M3).
    fresh: bool,
}

impl Map {
    /// The term of the last entry, or of the last purged one; 0 if there was none.
    pub(super) fn last_term(&self) -> u64 {
        match self.terms.back() {
            Some((_, term)) => *term,
            None => self.purged.map_or(0, |(_, term)| term),
        }
    }

    /// Adds a newly started segment, whose frames end at `end`.
    pub(super) fn begin(&mut self, segment: Arc<Segment>, end: u64) {
        let next = self.bounds.next;
        self.extents.push_back(Extent { segment, first: next, next, points: Vec::new(), end });
    }

    /// Adds a sealed segment from its footer.
    pub(super) fn sealed(&mut self, segment: Arc<Segment>, footer: &Footer) {
        self.void(footer.first);
        if self.bounds.first == self.bounds.next {
            self.bounds.first = footer.points.first().map_or(footer.next, |point| point.index);
        }
        self.bounds.next = footer.next;
        for (first, term) in &footer.terms {
            self.term_runs_on(*first, *term);
        }
        self.extents.push_back(Extent {
            segment,
            first: footer.first,
            next: footer.next,
            points: footer.points.clone(),
            end: footer.end,
        });
    }

    /// Adds an entry whose frame begins at `offset` in the newest segment.
    pub(super) fn entry(&mut self, index: u64, term: u64, offset: u64) {
        if index > self.bounds.next {
            self.jump(index);
        }
        self.bounds.entry(index);
        self.term_runs_on(index, term);
        let fresh = std::mem::take(&mut self.fresh);
        let extent = self.newest();
        extent.next = index + 1;
        if fresh || extent.points.last().is_none_or(|point| offset - point.offset >= WAL_POINT_BYTES) {
            extent.points.push(Point { index, offset });
        }
    }

    /// Discards the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        let from = self.bounds.truncate(from);
        self.void(from);
        let extent = self.newest();
        extent.first = extent.first.min(from);
    }

    /// Entries up to `upto` are no longer needed.
    pub(super) fn purge(&mut self, upto: u64, term: u64) {
        if self.purged.is_some_and(|(index, _)| index >= upto) {
            return;
        }
        self.purged = Some((upto, term));
        if upto >= self.bounds.next {
            self.jump(upto + 1);
        }
        self.bounds.purge(upto);
        while self.terms.len() > 1 && self.terms[1].0 <= self.bounds.first {
            self.terms.pop_front();
        }
        if self.bounds.first == self.bounds.next {
            self.terms.clear();
        }
    }

    /// Records that the newest segment is synced up to `end`.
    pub(super) fn synced(&mut self, end: u64) {
        self.newest().end = end;
    }

    /// Removes and returns the oldest segments whose entries are all purged. The newest segment always stays.
    pub(super) fn retire(&mut self) -> Vec<Arc<Segment>> {
        let Some((upto, _)) = self.purged else { return Vec::new() };
        let mut retired = Vec::new();
        // Decide by the index at which the next segment started, not by the entries that this one still has. A later
        // truncation lowers the latter, and its frame must not outlive the entries that it discarded.
        while self.extents.len() > 1 && self.extents[1].segment.header.first_index <= upto + 1 {
            retired.extend(self.extents.pop_front().map(|extent| extent.segment));
        }
        retired
    }

    pub(super) fn bytes_from(&self, index: u64) -> u64 {
        let bytes =
            |extent: &Extent| Some(extent.end - extent.points.iter().find(|point| point.index >= index)?.offset);
        self.extents.iter().filter_map(bytes).sum()
    }

    /// The run that contains the entry `index`.
    pub(super) fn run(&self, index: u64) -> Option<Run> {
        if index < self.bounds.first || index >= self.bounds.next {
            return None;
        }
        let extent = &self.extents[self.extents.partition_point(|extent| extent.next <= index)];
        let at = extent.points.partition_point(|point| point.index <= index).checked_sub(1)?;
        Some(Run {
            segment: extent.segment.clone(),
            offset: extent.points[at].offset,
            until: extent.points.get(at + 1).map_or(extent.next, |point| point.index),
            end: extent.end,
        })
    }

    /// The term of an entry that exists.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index < self.bounds.first || index >= self.bounds.next {
            return None;
        }
        let at = self.terms.partition_point(|(first, _)| *first <= index).checked_sub(1)?;
        Some(self.terms[at].1)
    }

    /// The footer that the newest segment would get now. It lists only the terms of that segment's entries.
    pub(super) fn footer(&self) -> Footer {
        let extent = self.extents.back().expect("a log has a segment from its creation on");
        let at = self.terms.partition_point(|(first, _)| *first <= extent.first).saturating_sub(1);
        let mut terms: Vec<(u64, u64)> = Vec::new();
        if extent.first < extent.next {
            terms.extend(self.terms.range(at..).map(|(first, term)| (*first.max(&extent.first), *term)));
        }
        let header = &extent.segment.header;
        Footer {
            sequence: header.sequence,
            salt: header.salt,
            first: extent.first,
            next: self.bounds.next,
            last_term: self.last_term(),
            end: extent.end,
            terms,
            points: extent.points.clone(),
        }
    }

    /// Upper bounds for the numbers of term runs and points in the newest segment's footer.
    pub(super) fn footer_counts(&self) -> (usize, usize) {
        let points = self.extents.back().map_or(0, |extent| extent.points.len());
        let first = self.extents.back().map_or(0, |extent| extent.first);
        (self.terms.len() - self.terms.partition_point(|(from, _)| *from < first) + 1, points)
    }

    /// The number of segments in use, including the one being written.
    pub(super) fn segments(&self) -> usize {
        self.extents.len()
    }

    /// The first index of the newest segment.
    pub(super) fn newest_first(&self) -> u64 {
        self.extents.back().map_or(0, |extent| extent.segment.header.first_index)
    }

    /// The segments from the oldest on.
    pub(super) fn extracts(&self) -> Vec<Extract> {
        let of = |extent: &Extent| Extract { segment: extent.segment.clone(), end: extent.end };
        self.extents.iter().map(of).collect()
    }

    fn term_runs_on(&mut self, index: u64, term: u64) {
        if self.terms.back().is_none_or(|(_, last)| *last != term) {
            self.terms.push_back((index, term));
        }
    }

    fn newest(&mut self) -> &mut Extent {
        self.extents.back_mut().expect("a log has a segment from its creation on")
    }

    /// Removes the entries from `from` on from the index.
    fn void(&mut self, from: u64) {
        for extent in self.extents.iter_mut().rev().take_while(|extent| extent.next > from) {
            extent.next = from;
            extent.first = extent.first.min(from);
            let kept = extent.points.partition_point(|point| point.index < from);
            extent.points.truncate(kept);
        }
        while self.terms.back().is_some_and(|(first, _)| *first >= from) {
            self.terms.pop_back();
        }
        self.bounds.next = self.bounds.next.min(from);
        self.bounds.first = self.bounds.first.min(from);
        if self.bounds.first == self.bounds.next {
            // No entry is left, but a term run that began among the purged entries would survive the loop above.
            self.terms.clear();
        }
        self.fresh = true;
    }

    /// Empties the log and continues at `index`. The newest extent keeps its `first`, so that entries which it
    /// truncated in earlier segments stay truncated.
    fn jump(&mut self, index: u64) {
        (self.bounds.first, self.bounds.next) = (index, index);
        self.terms.clear();
        self.fresh = true;
        let extent = self.newest();
        extent.next = index;
        extent.points.clear();
    }
}
