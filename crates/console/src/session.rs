//! Who has signed in, on this node alone: a cookie that stands for a caller, in memory, by its hash.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::body::Body;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use maud::html;
use parking_lot::Mutex;
use semel_api::auth::{Caller, People, Scope};
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::entropy;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use super::{
    form::Form,
    html::hidden,
    page::{Page, status},
};

/// A session as a request has shown it.
#[derive(Clone)]
pub(super) struct Session {
    pub caller: Arc<Caller>,
    /// The names under which this user sees actors.
    pub people: People,
    /// What the forms of its pages carry.
    pub csrf: Arc<str>,
    /// Its cookie, where it has just begun.
    pub fresh: Option<Arc<str>>,
}

struct Kept {
    caller: Arc<Caller>,
    csrf: Arc<str>,
    began: Instant,
    used: Instant,
}

/// All sessions of this node.
pub(super) struct Sessions {
    kept: Mutex<HashMap<[u8; 32], Kept>>,
    is_encrypted: bool,
}

impl Sessions {
    pub(crate) fn new(is_encrypted: bool) -> Self {
        Self { kept: Mutex::default(), is_encrypted }
    }

    fn name(&self) -> &'static str {
        if self.is_encrypted { "__Host-semel" } else { "semel" }
    }

    /// A session of this caller's.
    pub(crate) fn begin(&self, caller: Caller) -> Result<Session, Refusal> {
        let secret = entropy::bytes::<32>();
        let mut mac = Hmac::<Sha256>::new_from_slice(&secret).expect("HMAC takes keys of any length");
        mac.update(b"csrf");
        let csrf: Arc<str> = URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()).into();
        let (caller, now) = (Arc::new(caller), Instant::now());
        let mut kept = self.kept.lock();
        if kept.len() >= limits::CONSOLE_SESSIONS_MAX {
            kept.retain(|_, session| is_good(session, now));
        }
        if kept.len() >= limits::CONSOLE_SESSIONS_MAX
            && let Some(hash) = makes_room(&kept)
        {
            kept.remove(&hash);
        }
        if kept.len() >= limits::CONSOLE_SESSIONS_MAX {
            let detail = "this node has too many console sessions; use another node or try again later";
            return Err(Refusal::new(Code::RateLimited, detail));
        }
        let session = Kept { caller: Arc::clone(&caller), csrf: Arc::clone(&csrf), began: now, used: now };
        kept.insert(Sha256::digest(secret).into(), session);
        let cookie = self.cookie(&URL_SAFE_NO_PAD.encode(secret), limits::CONSOLE_SESSION_S_MAX);
        Ok(Session { caller, people: People::default(), csrf, fresh: Some(cookie.into()) })
    }

    fn cookie(&self, value: &str, max_age_s: u64) -> String {
        let secure = if self.is_encrypted { "; Secure" } else { "" };
        format!("{}={value}; HttpOnly{secure}; SameSite=Strict; Path=/; Max-Age={max_age_s}", self.name())
    }

    /// The hash of the one cookie that a request shows.
    fn shown(&self, head: &HeaderMap) -> Option<[u8; 32]> {
        let mut found = None;
        for field in head.get_all(header::COOKIE) {
            for pair in field.to_str().ok()?.split(';') {
                if let Some(value) = pair.trim().strip_prefix(self.name()).and_then(|rest| rest.strip_prefix('=')) {
                    // Two of one name: somebody else has set one of them.
                    if found.replace(value).is_some() {
                        return None;
                    }
                }
            }
        }
        let secret = URL_SAFE_NO_PAD.decode(found?).ok()?;
        Some(Sha256::digest(secret).into())
    }

    /// The session that a request shows, if it is still good.
    pub(crate) fn find(&self, head: &HeaderMap) -> Option<Session> {
        self.find_at(head, Instant::now())
    }

    fn find_at(&self, head: &HeaderMap, now: Instant) -> Option<Session> {
        let shown = self.shown(head)?;
        let mut kept = self.kept.lock();
        let session = kept.get_mut(&shown)?;
        if !is_good(session, now) {
            kept.remove(&shown);
            return None;
        }
        session.used = now;
        let (caller, csrf) = (Arc::clone(&session.caller), Arc::clone(&session.csrf));
        Some(Session { caller, people: People::default(), csrf, fresh: None })
    }

    /// Ends the session that a request shows.
    pub(crate) fn end(&self, head: &HeaderMap, response: &mut Response<Body>) {
        if let Some(shown) = self.shown(head) {
            self.kept.lock().remove(&shown);
        }
        set_cookie(response, &self.cookie("", 0));
    }
}

