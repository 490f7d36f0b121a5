//! From the head of a request to a caller.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use http::{Extensions, HeaderMap, header::AUTHORIZATION};
use parking_lot::Mutex;
use semel_core::{
    id::{Tenant, Time},
    limits,
    refusal::Refusal,
};
use semel_records::data::Token;
use semel_runtime::{
    blocking_pool,
    clock::Clock,
    failures::Cause,
    metrics::Metrics,
    net::{Authenticated, CertificateIdentity},
};
use semel_storage::encryption::Cipher;
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use super::{
    caller::{self, Caller, Credential, Scope},
    certificate::CertifiedCaller,
    failures::Failures,
    file_version::Seen,
    jwks::KeySetError,
    jwt::{self, JwtCallers, Provider, Rules},
    origin,
    people::{self, People},
    refused::{Denied, Lately, Reason, Refusals, Why},
    remembered::Remembered,
    token::{ID_BYTES, TokenKey, TokenText},
    token_file::{self, TokenFile, TokenFileError},
};

/// What an unknown token is compared with.
const NOBODYS_HASH: [u8; 32] = [0; 32];
/// How many earlier versions of the token file are kept, to tell a deleted token from a guess.
const FORMER_FILES_MAX: usize = 4;

/// Judges credentials. Shared by every listener of a node.
pub struct Authenticator {
    mode: Mode,
    /// Tokens of the log, once there is one.
    log: OnceLock<Arc<dyn LogTokens>>,
    /// Who may show a certificate instead.
    certified: Vec<CertifiedCaller>,
    /// Who may show a token of somebody else's.
    jwt: Option<JwtCallers>,
    clock: Option<Arc<dyn Clock>>,
    failures: Failures,
    /// Whom it has turned away, for the audit.
    refused: Lately,
    /// How many that were since the last look, for the metrics.
    uncounted: AtomicU64,
}

impl std::fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Authenticator({:?})", self.mode)
    }
}

/// The tokens of the log, as they stand on this node.
pub trait LogTokens: Send + Sync + 'static {
    /// The key under which they are hashed; none while there is no cluster.
    fn key(&self) -> Option<TokenKey>;
    /// The token of this id.
    fn token(&self, id: &[u8; ID_BYTES]) -> Option<Arc<Token>>;
    /// What opens the scopes of a tenant's tokens, or of the cluster's; none where its keys are not at hand.
    fn cipher(&self, tenant: Option<&Tenant>) -> Option<Arc<Cipher>>;
    /// Cluster time, as well as this node knows it.
    fn now(&self) -> Time;
    /// Whether a tenant is closed for good.
    fn is_closed(&self, tenant: &Tenant) -> bool;
    /// Whether this node has been cut off from the others for so long that it may not have heard of a revocation.
    fn is_cut_off(&self) -> bool;
}

#[derive(Debug)]
enum Mode {
    Open,
    Tokens(Tokens),
    Closed,
}

#[derive(Debug)]
struct Tokens {
    path: PathBuf,
    seen: Mutex<Seen>,
    current: ArcSwap<TokenFile>,
    /// Only for metrics and the log: they admit nobody.
    former: Mutex<VecDeque<Arc<TokenFile>>>,
    /// Readings of the file that came to nothing.
    failures: AtomicU64,
}

impl Authenticator {
    fn of(mode: Mode) -> Self {
        Self {
            mode,
            log: OnceLock::new(),
            certified: Vec::new(),
            jwt: None,
            clock: None,
            failures: Failures::new(limits::AUTHENTICATION_FAILURES_DEFAULT),
            refused: Lately::default(),
            uncounted: AtomicU64::new(0),
        }
    }

    /// The same, with so many failures a second and address.
    pub fn with_failures(self, per_s: u32) -> Self {
        Self { failures: Failures::new(per_s), ..self }
    }

    /// The same, to which these may show a certificate instead of a token.
    pub fn with_certified(self, certified: Vec<CertifiedCaller>) -> Self {
        Self { certified, ..self }
    }

    /// Also takes JSON Web Tokens by these rules and of these providers, whose keys [`Self::keep_fresh`] fetches.
    ///
    /// # Errors
    /// [`KeySetError`] when the file of keys can't be read, or says something that it may not.
    pub fn with_issuers(self, rules: Option<Rules>, providers: &[Provider]) -> Result<Self, KeySetError> {
        let is_enabled = rules.is_some() || !providers.is_empty();
        Ok(Self { jwt: is_enabled.then(|| JwtCallers::new(rules, providers)).transpose()?, ..self })
    }

