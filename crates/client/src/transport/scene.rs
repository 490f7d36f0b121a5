//! One test's tenants and pending faults, which its clients apply to their calls.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicUsize, Ordering},
};

use semel_core::{
    id::{Tenant, hex},
    refusal::{Code, Refusal},
};
use semel_proto::v1::{self, item::Command};
use semel_runtime::entropy;
use sha2::{Digest, Sha256};

use super::link::Link;
use crate::Error;

pub(crate) const CRASH: &str = "crash";
/// Beyond a client's deadlines, so that a listing gives up at once too.
const DOWN_RETRY_AFTER_MS: u64 = 120_000;

#[derive(Debug)]
pub(crate) struct Scene {
    pub(crate) tenant: String,
    pub(crate) outages: AtomicUsize,
    /// [`CRASH`], or a call whose answer is to be lost. Each happens once.
    faults: Mutex<Vec<&'static str>>,
}

impl Scene {
    pub(crate) fn new() -> Self {
        let tenant = format!("test-{}", entropy::uuid().hyphenated());
        Self { tenant, outages: AtomicUsize::new(0), faults: Mutex::default() }
    }

    pub(crate) fn arm(&self, fault: &'static str) {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
    }

    fn take(&self, fault: &str) -> bool {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.iter().position(|armed| *armed == fault).map(|at| faults.remove(at)).is_some()
    }

    /// Idempotent. An invalid tenant is left for the node to refuse.
    pub(crate) fn map_tenant(&self, tenant: &mut String) {
        if matches!(tenant.as_str(), "" | "default") {
            tenant.clone_from(&self.tenant);
        } else if !tenant.starts_with(&self.tenant) && Tenant::parse(tenant).is_ok() {
            *tenant = format!("{}-{}", self.tenant, hex(&Sha256::digest(&tenant)[..8]));
        }
    }

    pub(crate) fn before_call(&self) -> Result<(), Error> {
        if self.outages.load(Ordering::SeqCst) > 0 {
            return Err(Refusal::new(Code::Unavailable, "store_down()").retry_after_ms(DOWN_RETRY_AFTER_MS).into());
        }
        Ok(())
    }

    pub(crate) fn after_call(&self, call: &str) -> Result<(), Error> {
        if self.take(call) {
            return Err(Error::Lost { endpoint: "the test node".to_owned(), detail: "lose_answer()".to_owned() });
        }
        Ok(())
    }

    /// If the answer to one of these commands is to be lost, that of their batch is.
    #[cfg(feature = "serde")]
    pub(crate) fn before_batch(&self, mut commands: impl Iterator<Item = &'static str>) {
        if commands.any(|command| self.take(command)) {
            self.arm("batch");
        }
    }

    pub(crate) async fn before_report(&self, link: &Link, report: &Command) -> Result<(), Error> {
        let (record, fence) = match report {
            Command::Complete(request) => (&request.record, request.fence),
            Command::Release(request) => (&request.record, request.fence),
            Command::Suspend(request) | Command::SuspendInFlight(request) => (&request.record, request.fence),
            _ => return Ok(()),
        };
        if self.before_call().is_err() || !self.take(CRASH) {
            return Ok(());
        }
        let reason = Some("lease_lapsed".to_owned());
        let lapse = v1::SuspendRequest { record: record.clone(), fence, reason, ..Default::default() };
        link.owner(Command::SuspendInFlight(lapse), link.deadline()).await?;
        // A final refusal, so that the report is not queued.
        Err(Refusal::new(Code::StaleFence, "crash_after_effect()").into())
    }
}
