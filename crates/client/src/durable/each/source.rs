//! Reads the application's items, and leaves out those that have finished or have been read before.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{DefaultHasher, Hash, Hasher},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::Stream;

use crate::{IntoFailure, NeedsPerson, StepError, StepFailure, stored::item_ids::ItemIds};

/// After skipping so many items in a row, the source lets other tasks run.
const SKIPS_MAX: usize = 256;

/// An item as the application has given it.
pub(super) struct Row<T> {
    pub(super) id: String,
    pub(super) value: T,
    /// The key of its record.
    pub(super) key: String,
    /// Whether a `Retry-After` has given it a second try in this pass.
    pub(super) is_retried: bool,
}

pub(super) struct Source<'a, S> {
    step: &'a str,
    /// The step's downstream key.
    prefix: String,
    /// None once they have ended.
    items: Option<Pin<Box<S>>>,
    /// The hash of each item that was read, and None for a finished one that was not.
    known: HashMap<[u8; 16], Option<u64>>,
    /// What has ended it early. `Later` is a pause.
    pub(super) failure: Option<StepFailure>,
    /// The first id that two different items have had.
    pub(super) conflict: Option<String>,
}

impl<'a, T: Hash, E: IntoFailure, S: Stream<Item = Result<(String, T), E>>> Source<'a, S> {
    pub(super) fn new(step: &'a str, prefix: String, items: Pin<Box<S>>) -> Self {
        Self { step, prefix, items: Some(items), known: HashMap::new(), failure: None, conflict: None }
    }

    pub(super) fn skip(&mut self, finished_keys: &[String]) {
        self.known.extend(finished_keys.iter().filter_map(|key| Some((short(key)?, None))));
    }

    pub(super) fn has_ended(&self) -> bool {
        self.items.is_none()
    }

    /// Drops the items, and so frees what they hold, such as a database connection.
    pub(super) fn close(&mut self) {
        self.items = None;
    }

    /// The next item that may have to run.
    pub(super) fn poll_row(&mut self, cx: &mut Context<'_>) -> Poll<Option<Row<T>>> {
        for _ in 0..SKIPS_MAX {
            let Some(items) = &mut self.items else { return Poll::Ready(None) };
            match ready!(items.as_mut().poll_next(cx)) {
                Some(Ok((id, _))) if id.is_empty() => self.refuse("an item has an empty id; give each its own"),
                Some(Ok((id, value))) => {
                    if let Some(row) = self.unless_known(id, value) {
                        return Poll::Ready(Some(row));
                    }
                }
                Some(Err(error)) => match error.into_failure().refusal() {
                    Err(failure) if failure.get::<NeedsPerson>().is_none() => self.fail(failure),
                    _ => self.refuse("its items have returned Declined or NeedsPerson; return that from its function"),
                },
                None => self.close(),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn refuse(&mut self, problem: &str) {
        self.fail(StepError::misuse(self.step, problem).into());
    }

    fn fail(&mut self, failure: StepFailure) {
        self.failure = Some(failure);
        self.close();
    }

    fn unless_known(&mut self, id: String, value: T) -> Option<Row<T>> {
        let (key, mut hasher) = (ItemIds::default().and(&id).key(&self.prefix), DefaultHasher::new());
        value.hash(&mut hasher);
        let hash = hasher.finish();
        match self.known.entry(short(&key).expect("an item's key ends with a digest")) {
            Entry::Vacant(new) => {
                new.insert(Some(hash));
                Some(Row { id, value, key, is_retried: false })
            }
            Entry::Occupied(mut first) => {
                if *first.get_mut().get_or_insert(hash) != hash {
                    tracing::warn!(step = self.step, id, "an item is skipped, because another one has its id");
                    self.conflict.get_or_insert(id);
                }
                None
            }
        }
    }
}

/// 128 bits of the digest that ends an item's key.
fn short(key: &str) -> Option<[u8; 16]> {
    u128::from_str_radix(key.get(key.len().checked_sub(32)?..)?, 16).ok().map(u128::to_be_bytes)
}