    /// Checks JWTs against this clock whenever it is ahead of cluster time, which lags until a leader is heard.
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock: Some(clock), ..self }
    }

    fn jwt_time(&self, log: &dyn LogTokens) -> Time {
        log.now().max(self.clock.as_ref().map_or(Time::default(), |clock| clock.wall()))
    }

    /// Updates the metrics of JWT issuers.
    pub fn export_metrics(&self, metrics: &Metrics) {
        self.jwt.iter().for_each(|jwt| jwt.export(metrics));
    }

    /// From now on tokens of the log count too. Only the first call does.
    pub fn heed(&self, log: Arc<dyn LogTokens>) {
        let _ = self.log.set(log);
    }

    /// Everybody may do everything: `semel dev`.
    pub fn open() -> Self {
        Self::of(Mode::Open)
    }

    /// Whoever shows a token of the log: there is no token file.
    pub fn closed() -> Self {
        Self::of(Mode::Closed)
    }

    /// Whoever shows a token of this file.
    ///
    /// # Errors
    /// [`TokenFileError`] when the file can't be read, or says something that it may not.
    pub fn token_file(path: &Path) -> Result<Self, TokenFileError> {
        let seen = Seen::of(path).map_err(|source| TokenFileError::unread(path, source))?;
        let tokens = TokenFile::read(path, 1)?;
        if tokens.is_empty() {
            tracing::warn!("the token file contains no tokens; every request will be rejected as unauthenticated");
        }
        let tokens = Tokens {
            path: path.to_owned(),
            seen: Mutex::new(seen),
            current: ArcSwap::from_pointee(tokens),
            former: Mutex::default(),
            failures: AtomicU64::new(0),
        };
        Ok(Self::of(Mode::Tokens(tokens)))
    }

    fn key(&self) -> Option<TokenKey> {
        self.log.get()?.key()
    }

    /// The [summary](TokenFile::summary) and the actors of the static tokens that are in force.
    pub fn static_tokens(&self) -> (String, Vec<String>) {
        let file = self.token_file_in_force();
        (file.summary().to_owned(), file.actors(self.key().as_ref()))
    }

    /// Empty if the node has no token file.
    pub fn token_file_in_force(&self) -> Arc<TokenFile> {
        match &self.mode {
            Mode::Tokens(tokens) => tokens.current.load_full(),
            Mode::Open | Mode::Closed => Arc::new(TokenFile::parse("", 1).expect("an empty file is valid")),
        }
    }

    /// The names of actors, as far as this reader may know them.
    pub fn people(&self, reader: Arc<Caller>) -> People {
        let Some(log) = self.log.get().cloned() else { return People::default() };
        People::new(move |id| {
            let token = log.token(id)?;
            people::note(&reader, &token, &*log.cipher(token.tenant.as_ref())?)
        })
    }

    /// Whether no credential is needed.
    pub fn is_open(&self) -> bool {
        matches!(self.mode, Mode::Open)
    }

    /// The caller of a request: its head, and what is known of its connection (the other end's address, the certificate
    /// that was shown, whether a good credential ever was, and the last good token).
    ///
    /// # Errors
    /// `unauthenticated`, with one text whatever the reason; `rate_limited` where too much of that came from the address. A
    /// good credential always passes; `forbidden` where its tenant is closed; `unavailable` while this node can't verify it.
    pub fn admit(&self, head: &HeaderMap, known: &Extensions) -> Result<Caller, Refusal> {
        self.admit_or_explain(head, known).map_err(|denied| denied.refusal)
    }

    /// Like [`Self::admit`], with the cause of a refusal for the node's metrics and log.
    pub(crate) fn admit_or_explain(&self, head: &HeaderMap, known: &Extensions) -> Result<Caller, Box<Denied>> {
        let closed = |refusal| Box::new(Denied::other(refusal, Cause::TenantClosed));
        let (remembered, now) = (known.get::<Arc<Remembered>>().zip(bearer(head)), Instant::now());
        let before = remembered.and_then(|(remembered, token)| remembered.caller(token, now));
        // What holds no more is judged in full: that tells the audit why.
        if let Some(caller) = before.and_then(|before| self.judged_again(&before).ok()) {
            return self.with_tenant(caller).map_err(closed);
        }
        let shown = known.get::<Arc<CertificateIdentity>>().map(|shown| &**shown);
        let caller = self.judge(head, shown).map_err(|why| {
            self.refused.add(why);
            self.uncounted.fetch_add(1, Ordering::Relaxed);
            let refusal = self.failures.told(known.get::<SocketAddr>(), why.0.refusal());
            let cause = if self.was_deleted(head) { Cause::TokenRevoked } else { why.0.cause() };
            Box::new(Denied::credential(refusal, cause, why))
        })?;
        if let Some(proven) = known.get::<Arc<Authenticated>>() {
            proven.prove();
        }
        remembered.into_iter().for_each(|(remembered, token)| remembered.remember(token, &caller, now));
        self.with_tenant(caller).map_err(closed)
    }

    /// Whether a refused token was in an earlier version of the token file.
    fn was_deleted(&self, head: &HeaderMap) -> bool {
        let (Mode::Tokens(tokens), Some(token)) = (&self.mode, bearer(head)) else { return false };
        tokens.former.lock().iter().any(|file| file.find(token).is_some())
    }

    /// The caller of a request with this head, on a connection that has shown this certificate. An Authorization field
    /// decides alone; there is no fall-back. Metadata of gRPC is the same head.
    ///
    /// # Errors
    /// Why, for the audit alone.
    fn judge(&self, head: &HeaderMap, shown: Option<&CertificateIdentity>) -> Result<Caller, Why> {
        match &self.mode {
            Mode::Open => Ok(Caller::open()),
            Mode::Closed | Mode::Tokens(_) if !head.contains_key(AUTHORIZATION) => {
                // A browser shows its user's certificate for every page that asks.
                let shown = shown.filter(|_| !origin::is_of_page(head));
                let certified = shown.and_then(|shown| CertifiedCaller::find(&self.certified, shown));
                certified.ok_or((Reason::Missing, None))
            }
            Mode::Closed | Mode::Tokens(_) => {
                let token = bearer(head).ok_or((Reason::Malformed, None))?;
                // Both are looked for, whatever the first look finds: the time tells nothing.
                let of_log = self.of_log(token);
                let of_file = match &self.mode {
                    Mode::Tokens(tokens) => {
                        tokens.current.load().caller(&token_file::digest(token), self.key().as_ref())
                    }
                    Mode::Open | Mode::Closed => None,
                };
                of_log.or_else(|why| match of_file {
                    Some(caller) => Ok(caller),
                    None => self.of_jwt(token).unwrap_or(Err(why)),
                })
            }
        }
    }

    /// The caller of a JSON Web Token, or `None` if the token is not one.
    fn of_jwt(&self, token: &[u8]) -> Option<Result<Caller, Why>> {
        let (jwt, log) = (self.jwt.as_ref()?, self.log.get()?);
        jwt::is_like(token).then(|| jwt.caller(token, self.jwt_time(&**log)).map_err(|error| (error.reason(), None)))
    }

    /// Refuses whoever is of a tenant that is closed.
    fn with_tenant(&self, caller: Caller) -> Result<Caller, Refusal> {
        let is_closed = match (&caller.scope, self.log.get()) {
            (Scope::Tenant(tenant), Some(log)) => log.is_closed(tenant),
            _ => false,
        };
        if is_closed { Err(caller::forbidden()) } else { Ok(caller) }
    }

    /// The caller of a token of the log. An unknown id, a wrong secret and an ended token take the same way: one keyed hash,
    /// one comparison.
    fn of_log(&self, text: &[u8]) -> Result<Caller, Why> {
        let unknown = (Reason::Unknown, None);
        let log = self.log.get().ok_or(unknown)?;
        let shown = TokenText::parse(text);
        let is_token = shown.is_some();
        let key = log.key().ok_or(if is_token { (Reason::NoClusterData, None) } else { unknown })?;
        let shown = shown.unwrap_or_else(TokenText::nobodys);
        let token = log.token(&shown.id);
        let kept = token.as_ref().map_or(NOBODYS_HASH, |token| token.hash);
        let is_right = bool::from(shown.hash(&key).ct_eq(&kept));
        let id = is_token.then_some(shown.id);
        let Some(token) = token.filter(|_| is_token) else { return Err((Reason::Unknown, id)) };
        if !is_right {
            return Err((Reason::WrongSecret, id));
        }
        if !token.is_good(log.now()) {
            let reason = if token.revoked_at.is_some() { Reason::Revoked } else { Reason::Expired };
            return Err((reason, id));
        }
        if token.tenant.as_ref().is_some_and(|tenant| log.is_closed(tenant)) {
            // What it may do can't be read any more, and is no matter.
            return Ok(Caller::of_closed(&token));
        }
        let cipher = log.cipher(token.tenant.as_ref()).ok_or((Reason::Unreadable, id))?;
        Caller::of_token(&token, &cipher).ok_or((Reason::Unreadable, id))
    }

    /// How many it has turned away since the last call of this.
    pub fn take_count_of_refused(&self) -> u64 {
        self.uncounted.swap(0, Ordering::Relaxed)
    }

    /// Whom it has turned away since the last look.
    pub fn refused_lately(&self) -> Refusals {
        self.refused.take()
    }

    /// Remembers these again: they could not be told.
    pub fn remember_refused(&self, refused: Refusals) {
        self.refused.put_back(refused);
    }

    /// Whether this node may have missed that a token was revoked: what only listens on it must not go on for ever.
    pub fn is_cut_off(&self) -> bool {
        self.log.get().is_some_and(|log| log.is_cut_off())
    }

    /// The caller again, as its token stands now: for what comes later on an open stream. Free until the file changes.
    ///
    /// # Errors
    /// `unauthenticated` once the token is gone; `forbidden` once its tenant is closed.
    pub fn judge_again(&self, caller: &Caller) -> Result<Caller, Refusal> {
        self.with_tenant(self.judged_again(caller)?)
    }

    fn judged_again(&self, caller: &Caller) -> Result<Caller, Refusal> {
        match (&self.mode, &caller.credential) {
            (Mode::Open, None) => Ok(caller.clone()),
            // Its connection ends with it.
            (Mode::Tokens(_) | Mode::Closed, Some(Credential::Certificate)) => Ok(caller.clone()),
            (Mode::Tokens(_) | Mode::Closed, Some(Credential::Jwt(proof))) => {
                let (jwt, log) = self.jwt.as_ref().zip(self.log.get()).ok_or_else(caller::unauthenticated)?;
                let holds = jwt.holds(proof, self.jwt_time(&**log)).map_err(|error| error.reason().refusal())?;
                if holds { Ok(caller.clone()) } else { Err(caller::unauthenticated()) }
            }
            (Mode::Tokens(tokens), Some(Credential::File { digest, reading })) => {
                let current = tokens.current.load();
                if *reading == current.reading() {
                    return Ok(caller.clone());
                }
                current.caller(digest, self.key().as_ref()).ok_or_else(caller::unauthenticated)
            }
            (Mode::Tokens(_) | Mode::Closed, Some(Credential::Log(id))) => {
                let log = self.log.get().ok_or_else(caller::unauthenticated)?;
                let is_good = log.token(id).is_some_and(|token| token.is_good(log.now()));
                if is_good { Ok(caller.clone()) } else { Err(caller::unauthenticated()) }
            }
            _ => Err(caller::unauthenticated()),
        }
    }

    /// Reads the token file again if it changed. A file that can't be used leaves the tokens before in force.
    /// True when new tokens are in force.
    ///
    /// # Errors
    /// [`TokenFileError`], once for each change of the file.
    pub fn reload(&self) -> Result<bool, TokenFileError> {
        self.reload_if(|seen, found| seen != found)
    }

    fn reload_if(&self, is_wanted: impl FnOnce(&Seen, &Seen) -> bool) -> Result<bool, TokenFileError> {
        let Mode::Tokens(tokens) = &self.mode else { return Ok(false) };
        let found = Seen::of(&tokens.path).map_err(|source| TokenFileError::unread(&tokens.path, source))?;
        let mut seen = tokens.seen.lock();
        if !is_wanted(&seen, &found) {
            return Ok(false);
        }
        // Remembered before the reading: a change in between is then seen as one next time.
        *seen = found;
        let next = TokenFile::read(&tokens.path, tokens.current.load().reading() + 1)?;
        let mut former = tokens.former.lock();
        former.truncate(FORMER_FILES_MAX - 1);
        former.push_front(tokens.current.swap(Arc::new(next)));
        Ok(true)
    }

    /// How often the token file, or the file of keys, has changed to what could not be used, since the start.
    pub fn reload_failures(&self) -> u64 {
        let of_tokens = match &self.mode {
            Mode::Tokens(tokens) => tokens.failures.load(Ordering::Relaxed),
            Mode::Open | Mode::Closed => 0,
        };
        of_tokens + self.jwt.as_ref().map_or(0, JwtCallers::reload_failures)
    }

    /// Reloads changed files and refreshes the keys of identity providers, for as long as it is polled.
    pub async fn keep_fresh(self: Arc<Self>) {
        match &self.jwt {
            Some(jwt) => futures_util::future::join(self.watch_files(), jwt.keep_fresh()).await.0,
            None => self.watch_files().await,
        }
    }

    async fn watch_files(self: &Arc<Self>) {
        let mut ticks = tokio::time::interval(Duration::from_secs(limits::TOKEN_FILE_RELOAD_S));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.reload_and_tell(|seen, found| seen != found).await;
        }
    }

    /// Reads both again, changed or not: somebody has asked for it.
    pub async fn read_again(self: &Arc<Self>) {
        self.jwt.iter().for_each(JwtCallers::request_refresh);
        self.reload_and_tell(|_, _| true).await;
    }

    async fn reload_and_tell(self: &Arc<Self>, is_wanted: fn(&Seen, &Seen) -> bool) {
        let this = self.clone();
        if self.jwt.is_some() {
            let keys =
                blocking_pool::run(move || this.jwt.as_ref().map_or(Ok(false), |jwt| jwt.reload_if(is_wanted))).await;
            match keys {
                Ok(Ok(true)) => tracing::info!("reloaded the JWKS file"),
                Ok(Err(error)) => {
                    tracing::error!(%error, "could not reload the JWKS file; keeping the previous keys");
                }
                _ => {}
            }
        }
        let this = self.clone();
        // A file system that hangs must not hold up a thread that serves requests.
        match blocking_pool::run(move || this.reload_if(is_wanted)).await {
            Ok(Ok(true)) => tracing::info!("reloaded the token file"),
            // A thread that is gone, because the node stops, has read nothing either.
            Ok(Ok(false)) | Err(_) => {}
            Ok(Err(error)) => {
                if let Mode::Tokens(tokens) = &self.mode {
                    tokens.failures.fetch_add(1, Ordering::Relaxed);
                }
                tracing::error!(%error, "could not reload the token file; keeping the previous tokens")
            }
        }
    }
}