/// Of whoever has the most sessions the one that was not used for the longest: no tenant keeps others out, and who comes to an
/// open node without a cookie, and is signed in each time, only takes from its like. None where nobody has more than one.
fn makes_room(kept: &HashMap<[u8; 32], Kept>) -> Option<[u8; 32]> {
    let mut by_scope: HashMap<&str, (usize, Instant, [u8; 32])> = HashMap::new();
    for (hash, session) in kept {
        let whose = match session.caller.scope() {
            Scope::Tenant(tenant) => tenant.as_str(),
            Scope::Cluster => "/",
            Scope::Open => "",
        };
        let (count, used, oldest) = by_scope.entry(whose).or_insert((0, session.used, *hash));
        *count += 1;
        if session.used < *used {
            (*used, *oldest) = (session.used, *hash);
        }
    }
    let most = by_scope.into_values().max_by_key(|(count, ..)| *count);
    most.filter(|(count, ..)| *count > 1).map(|(_, _, oldest)| oldest)
}

fn is_good(session: &Kept, now: Instant) -> bool {
    now.duration_since(session.used) < Duration::from_secs(limits::CONSOLE_IDLE_S)
        && now.duration_since(session.began) < Duration::from_secs(limits::CONSOLE_SESSION_S_MAX)
}

fn set_cookie(response: &mut Response<Body>, cookie: &str) {
    if let Ok(value) = HeaderValue::from_str(cookie) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
}

impl Session {
    /// Whether a form came from a page of this session.
    pub(crate) fn is_own(&self, csrf: &str) -> bool {
        bool::from(csrf.as_bytes().ct_eq(self.csrf.as_bytes()))
    }

    /// Gives the browser the cookie of a session that has just begun.
    pub(crate) fn keep(&self, response: &mut Response<Body>) {
        if let Some(cookie) = &self.fresh {
            set_cookie(response, cookie);
        }
    }
}

/// The address that was asked for before the sign-in, if it is that of a page of this console.
pub(super) fn next_page(form: &Form) -> Option<&str> {
    let name = form.text("next").strip_prefix("/console/")?.split('?').next()?;
    form.given("next").filter(|_| name.bytes().all(|byte| byte.is_ascii_lowercase()) && !name.is_empty())
}

