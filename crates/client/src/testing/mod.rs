//! A test kit over a real, temporary node. Needs the feature `testing`, the `semel` binary and a POSIX shell.
//!
//! ```no_run
//! # use semel_client::{Done, Error, Verdict, testing::TestStore};
//! # async fn example() -> Result<(), Error> {
//! let store = TestStore::new()?;
//! let charge = store.client().operation("charge.create").key("order-1").request_json("100");
//!
//! store.crash_after_effect();
//! assert!(charge.clone().run(async |_| Verdict::completed(201, "")).await.is_err());
//! assert!(matches!(charge.run(async |_| panic!("charged twice")).await?, Done::Indeterminate(_)));
//! # Ok(()) }
//! ```

mod node;

use std::{
    env,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use crate::{
    Builder, Client, Error,
    transport::scene::{self, Scene},
};

const CALLS: [&str; 11] = [
    "claim",
    "begin",
    "renew",
    "checkpoint",
    "complete",
    "release",
    "suspend",
    "get",
    "batch",
    "investigate",
    "resolve",
];

/// An empty key space for one test. Faults affect only its own clients, so tests can run in parallel.
#[derive(Debug)]
pub struct TestStore {
    endpoint: String,
    scene: Arc<Scene>,
}

impl TestStore {
    /// The first call in a process starts `semel dev`, from `SEMEL_BIN` or the `PATH`. The node ends with the process.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the node does not start.
    pub fn new() -> Result<Self, Error> {
        Self::with_binary(env::var_os("SEMEL_BIN").filter(|path| !path.is_empty()).unwrap_or_else(|| "semel".into()))
    }

    /// Like [`new`](Self::new), with this binary if no node is running yet.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the node does not start.
    pub fn with_binary(binary: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(Self { endpoint: node::endpoint(binary.as_ref())?.to_owned(), scene: Arc::new(Scene::new()) })
    }

    /// On a running node that needs no token. For Semel's own tests, which have no binary.
    #[cfg(feature = "test-util")]
    pub fn at(endpoint: String) -> Self {
        Self { endpoint, scene: Arc::new(Scene::new()) }
    }

    /// A new client of this key space.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn client(&self) -> Client {
        self.builder().connect_lazy().expect("the node's endpoint is valid")
    }

    /// For a client with further settings. Each tenant that it names is mapped to an empty one.
    pub fn builder(&self) -> Builder {
        let mut builder = Client::builder().endpoint(&self.endpoint).tenant(&self.scene.tenant);
        builder.options.scene = Some(Arc::clone(&self.scene));
        builder
    }

    /// The variables that point another process at this key space. Faults don't affect it.
    pub fn env(&self) -> [(&'static str, &str); 2] {
        [("SEMEL_ENDPOINT", &self.endpoint), ("SEMEL_TENANT", &self.scene.tenant)]
    }

    /// The next `complete` is applied and its answer dropped. The client repeats it.
    pub fn lose_answer(&self) {
        self.lose_answer_to("complete");
    }

    /// The same for another call, such as `claim`.
    ///
    /// # Panics
    /// If there is no such call.
    pub fn lose_answer_to(&self, call: &'static str) {
        assert!(CALLS.contains(&call), "unknown call {call:?}; expected one of {CALLS:?}");
        self.scene.arm(call);
    }

    /// The next handler runs, its report never arrives, and its key becomes indeterminate at once.
    pub fn crash_after_effect(&self) {
        self.scene.arm(scene::CRASH);
    }

    /// Every call fails at once as `unavailable`, until the guard is dropped.
    pub fn store_down(&self) -> Outage {
        self.scene.outages.fetch_add(1, Ordering::SeqCst);
        Outage(Arc::clone(&self.scene))
    }
}

/// The guard from [`TestStore::store_down`].
#[derive(Debug)]
#[must_use = "the store is back as soon as this is dropped"]
pub struct Outage(Arc<Scene>);

impl Drop for Outage {
    fn drop(&mut self) {
        self.0.outages.fetch_sub(1, Ordering::SeqCst);
    }
}