/// The token of the one Authorization field.
fn bearer(head: &HeaderMap) -> Option<&[u8]> {
    let mut fields = head.get_all(AUTHORIZATION).iter();
    let field = fields.next()?.as_bytes();
    if fields.next().is_some() {
        return None;
    }
    let (scheme, token) = field.split_at_checked("Bearer ".len())?;
    (scheme.eq_ignore_ascii_case(b"Bearer ") && token.len() <= jwt::limits::TOKEN_BYTES_MAX).then_some(token)
}

#[cfg(test)]
mod tests {
    use std::fs;

    impl Authenticator {
        /// The caller of a request with this head, and what anybody else is told.
        fn authenticate(&self, head: &HeaderMap, shown: Option<&CertificateIdentity>) -> Result<Caller, Refusal> {
            self.judge(head, shown).map_err(|_| caller::unauthenticated())
        }
    }

    use semel_core::refusal::Code;

    use super::*;
    use crate::auth::Method;

    const ONE: &str = "0123456789abcdef";
    const TWO: &str = "fedcba9876543210";

    fn write(path: &Path, token: &str, permission: &str) {
        let text = format!("[[token]]\ntoken = \"{token}\"\ntenant = \"acme\"\npermissions = [\"{permission}\"]\n");
        fs::write(path, text).unwrap();
    }