/// The page that asks for a token.
pub(super) fn sign_in_page(form: &Form, refused: Option<&Refusal>) -> Response<Body> {
    let mut page = Page::outside();
    page.heading("Sign in");
    if let Some(refusal) = refused {
        page.refusal(refusal);
    }
    page.push(html! {
        @if form.has("unsent") {
            p.notice { "Your session has ended, so the form was not sent. Sign in, and go back to it with your browser." }
        }
        form.card method="post" action="/console/session" {
            @if let Some(next) = next_page(form) { (hidden("next", next)) }
            label for="token" { "Token" }
            input id="token" name="token" type="password" autocomplete="off" autofocus required maxlength="8192";
            p.hint { "Use a token with the reconcile, administer or cluster permission. Sessions last up to 8 hours." }
            button { "Sign in" }
        }
    });
    page.response(refused.map_or(StatusCode::OK, status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(cookies: &[&str]) -> HeaderMap {
        let mut head = HeaderMap::new();
        for cookie in cookies {
            head.append(header::COOKIE, cookie.parse().expect("a cookie"));
        }
        head
    }

    fn cookie_of(session: &Session) -> String {
        let mut response = Response::new(Body::empty());
        session.keep(&mut response);
        let cookie = response.headers()[header::SET_COOKIE].to_str().expect("ASCII").to_owned();
        cookie.split(';').next().expect("a pair").to_owned()
    }

    #[test]
    fn a_session_lasts_while_it_is_used_and_eight_hours_at_most() {
        let sessions = Sessions::new(true);
        let begun = sessions.begin(Caller::open()).expect("there is room");
        let cookie = cookie_of(&begun);
        assert!(cookie.starts_with("__Host-semel="));
        let step = Duration::from_secs(limits::CONSOLE_IDLE_S - 1);
        let (mut steps, mut now) = (0, Instant::now());
        while sessions.find_at(&head(&[&cookie]), now).is_some() {
            now += step;
            steps += 1;
        }
        assert_eq!(steps, limits::CONSOLE_SESSION_S_MAX.div_ceil(limits::CONSOLE_IDLE_S - 1));
        let other = cookie_of(&sessions.begin(Caller::open()).expect("there is room"));
        let later = Instant::now() + Duration::from_secs(limits::CONSOLE_IDLE_S);
        assert!(sessions.find_at(&head(&[&other]), later).is_none(), "it was idle");
    }

    #[test]
    fn two_cookies_of_one_name_are_none_and_an_ended_session_is_gone() {
        let sessions = Sessions::new(false);
        let begun = sessions.begin(Caller::open()).expect("there is room");
        let cookie = cookie_of(&begun);
        assert!(sessions.find(&head(&["theme=dark", &format!("{cookie}; other=1")])).is_some());
        assert!(sessions.find(&head(&[&cookie, "semel=AAAA"])).is_none());
        assert!(begun.is_own(&begun.csrf) && !begun.is_own("") && !begun.is_own("x"));
        sessions.end(&head(&[&cookie]), &mut Response::new(Body::empty()));
        assert!(sessions.find(&head(&[&cookie])).is_none());
    }

    /// Somebody who has shown a credential.
    fn named(tenant: &str) -> Caller {
        let text =
            format!("[[token]]\ntoken = \"0123456789abcdef\"\ntenant = \"{tenant}\"\npermissions = [\"reconcile\"]\n");
        semel_api::auth::TokenFile::parse(&text, 1)
            .expect("a file")
            .find(b"0123456789abcdef")
            .expect("its token")
            .clone()
    }

    #[test]
    fn no_tenant_keeps_others_from_signing_in() {
        let sessions = Sessions::new(false);
        let other = cookie_of(&sessions.begin(named("other")).expect("there is room"));
        let first = cookie_of(&sessions.begin(named("acme")).expect("there is room"));
        for _ in 0..limits::CONSOLE_SESSIONS_MAX {
            assert!(sessions.begin(named("acme")).is_ok());
        }
        let is_in = |cookie: &String| sessions.find(&head(&[cookie])).is_some();
        assert!(is_in(&other) && !is_in(&first), "who fills the table makes room");
        let newcomer = cookie_of(&sessions.begin(named("third")).expect("there is room"));
        assert!(is_in(&other) && is_in(&newcomer));
        assert_eq!(sessions.kept.lock().len(), limits::CONSOLE_SESSIONS_MAX);
    }

    #[test]
    fn there_are_so_many_sessions_and_no_more() {
        let sessions = Sessions::new(false);
        for tenant in 0..limits::CONSOLE_SESSIONS_MAX {
            assert!(sessions.begin(named(&format!("t{tenant}"))).is_ok());
        }
        let refused = sessions.begin(named("one-more")).err().map(|refusal| refusal.code);
        assert_eq!(refused, Some(Code::RateLimited));
    }

    #[test]
    fn looks_at_an_open_node_without_a_cookie_keep_nobody_out() {
        let sessions = Sessions::new(false);
        let used = cookie_of(&sessions.begin(Caller::open()).expect("there is room"));
        let idle = cookie_of(&sessions.begin(Caller::open()).expect("there is room"));
        for _ in 0..limits::CONSOLE_SESSIONS_MAX {
            assert!(sessions.find(&head(&[&used])).is_some());
            assert!(sessions.begin(Caller::open()).is_ok());
        }
        assert!(sessions.find(&head(&[&used])).is_some(), "whoever works there stays signed in");
        assert!(sessions.find(&head(&[&idle])).is_none(), "the least recently used made room");
        assert_eq!(sessions.kept.lock().len(), limits::CONSOLE_SESSIONS_MAX);
    }
}
