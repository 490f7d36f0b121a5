//! The settings that a client's calls are made with.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use semel_core::{limits, refusal::Code};
use semel_proto::v1;
use semel_runtime::clock::{Clock, SystemClock};
use tonic::metadata::AsciiMetadataValue;

use super::{
    credential::Authorization,
    report_queue::{DRAIN_TIMEOUT_DEFAULT, REPORT_BYTES_MAX_DEFAULT, REPORTS_MAX_DEFAULT},
    telemetry::Telemetry,
};
use crate::Error;

/// What the calls of a client are made with.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) tenant: Option<String>,
    pub(crate) principal: Option<String>,
    pub(crate) service: Option<String>,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) deadline: Duration,
    pub(crate) attempt: Duration,
    pub(crate) report: Duration,
    pub(crate) drain: Duration,
    pub(crate) reports_max: usize,
    pub(crate) report_bytes_max: usize,
    pub(crate) follow_restores: bool,
    pub(crate) stall: Duration,
    pub(crate) wall: Wall,
    pub(crate) telemetry: Telemetry,
    #[cfg(feature = "serde")]
    pub(crate) context: Option<crate::values::context::ContextHook>,
    #[cfg(feature = "testing")]
    pub(crate) scene: Option<Arc<super::scene::Scene>>,
}

/// The date, as this machine believes it.
#[derive(Clone)]
pub(crate) struct Wall(pub(crate) Arc<dyn Clock>);

impl Wall {
    pub(crate) fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.wall().0)
    }
}

impl fmt::Debug for Wall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Wall")
    }
}

impl Options {
    #[cfg(feature = "serde")]
    pub(crate) fn is_test_kit(&self) -> bool {
        #[cfg(feature = "testing")]
        return self.scene.is_some();
        #[cfg(not(feature = "testing"))]
        false
    }

    /// Fills in what the client was built with where the record names nothing.
    pub(crate) fn name(&self, record: &mut Option<v1::RecordId>) {
        let record = record.get_or_insert_default();
        self.name_tenant(&mut record.tenant);
        if record.principal.is_none() {
            record.principal.clone_from(&self.principal);
        }
    }

    pub(crate) fn name_tenant(&self, tenant: &mut Option<String>) {
        if tenant.is_none() {
            tenant.clone_from(&self.tenant);
        }
        #[cfg(feature = "testing")]
        if let Some(scene) = &self.scene {
            scene.map_tenant(tenant.get_or_insert_default());
        }
    }

    /// Fills in the client's tenant, principal and service where a claim has none, and what its former identities inherit.
    pub(crate) fn name_claim(&self, claim: &mut v1::ClaimRequest) {
        self.name(&mut claim.record);
        let record = claim.record.get_or_insert_default();
        for former in &mut claim.formerly {
            former.principal = former.principal.take().or_else(|| record.principal.clone());
            if former.key.is_empty() {
                former.key.clone_from(&record.key);
            }
        }
        if claim.service.is_none() {
            claim.service.clone_from(&self.service);
        }
    }

    /// Whether the token file now holds a different token than the one that was `used`.
    pub(crate) fn is_renewed(&self, used: Option<&AsciiMetadataValue>) -> bool {
        matches!(&self.authorization, Some(file @ Authorization::File { .. }) if Some(&file.value()) != used)
    }

    /// Makes the rejection of the token that was `used` retryable if the token file holds another one by now.
    pub(crate) fn retry_if_renewed(&self, error: Error, used: Option<&AsciiMetadataValue>) -> Error {
        let is_renewed = || self.authorization.as_ref().map(Authorization::reload).as_ref() != used;
        if error.code() != Some(Code::Unauthenticated) || !is_renewed() {
            return error;
        }
        Error::RefusedOtherwise {
            code: Code::Unauthenticated.as_str().to_owned(),
            detail: "the token was renewed during the call; retry".to_owned(),
            effect: error.effect(),
            retryable: true,
        }
    }

    /// The request with its credential, and the trace that it belongs to.
    pub(crate) fn request<Q>(&self, message: Q) -> tonic::Request<Q> {
        let mut request = tonic::Request::new(message);
        if let Some(authorization) = &self.authorization {
            request.metadata_mut().insert("authorization", authorization.value());
        }
        if let Some(trace) = self.telemetry.traceparent().and_then(|trace| trace.parse().ok()) {
            request.metadata_mut().insert("traceparent", trace);
        }
        request
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tenant: None,
            principal: None,
            service: None,
            authorization: None,
            deadline: Duration::from_millis(limits::CLIENT_DEADLINE_MS),
            attempt: Duration::from_millis(limits::CLIENT_ATTEMPT_MS),
            report: Duration::from_millis(limits::CLIENT_REPORT_MS),
            drain: DRAIN_TIMEOUT_DEFAULT,
            reports_max: REPORTS_MAX_DEFAULT,
            report_bytes_max: REPORT_BYTES_MAX_DEFAULT,
            follow_restores: false,
            stall: Duration::from_millis(limits::CLIENT_STALL_MS),
            wall: Wall(Arc::new(SystemClock::default())),
            telemetry: Telemetry::default(),
            #[cfg(feature = "serde")]
            context: None,
            #[cfg(feature = "testing")]
            scene: None,
        }
    }
}
