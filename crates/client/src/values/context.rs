//! The hook that carries a caller's context, such as a tenant or a language, to every attempt.

use std::{fmt, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use crate::Error;

const BYTES_MAX: usize = 8 << 10;

type Work = BoxFuture<'static, ()>;
type Restore = dyn Fn(&str, Work) -> Option<Work> + Send + Sync;

#[derive(Clone)]
pub(crate) struct ContextHook {
    capture: Arc<dyn Fn() -> Option<serde_json::Result<String>> + Send + Sync>,
    restore: Arc<Restore>,
}

impl ContextHook {
    pub(crate) fn new<C, F>(
        capture: impl Fn() -> Option<C> + Send + Sync + 'static,
        restore: impl Fn(C, Work) -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: Serialize + DeserializeOwned,
        F: Future<Output = ()> + Send + 'static,
    {
        Self {
            capture: Arc::new(move || capture().map(|value| serde_json::to_string(&value))),
            restore: Arc::new(move |json, work| Some(restore(serde_json::from_str(json).ok()?, work).boxed())),
        }
    }

    pub(crate) fn capture(&self) -> Result<Option<String>, Error> {
        let unfit =
            || Error::setting("context", format!("it must be JSON of up to {BYTES_MAX} bytes; capture only ids"));
        (self.capture)().map(|json| json.ok().filter(|json| json.len() <= BYTES_MAX).ok_or_else(unfit)).transpose()
    }

    pub(crate) async fn around<T: Send + 'static>(&self, json: &str, work: BoxFuture<'static, T>) -> Result<T, Error> {
        let (sender, mut result) = oneshot::channel();
        let unfit = || Error::setting("context", "the stored one does not fit its type; deploy the former type");
        (self.restore)(json, work.map(|value| drop(sender.send(value))).boxed()).ok_or_else(unfit)?.await;
        result.try_recv().map_err(|_| Error::setting("context", "its `restore` must await the attempt to its end"))
    }
}

impl fmt::Debug for ContextHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContextHook")
    }
}