    fn head(fields: &[&str]) -> HeaderMap {
        let mut head = HeaderMap::new();
        for field in fields {
            head.append(AUTHORIZATION, field.parse().unwrap());
        }
        head
    }

    #[test]
    fn a_connection_gains_nothing_by_the_token_that_it_showed_before() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        write(&path, ONE, "claim");
        let (auth, mut known) = (Authenticator::token_file(&path).unwrap(), Extensions::new());
        known.insert(Arc::<Remembered>::default());
        let claims = |fields: &[&str]| {
            let caller = auth.admit(&head(fields), &known);
            caller.and_then(|caller| caller.permit(Method::Claim)).err().map(|refusal| refusal.code)
        };
        let [one, two] = [ONE, TWO].map(|token| format!("Bearer {token}"));
        assert_eq!([claims(&[&one]), claims(&[&one])], [None; 2]);
        assert_eq!([claims(&[&two]), claims(&[]), claims(&[&one, &one])], [Some(Code::Unauthenticated); 3]);
        for (token, refused) in [(ONE, Code::Forbidden), (TWO, Code::Unauthenticated)] {
            write(&path, token, "reconcile");
            auth.reload_if(|_, _| true).unwrap();
            assert_eq!(claims(&[&one]), Some(refused));
        }
    }

    #[test]
    fn one_good_authorization_field_or_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        write(&path, ONE, "claim");
        let auth = Authenticator::token_file(&path).unwrap();
        let good = format!("Bearer {ONE}");
        assert!(auth.authenticate(&head(&[&good]), None).unwrap().permit(Method::Claim).is_ok());
        assert!(auth.authenticate(&head(&[&good.replace("Bearer", "bearer")]), None).is_ok());
        let bad = [
            vec![],
            vec!["Bearer"],
            vec!["Bearer "],
            vec![ONE],
            vec!["Basic 0123456789abcdef"],
            vec!["Bearer  0123456789abcdef"],
            vec!["Bearer 0123456789abcdeX"],
            vec![&good, &good],
        ];
        for fields in bad {
            assert_eq!(auth.authenticate(&head(&fields), None).unwrap_err(), caller::unauthenticated(), "{fields:?}");
        }
    }

    #[test]
    fn a_certificate_counts_for_programs_and_for_no_page() {
        let described = super::super::certificate::Described {
            uri: Some("semel://semel/client/billing"),
            dns: None,
            tenant: Some("acme"),
            operations: &["*".to_owned()],
            permissions: &["claim".to_owned()],
        };
        let auth = Authenticator::closed().with_certified(CertifiedCaller::all([described]).unwrap());
        let shown = CertificateIdentity {
            uris: vec!["semel://semel/client/billing".to_owned()],
            names: Vec::new(),
            not_after: Time(u64::MAX),
        };
        let mut head = HeaderMap::new();
        assert!(auth.authenticate(&head, Some(&shown)).is_ok());
        head.insert(http::header::ORIGIN, "https://evil.example".parse().unwrap());
        assert_eq!(auth.authenticate(&head, Some(&shown)).unwrap_err(), caller::unauthenticated());
    }

    #[test]
    fn without_a_token_file_nobody_gets_in() {
        let refused = Authenticator::closed().authenticate(&head(&["Bearer 0123456789abcdef"]), None).unwrap_err();
        assert_eq!(refused.code, Code::Unauthenticated);
        assert!(Authenticator::open().authenticate(&head(&[]), None).is_ok());
    }

    #[test]
    fn a_changed_file_ends_the_tokens_that_left_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        write(&path, ONE, "claim");
        let auth = Authenticator::token_file(&path).unwrap();
        let caller = auth.authenticate(&head(&[&format!("Bearer {ONE}")]), None).unwrap();
        assert!(!auth.reload().unwrap() && auth.judge_again(&caller).is_ok());

        write(&path, ONE, "administer");
        assert!(auth.reload().unwrap());
        let narrowed = auth.judge_again(&caller).unwrap();
        assert!(narrowed.permit(Method::Claim).is_err() && narrowed.permit(Method::Forget).is_ok());

        fs::write(&path, "[[token]]\n").unwrap();
        assert!(auth.reload().is_err() && auth.judge_again(&caller).is_ok(), "a bad file changes nothing");
        assert!(!auth.reload().unwrap(), "and is reported once");
        assert!(auth.reload_if(|_, _| true).is_err(), "but whoever asks for it is told again");

        write(&path, TWO, "administer");
        assert!(auth.reload().unwrap());
        assert_eq!(auth.judge_again(&caller).unwrap_err(), caller::unauthenticated());
    }
}
