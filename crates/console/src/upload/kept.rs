//! Uploaded files, kept in this node's memory while their uploaders answer questions about them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use semel_api::settle::FILE_BYTES_MAX;
use semel_core::{
    id::{Tenant, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::entropy;
use tokio::time::Instant;

use super::Look;
use crate::form::Form;

/// The files of one person, of one tenant, and on a node.
const UPLOADS_MAX: [usize; 3] = [4, 16, 64];
/// Their size together, bytes.
const UPLOADS_BYTES_MAX: [usize; 3] = [2 * FILE_BYTES_MAX, 2 * FILE_BYTES_MAX, 4 * FILE_BYTES_MAX];
/// How long a file is kept after its form was last sent.
const KEPT: Duration = Duration::from_secs(limits::CONSOLE_PENDING_S);

/// Who has uploaded a file. Nobody else can use it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Uploader {
    pub tenant: Tenant,
    pub actor: String,
}

pub(super) struct Upload {
    pub id: String,
    by: Uploader,
    pub name: String,
    pub bytes: Bytes,
    /// The file can't be complete up to a later time.
    pub at: Time,
    pub last: Mutex<Last>,
}

/// The form as it was last sent, and what the file looked like then.
#[derive(Clone)]
pub(super) struct Last {
    pub sent: Instant,
    pub answers: Arc<Form>,
    pub look: Arc<Look>,
}

/// Oldest first.
#[derive(Default)]
pub(crate) struct Uploads(Mutex<Vec<Arc<Upload>>>);

impl Uploads {
    fn current(&self) -> parking_lot::MutexGuard<'_, Vec<Arc<Upload>>> {
        let mut all = self.0.lock();
        all.retain(|upload| upload.last.lock().sent.elapsed() < KEPT);
        all
    }

    /// A new file displaces only its uploader's oldest ones.
    pub(super) fn add(&self, by: Uploader, name: &str, bytes: Bytes, at: Time) -> Result<Arc<Upload>, Refusal> {
        let last = Mutex::new(Last { sent: Instant::now(), answers: Arc::default(), look: Arc::default() });
        let new = Arc::new(Upload { id: entropy::uuid().hyphenated(), by, name: name.to_owned(), bytes, at, last });
        let mut all = self.current();
        let mut kept = all.clone();
        while !has_room(&kept, &new) {
            let detail = "this node keeps too many files of other people; try again later, or use another node";
            let oldest = kept.iter().position(|upload| upload.by == new.by);
            kept.remove(oldest.ok_or_else(|| Refusal::new(Code::RateLimited, detail))?);
        }
        kept.push(Arc::clone(&new));
        *all = kept;
        Ok(new)
    }

    pub(super) fn find(&self, by: &Uploader, id: &str) -> Option<Arc<Upload>> {
        self.current().iter().find(|upload| upload.id == id && upload.by == *by).cloned()
    }
}

fn has_room(all: &[Arc<Upload>], new: &Upload) -> bool {
    let scopes: [&dyn Fn(&Uploader) -> bool; 3] = [&|by| *by == new.by, &|by| by.tenant == new.by.tenant, &|_| true];
    scopes.iter().zip(UPLOADS_MAX).zip(UPLOADS_BYTES_MAX).all(|((includes, files_max), bytes_max)| {
        let sizes = all.iter().filter(|upload| includes(&upload.by)).map(|upload| upload.bytes.len());
        sizes.clone().count() < files_max && sizes.sum::<usize>() + new.bytes.len() <= bytes_max
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn person(tenant: &str, actor: &str) -> Uploader {
        Uploader { tenant: Tenant::parse(tenant).unwrap(), actor: actor.to_owned() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_its_uploaders_and_displaces_nobody_elses() {
        let (uploads, large) = (Uploads::default(), Bytes::from(vec![0; FILE_BYTES_MAX]));
        let add = |by: &Uploader, bytes: &Bytes| uploads.add(by.clone(), "f.csv", bytes.clone(), Time(0));
        let [ann, bob, cy, other] =
            [person("acme", "ann"), person("acme", "bob"), person("acme", "cy"), person("other", "ann")];
        let (of_ann, of_bob) = (add(&ann, &large).unwrap(), add(&bob, &large).unwrap());
        assert!(uploads.find(&bob, &of_ann.id).is_none() && uploads.find(&other, &of_ann.id).is_none());
        assert_eq!(add(&cy, &large).err().map(|refusal| refusal.code), Some(Code::RateLimited));
        add(&ann, &large).unwrap();
        assert!(uploads.find(&ann, &of_ann.id).is_none() && uploads.find(&bob, &of_bob.id).is_some());

        let small = Vec::from_iter((0..=UPLOADS_MAX[0]).map(|_| add(&other, &Bytes::new()).unwrap()));
        assert!(uploads.find(&other, &small[0].id).is_none() && uploads.find(&other, &small[1].id).is_some());
        tokio::time::advance(KEPT).await;
        assert!(uploads.find(&bob, &of_bob.id).is_none());
    }
}
