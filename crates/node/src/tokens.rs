//! The tokens of the log as this node knows them, and dropping those that ended long ago.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use semel_api::{
    auth::{
        Authenticator, LogTokens,
        token::{ID_BYTES, TokenKey},
    },
    service::admin::token::token_key,
};
use semel_core::{
    id::{Tenant, Time},
    limits,
};
use semel_raft::{Consensus, StaticTokens};
use semel_records::{
    codec::Logged,
    data::{Command, Token, TokensDropped, Wrapped},
    rules::{State, admin::closing::is_closed},
};
use semel_storage::encryption::Cipher;
use tokio::time::{MissedTickBehavior, interval};

use super::touch::Touch;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the digest of the token file current for the other members and the backup. Never returns.
pub(super) async fn publish_static(auth: Arc<Authenticator>, consensus: Consensus) {
    loop {
        let file = auth.token_file_in_force();
        StaticTokens { digest: file.summary().to_owned(), is_unguessable: file.has_random_token() }.set(&consensus);
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}

/// When the first of the tokens that work now expires.
pub(super) fn next_expiry(consensus: &Consensus) -> Option<Time> {
    let (now, records) = (consensus.estimated_now(), consensus.records());
    let state = records.read();
    let usable = state.tokens().filter(|token| {
        token.revoked_at.is_none() && token.tenant.as_ref().is_none_or(|tenant| !is_closed(&*state, tenant))
    });
    usable.filter_map(|token| token.expires_at).filter(|at| *at > now).min()
}

/// The tokens of this node's state.
pub(super) struct StateTokens {
    consensus: Consensus,
    touch: Arc<Touch>,
    /// With the secret that it was made of. To make it takes three times as long as to hash a token.
    key: ArcSwapOption<(Wrapped, TokenKey)>,
}

impl StateTokens {
    pub(crate) fn new(consensus: Consensus, touch: Arc<Touch>) -> Self {
        Self { consensus, touch, key: ArcSwapOption::empty() }
    }

    /// Drops tokens that ended long ago, now and then, for as long as it is polled: whoever leads does.
    pub(crate) async fn keep_tidy(self: Arc<Self>) {
        let mut ticks = interval(Duration::from_secs(limits::TOKENS_LOOKED_S));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if !self.consensus.leads() {
                continue;
            }
            let ended_before = Time(self.consensus.now().0.saturating_sub(limits::TOKEN_KEPT_MS));
            let ids: Vec<_> = {
                let records = self.consensus.records();
                let state = records.read();
                let ended = state.tokens().filter(|token| token.ends().is_some_and(|ends| ends < ended_before));
                ended.take(limits::TOKENS_DROPPED_MAX).map(|token| token.id).collect()
            };
            if !ids.is_empty() {
                let dropped = Logged::from(Command::TokensDropped(&TokensDropped { ids, ended_before }));
                // What is not dropped now is dropped an hour later.
                let _ = self.consensus.propose(Arc::new(dropped)).await;
            }
        }
    }
}

impl LogTokens for StateTokens {
    fn key(&self) -> Option<TokenKey> {
        let records = self.consensus.records();
        let state = records.read();
        let secret = &state.globals().formed.as_ref()?.downstream_secret;
        if let Some((_, key)) = self.key.load().as_deref().filter(|(of, _)| of == secret) {
            return Some(key.clone());
        }
        let key = token_key(self.consensus.keys(), &*state)?;
        self.key.store(Some(Arc::new((secret.clone(), key.clone()))));
        Some(key)
    }

    fn cipher(&self, tenant: Option<&Tenant>) -> Option<Arc<Cipher>> {
        let records = self.consensus.records();
        let state = records.read();
        // Sealing was just enabled, and this tenant has no keys yet: the scopes of its tokens are still in clear.
        let is_clear = tenant.and_then(|name| state.tenant(name)).is_some_and(|own| own.index_key.wrapping_id == 0);
        self.consensus.keys().cipher(&*state, tenant).ok().or_else(|| is_clear.then(|| Arc::new(Cipher::null())))
    }

    fn token(&self, id: &[u8; ID_BYTES]) -> Option<Arc<Token>> {
        self.consensus.records().read().token(id)
    }

    fn is_closed(&self, tenant: &Tenant) -> bool {
        is_closed(&*self.consensus.records().read(), tenant)
    }

    fn now(&self) -> Time {
        self.consensus.estimated_now()
    }

    fn is_cut_off(&self) -> bool {
        self.touch.is_lost()
    }
}
