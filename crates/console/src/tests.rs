//! The console as a browser meets it, over a node's routes with calls that a test answers.
#![allow(clippy::unwrap_used, reason = "the lint knows test functions alone, and this is what they share")]

use std::{fs, sync::Arc};

use axum::{Router, body::Body};
use http::{Request, Response, StatusCode, header};
use parking_lot::Mutex;
use semel_api::{
    auth::{Authenticator, Caller, Method},
    http::admin::{Load, Observed},
    service::{
        Calls, Changes, HashQuery, KeyQuery, NewestAnswer, QueueAnswer, QueueQuery, Seen, StreamPlace,
        answer::{Outcome, RecordRecovery, *},
        cancel::key_status::{KeyRequest, StatusAnswer},
        describe::{DescribeAnswer, DescribeRequest, Detail, entry::Entry, view::View},
        durable::{
            detached::ResultRequest,
            due::{DueAnswer, DueRequest},
            wake::{WakeAnswer, WakeRequest},
        },
        held::triage::{Action, Triage, WaitsFor},
        read::search::FindRequest,
        reconcile::steer::SteerRequest,
        request::*,
    },
};
use semel_core::{
    id::{ClusterId, Fence, Key, KeyedHash, LineageId, Operation, Position, Principal, RecordId, Tenant, Time, Uuid},
    json::Json,
    refusal::{Code, Refusal},
};
use semel_records::data::StateWord;
use tower::ServiceExt;

use super::{Console, Options};

const TOKEN: &str = "the-token-of-somebody-at-night";
const SECOND: &str = "the-token-of-somebody-else-then";
const READER: &str = "the-token-of-whoever-only-claims";
const NASTY: &str = "<img src=x onerror=alert(1)>\"'&";

/// Answers what it is asked, and remembers what was to be settled.
#[derive(Default)]
struct Fake {
    settled: Mutex<Vec<ResolveRequest>>,
    lists: Mutex<usize>,
}

fn record(with_outcome: bool) -> Record {
    let outcome = Outcome {
        status: 201,
        headers: Headers::default(),
        content_type: None,
        body: Some(Payload("the-outcome".into())),
        valid_until: None,
    };
    Record {
        id: RecordId {
            tenant: Tenant::parse("acme").unwrap(),
            principal: Principal::parse("").unwrap(),
            operation: Operation::parse("charge").unwrap(),
            key: Key::parse(NASTY).unwrap(),
        },
        state: StateWord::Indeterminate,
        version: Position(12),
        fence: Fence(7),
        attempt: 1,
        phase: None,
        attempt_id: Uuid([1; 16]),
        fingerprints: Vec::new(),
        lease_deadline: None,
        since: Time(1_000),
        reason: Some(Reason(NASTY.to_owned())),
        checkpoint: Some(Checkpoint {
            name: CheckpointName::parse("name", "sent".to_owned()).unwrap(),
            data: Payload("the-point".into()),
        }),
        labels: Labels::parse([("order".to_owned(), NASTY.to_owned())].into()).unwrap(),
        outcome: with_outcome.then_some(outcome),
        outcome_kind: None,
        completed_at: None,
        replay_until: None,
        evidence_until: None,
        downstream_key: "sml_x".to_owned(),
        investigation: None,
        check_again_at: None,
        on_lapse: None,
        index: Position(12),
        recovery: RecordRecovery {
            triage: Triage {
                waits_for: Some(WaitsFor::Person { since: Time(1_000) }),
                actions: vec![Action::Completed, Action::NoEffect],
                ..Triage::default()
            },
            ..Default::default()
        },
    }
}

/// The calls that these tests have no answer for.
macro_rules! unscripted {
    ($($call:ident($Request:ty) -> $Answer:ty;)*) => {$(
        async fn $call(&self, _: &Caller, _: $Request) -> Result<$Answer, Refusal> {
            Err(Refusal::new(Code::NotFound, "these tests have no answer for this call"))
        }
    )*};
}

impl Calls for Fake {
    unscripted! {
        claim(Box<ClaimRequest>) -> ClaimAnswer;
        claim_in_line(Box<ClaimRequest>) -> ClaimAnswer;
        owner(Box<OwnerRequest>) -> OwnerAnswer;
        batch(BatchRequest) -> BatchAnswer;
        forget(ForgetRequest) -> OwnerAnswer;
        watch(WatchRequest) -> Changes;
        get_policy(GetPolicyRequest) -> PolicyAnswer;
        set_policy(SetPolicyRequest) -> PolicyAnswer;
        result(ResultRequest) -> ClaimAnswer;
        open_keys(OpenKeysRequest) -> OpenKeysAnswer;
        key_status(KeyRequest) -> StatusAnswer;
        cancel(KeyRequest) -> StatusAnswer;
        due(DueRequest) -> DueAnswer;
        continue_request(SteerRequest) -> OwnerAnswer;
        stop_request(SteerRequest) -> OwnerAnswer;
        wake(WakeRequest) -> WakeAnswer;
        create_token(CreateTokenRequest) -> TokenAnswer;
        list_tokens(ListTokensRequest) -> ListTokensAnswer;
        revoke_token(RevokeTokenRequest) -> TokenAnswer;
        audit(AuditRequest) -> AuditAnswer;
    }
    async fn find_key(&self, _: &Caller, _: KeyQuery) -> Result<Vec<RecordId>, Refusal> {
        Ok(Vec::new())
    }
    async fn find_hashes(&self, _: &Caller, _: HashQuery) -> Result<Vec<(KeyedHash, RecordId)>, Refusal> {
        Ok(Vec::new())
    }
    async fn get(&self, caller: &Caller, request: GetRequest) -> Result<Record, Refusal> {
        caller.authorize(Method::Get, request.record.tenant.as_ref(), &request.record.operation)?;
        if request.record.key.as_str().starts_with("no-") {
            return Err(Refusal::new(Code::NotFound, "nothing is recorded under this identity"));
        }
        Ok(record(request.with_outcome))
    }
    async fn describe(&self, caller: &Caller, request: DescribeRequest) -> Result<DescribeAnswer, Refusal> {
        let with_outcome = request.detail == Detail::Contents && caller.permit(Method::GetOutcome).is_ok();
        let mut views = Vec::new();
        for record in request.records {
            let Ok(found) = self.get(caller, GetRequest { record: record.clone(), with_outcome }).await else {
                continue;
            };
            let history = self.history(caller, HistoryRequest { record, page_size: 1, cursor: None }).await?.events;
            views.push(View::new(vec![Entry { history, ..Entry::subject(found, Time(61_000)) }], None, caller));
        }
        Ok(DescribeAnswer { views, detail: request.detail })
    }
    async fn list(&self, caller: &Caller, request: ListRequest) -> Result<ListAnswer, Refusal> {
        caller.permit(Method::List)?;
        caller.tenant(request.tenant.as_ref())?;
        *self.lists.lock() += 1;
        let is_endless = request.operation.is_some_and(|operation| operation.as_str() == "endless");
        Ok(ListAnswer {
            records: vec![record(false)],
            cursor: is_endless.then(|| "more".to_owned()),
            index: Position(12),
            is_in_quarantine: false,
            gap_start: None,
            held_requests: None,
        })
    }
    async fn newest(&self, _: &Caller, _: ListRequest) -> Result<NewestAnswer, Refusal> {
        Ok(NewestAnswer { requests: vec![record(false).id], ..NewestAnswer::default() })
    }
    async fn queue(&self, _: &Caller, _: QueueQuery) -> Result<QueueAnswer, Refusal> {
        Ok(QueueAnswer { held: 1, page: vec![record(false).id], has_all_others: true, ..QueueAnswer::default() })
    }
    async fn find(&self, _: &Caller, request: FindRequest) -> Result<ListAnswer, Refusal> {
        let mut found = record(false);
        found.id.operation = Operation::parse("endless").unwrap();
        Ok(ListAnswer {
            records: Vec::from_iter((request.text == "labelled").then_some(found)),
            cursor: None,
            index: Position(12),
            is_in_quarantine: false,
            gap_start: None,
            held_requests: None,
        })
    }
    async fn investigate(&self, _: &Caller, _: InvestigateRequest) -> Result<(Record, u64), Refusal> {
        Ok((record(false), 0))
    }
    async fn resolve(&self, caller: &Caller, request: ResolveRequest) -> Result<OwnerAnswer, Refusal> {
        caller.authorize(Method::Resolve, request.record.tenant.as_ref(), &request.record.operation)?;
        self.settled.lock().push(request);
        let (state, index) = (StateWord::Completed, Position(13));
        Ok(OwnerAnswer {
            state,
            phase: None,
            lease_ms: None,
            lease_deadline: None,
            version: Some(index),
            held: None,
            waiting: None,
            open_call: None,
            index,
        })
    }
    async fn history(&self, _: &Caller, request: HistoryRequest) -> Result<HistoryAnswer, Refusal> {
        if request.record.key.as_str() == "no-record" {
            return Ok(HistoryAnswer { events: Vec::new(), cursor: None, index: Position(12) });
        }
        let event = HistoryEvent {
            at: Time(1_000),
            index: Position(12),
            kind: "suspended",
            actor: Some(NASTY.to_owned()),
            fence: Some(Fence(7)),
            detail: Some(NASTY.to_owned()),
        };
        Ok(HistoryAnswer { events: vec![event], cursor: None, index: Position(12) })
    }
    fn end_waits(&self) {}
    fn stream(&self, _: &Caller) -> Result<Option<StreamPlace>, Refusal> {
        Ok(None)
    }
    fn sessions(&self, _: i64) {}
    fn lineage(&self) -> Option<(LineageId, Position)> {
        None
    }
    fn leading(&self) -> Result<(), Refusal> {
        Ok(())
    }
    fn cluster_id(&self) -> Option<ClusterId> {
        None
    }
}

/// Whoever has signed in.
#[derive(Default)]
struct Watched {
    signed_in: Mutex<Vec<String>>,
}

impl Observed for Watched {
    async fn ready(&self) -> Result<(), Refusal> {
        Ok(())
    }
    async fn status(&self) -> Json {
        Json::object([("role", "leader".into())])
    }
    fn admit_to_status(&self, _: &axum::extract::Request) -> Result<(), Refusal> {
        Ok(())
    }
    fn admit_to_metrics(&self, _: &axum::extract::Request) -> Result<(), Refusal> {
        Ok(())
    }
    fn metrics(&self) -> String {
        "semel_waiters 2\n".to_owned()
    }
    fn load(&self, _: Option<&Tenant>) -> Load {
        Load::default()
    }
    fn time(&self) -> Time {
        Time(61_000)
    }
    fn tenants(&self) -> Vec<String> {
        vec!["acme".to_owned()]
    }
    fn signed_in(&self, caller: &Caller) {
        self.signed_in.lock().push(caller.actor(None).to_owned());
    }
}

struct Browser {
    router: Router,
    calls: Arc<Fake>,
    node: Arc<Watched>,
    _dir: tempfile::TempDir,
}

impl Browser {
    fn new(two_person: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.toml");
        let token = |token: &str, permissions: &str| {
            format!(
                "[[token]]\ntoken = \"{token}\"\ntenant = \"acme\"\noperations = [\"*\"]\npermissions = [{permissions}]\n"
            )
        };
        let text = [
            token(TOKEN, "\"reconcile\""),
            token(SECOND, "\"reconcile\", \"read_outcomes\""),
            token(READER, "\"claim\""),
        ];
        fs::write(&path, text.concat()).unwrap();
        Self::of(Authenticator::token_file(&path).unwrap(), two_person, dir)
    }

    fn over(auth: Authenticator) -> Self {
        Self::of(auth, false, tempfile::tempdir().unwrap())
    }

    fn of(auth: Authenticator, two_person: bool, dir: tempfile::TempDir) -> Self {
        let (calls, node) = (Arc::new(Fake::default()), Arc::<Watched>::default());
        let console = Console::new(
            Arc::clone(&calls),
            Arc::clone(&node),
            Arc::new(auth),
            Arc::new(Seen::default()),
            vec!["127.0.0.1:7173".to_owned()],
            false,
            Options { two_person, ..Options::default() },
        );
        Self { router: console.routes(), calls, node, _dir: dir }
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, Response<Body>, String) {
        let (head, body) = self.router.clone().oneshot(request).await.unwrap().into_parts();
        let text = axum::body::to_bytes(body, 1 << 20).await.unwrap();
        let text = String::from_utf8(text.to_vec()).unwrap();
        (head.status, Response::from_parts(head, Body::empty()), text)
    }

    async fn get(&self, path: &str, cookie: &str) -> (StatusCode, String) {
        let request = Request::get(path).header("host", "127.0.0.1:7173").header("cookie", cookie);
        let (status, _, text) = self.send(request.body(Body::empty()).unwrap()).await;
        (status, text)
    }

    async fn post(&self, path: &str, cookie: &str, origin: &str, form: &str) -> (StatusCode, Response<Body>, String) {
        let request = Request::post(path)
            .header("host", "127.0.0.1:7173")
            .header("origin", origin)
            .header("cookie", cookie)
            .header("content-type", "application/x-www-form-urlencoded");
        self.send(request.body(Body::from(form.to_owned())).unwrap()).await
    }

    async fn sign_in(&self, token: &str) -> String {
        let (status, response, _) =
            self.post("/console/session", "", "http://127.0.0.1:7173", &format!("token={token}")).await;
        assert_eq!(status, StatusCode::SEE_OTHER);
        let cookie = response.headers()[header::SET_COOKIE].to_str().unwrap();
        assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"));
        cookie.split(';').next().unwrap().to_owned()
    }
}

fn csrf_of(page: &str) -> String {
    let at = page.find("name=\"csrf\" value=\"").unwrap() + "name=\"csrf\" value=\"".len();
    page[at..].split('"').next().unwrap().to_owned()
}

fn query() -> String {
    let key: String = form_urlencoded::byte_serialize(NASTY.as_bytes()).collect();
    format!("tenant=acme&principal=&operation=charge&key={key}")
}

const OWN: &str = "http://127.0.0.1:7173";

#[tokio::test]
async fn whoever_has_not_signed_in_sees_nothing() {
    let browser = Browser::new(false);
    for path in [
        "/console/overview",
        "/console/queue",
        "/console/export",
        "/console/settle",
        "/console/plan?id=a",
        "/console/records?q=a",
        "/console/record?key=a",
        "/console/events",
        "/console/live",
        "/console/nodes",
    ] {
        let (status, text) = browser.get(path, "").await;
        assert_eq!((status, text.as_str()), (StatusCode::SEE_OTHER, ""), "{path}");
    }
    let (status, response, text) = browser.post("/console/session", "", OWN, "token=another-token-of-nobody").await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert!(response.headers().get(header::SET_COOKIE).is_none() && !text.contains("another-token-of-nobody"));
    // Who has is told to the audit, and nobody else.
    assert!(browser.node.signed_in.lock().is_empty());
    let cookie = browser.sign_in(TOKEN).await;
    browser.get("/console/queue", &cookie).await;
    assert_eq!(*browser.node.signed_in.lock(), ["file:1"]);
}

#[tokio::test]
async fn where_nothing_happened_the_key_is_free_and_its_history_is_shown() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let get = async |key: &str| browser.get(&format!("/console/record?operation=charge&key={key}"), &cookie).await;
    let (status, page) = get("no-effect").await;
    assert_eq!(status, StatusCode::OK);
    assert!(
        page.contains("free</strong>") && page.contains("unknown outcome") && !page.contains("not_found"),
        "{page}"
    );
    assert_eq!(get("no-record").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_page_of_another_origin_can_do_nothing() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let (_, page) = browser.get(&format!("/console/record?{}", query()), &cookie).await;
    let form = format!("{}&version=12&verdict=no_effect&evidence=asked&csrf={}", query(), csrf_of(&page));
    for origin in ["http://evil.example", "null", "https://127.0.0.1:7173", "http://127.0.0.1:7174"] {
        assert_eq!(browser.post("/console/resolve", &cookie, origin, &form).await.0, StatusCode::FORBIDDEN, "{origin}");
        let token = format!("token={TOKEN}");
        assert_eq!(browser.post("/console/session", "", origin, &token).await.0, StatusCode::FORBIDDEN, "{origin}");
    }
    let without = form.replace(&csrf_of(&page), "AAAA");
    assert_eq!(browser.post("/console/resolve", &cookie, OWN, &without).await.0, StatusCode::FORBIDDEN);
    let other = browser.sign_in(SECOND).await;
    assert_eq!(
        browser.post("/console/resolve", &other, OWN, &form).await.0,
        StatusCode::FORBIDDEN,
        "another session's"
    );
    assert!(browser.calls.settled.lock().is_empty());
    assert_eq!(browser.post("/console/resolve", &cookie, OWN, &form).await.0, StatusCode::SEE_OTHER);
    assert_eq!(browser.calls.settled.lock().len(), 1);
    let request = Request::get("/console/queue").header("host", "evil.example").header("cookie", &cookie);
    let (status, _, page) = browser.send(request.body(Body::empty()).unwrap()).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(page.contains("host name evil.example") && !page.contains("credential"), "{page}");
}

#[tokio::test]
async fn nothing_of_a_callers_becomes_markup_and_no_page_can_be_framed() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    for path in
        ["/console/queue".to_owned(), "/console/records?q=%3Cimg".to_owned(), format!("/console/record?{}", query())]
    {
        let request = Request::get(&path).header("host", "127.0.0.1:7173").header("cookie", &cookie);
        let (status, response, text) = browser.send(request.body(Body::empty()).unwrap()).await;
        assert_eq!(status, StatusCode::OK, "{path}: {text}");
        assert!(!text.contains("<img") && text.contains("&lt;img src=x onerror=alert(1)&gt;&quot;'&amp;"), "{path}");
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        for part in ["default-src 'none'", "script-src 'self'", "frame-ancestors 'none'", "form-action 'self'"] {
            assert!(policy.contains(part), "{policy}");
        }
        assert_eq!(response.headers()["cache-control"], "no-store");
        assert!(!text.contains("style=") && !text.contains("onclick"), "nothing inline: the policy forbids it");
    }
}

#[tokio::test]
async fn contents_are_for_those_who_may_read_outcomes() {
    let browser = Browser::new(false);
    let path = format!("/console/record?{}", query());
    let (_, text) = browser.get(&path, &browser.sign_in(TOKEN).await).await;
    assert!(!text.contains("the-outcome") && !text.contains("the-point") && text.contains("9 bytes"));
    let (_, text) = browser.get(&path, &browser.sign_in(SECOND).await).await;
    assert!(text.contains("the-outcome") && text.contains("the-point"));
    let (status, text) = browser.get(&path, &browser.sign_in(READER).await).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(!text.contains("onerror"));
}

#[tokio::test]
async fn a_verdict_is_what_the_form_says_and_needs_evidence() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let (_, page) = browser.get(&format!("/console/record?{}", query()), &cookie).await;
    let form = |rest: &str| format!("{}&version=12&csrf={}&{rest}", query(), csrf_of(&page));
    for bad in [
        "verdict=no_effect",
        "verdict=no_effect&evidence=+",
        "evidence=x",
        "verdict=completed&status=x&body=1&evidence=y",
        "verdict=completed&body=+&evidence=y",
        "verdict=completed&body=1&no_body=1&evidence=y",
        "verdict=completed&result=&evidence=y",
        "verdict=completed&result=sh_1&evidence=y",
        "verdict=declined&refusal=expired&evidence=y",
        "verdict=completed&body_is_base64=1&body=*&evidence=y",
    ] {
        assert_eq!(
            browser.post("/console/resolve", &cookie, OWN, &form(bad)).await.0,
            StatusCode::BAD_REQUEST,
            "{bad}"
        );
    }
    let good = "verdict=completed&status=201&content_type=text%2Fplain&body=AAH%2F&body_is_base64=1&evidence=it+says+so\
                &request_id=4edac51d-3087-4c3d-9776-56b50434d637";
    assert_eq!(browser.post("/console/resolve", &cookie, OWN, &form(good)).await.0, StatusCode::SEE_OTHER);
    let later = "verdict=unknown&minutes=5&evidence=no+answer+yet";
    assert_eq!(browser.post("/console/resolve", &cookie, OWN, &form(later)).await.0, StatusCode::SEE_OTHER);
    for again in [good, &good.replace("201", "200")] {
        browser.post("/console/resolve", &cookie, OWN, &form(again)).await;
    }
    let settled = browser.calls.settled.lock();
    let Verdict::Completed(outcome) = &settled[0].verdict else { panic!("{:?}", settled[0]) };
    assert_eq!((outcome.status, &outcome.body.0[..]), (201, &[0, 1, 255][..]));
    assert_eq!(settled[0].evidence.as_str(), "it says so");
    assert_eq!(settled[0].version, Position(12));
    assert!(settled[0].request_id.is_some());
    assert_eq!(settled[2].request_id, settled[0].request_id, "the same form is a repeat");
    assert_ne!(settled[3].request_id, settled[0].request_id, "a changed form is not");
    assert_eq!(settled[1].verdict, Verdict::Unknown { check_again_at: Time(361_000) });
}

#[tokio::test]
async fn a_rejected_verdict_comes_back_in_its_form() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let path = format!("/console/record?{}", query());
    let one = format!("{}&version=11&csrf={}", query(), csrf_of(&browser.get(&path, &cookie).await.1));
    let typed =
        "verdict=completed&status=2o1&content_type=a%22b&body=%0A%3C/textarea%3E&body_is_base64=1&evidence=%3Cb%3E";
    let many = selection(&browser, &cookie, 2, "").await;
    for (path, fields) in [("/console/resolve", &one), ("/console/resolve-many", &many)] {
        let (status, _, page) = browser.post(path, &cookie, OWN, &format!("{fields}&{typed}")).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        for part in [
            "Nothing was recorded",
            "not valid base64",
            "value=\"completed\" required checked",
            "value=\"2o1\"",
            "value=\"a&quot;b\"",
            ">\n\n&lt;/textarea&gt;</textarea>",
            "name=\"body_is_base64\" value=\"1\" checked",
            ">&lt;b&gt;</textarea>",
        ] {
            assert!(page.contains(part), "{path}: {part}: {page}");
        }
        // The verdict is still about the version that the person has checked.
        assert!(fields != &one || page.contains("name=\"version\" value=\"11\""), "{page}");
    }
    assert!(browser.calls.settled.lock().is_empty());
    let (_, page) = browser.get(&format!("{path}&{typed}"), &cookie).await;
    assert!(!page.contains("2o1"), "a link has filled in a verdict");
}

#[tokio::test]
async fn with_two_persons_nobody_settles_alone() {
    let browser = Browser::new(true);
    let (one, two) = (browser.sign_in(TOKEN).await, browser.sign_in(SECOND).await);
    let path = format!("/console/record?{}", query());
    let form = async |cookie: &str, rest: &str| {
        let (_, page) = browser.get(&path, cookie).await;
        let form = format!("{}&version=12&csrf={}&{rest}", query(), csrf_of(&page));
        browser.post("/console/resolve", cookie, OWN, &form).await.0
    };
    assert_eq!(form(&two, "verdict=confirm").await, StatusCode::CONFLICT, "there is nothing to confirm");
    assert_eq!(form(&one, "verdict=no_effect&evidence=asked").await, StatusCode::SEE_OTHER);
    assert_eq!(form(&one, "verdict=confirm").await, StatusCode::CONFLICT, "by the same person");
    assert!(browser.calls.settled.lock().is_empty());
    assert!(!browser.get(&path, &one).await.1.contains("value=\"confirm\""));
    assert!(browser.get(&path, &two).await.1.contains("value=\"confirm\""));
    assert_eq!(form(&two, "verdict=confirm").await, StatusCode::SEE_OTHER);
    let settled = browser.calls.settled.lock();
    assert_eq!(settled[0].evidence.as_str(), "asked (found by file:1) (confirmed by file:2)");
    assert_eq!(settled[0].verdict, Verdict::NoEffect);
}

#[tokio::test]
async fn a_search_is_bounded_and_says_when_it_is_incomplete() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let get = async |query: &str| browser.get(&format!("/console/records?{query}"), &cookie).await;
    let (_, page) = get("q=missing&operation=endless").await;
    assert!(page.contains("No match so far") && page.contains("q=missing&amp;operation=endless&amp;cursor=more"));
    assert!(get("q=missing").await.1.contains("No request was found"));
    for bad in ["state=done", "older_than_ms=-1", "principal=%00", &format!("q={}", "x".repeat(513))] {
        assert_eq!(get(bad).await.0, StatusCode::BAD_REQUEST, "{bad}");
    }
    assert_eq!(browser.get("/console/records", &browser.sign_in(READER).await).await.0, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_search_that_the_index_answers_scans_one_page_and_offers_the_rest() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let lists_for = async |query: &str| {
        *browser.calls.lists.lock() = 0;
        let (_, page) = browser.get(&format!("/console/records?operation=endless&{query}"), &cookie).await;
        assert!(page.contains("Search the remaining records"), "{page}");
        *browser.calls.lists.lock()
    };
    assert_eq!(lists_for("q=labelled").await, 1);
    assert!(lists_for("q=labelled&cursor=more").await > 1);
    assert!(lists_for("q=missing").await > 1);
}

/// A form with this session's CSRF token and `count` selected records.
async fn selection(browser: &Browser, cookie: &str, count: usize, rest: &str) -> String {
    let rows: Vec<_> =
        (0..count).map(|n| format!("record.{n}=operation%3Dcharge%26key%3Dk{n}%26version%3D12")).collect();
    format!("csrf={}&{}&{rest}", csrf_of(&browser.get("/console/queue", cookie).await.1), rows.join("&"))
}

#[tokio::test]
async fn a_bad_bulk_request_changes_nothing() {
    let browser = Browser::new(false);
    let (cookie, reader) = (browser.sign_in(TOKEN).await, browser.sign_in(READER).await);
    let verdict = "verdict=completed&no_body=1&evidence=checked";
    let good = selection(&browser, &cookie, 2, verdict).await;
    for path in ["/console/review", "/console/resolve-many"] {
        for (cookie, origin, form, status) in [
            (&cookie, "http://other.example", good.clone(), 403),
            (&cookie, OWN, good.replace("csrf=", "csrf=x"), 403),
            (&reader, OWN, selection(&browser, &reader, 2, verdict).await, 403),
            (&cookie, OWN, selection(&browser, &cookie, 0, verdict).await, 400),
            (&cookie, OWN, selection(&browser, &cookie, super::bulk::SELECTED_MAX + 1, verdict).await, 400),
            (&cookie, OWN, format!("{good}&record.9=nonsense"), 400),
        ] {
            assert_eq!(browser.post(path, cookie, origin, &form).await.0.as_u16(), status, "{path} {form}");
        }
    }
    let send = async |form: &str| browser.post("/console/resolve-many", &cookie, OWN, form).await.0;
    assert_eq!(send(&good.replace("=checked", "=")).await, StatusCode::BAD_REQUEST);
    assert_eq!(send(&good.replace("=completed", "=no_effect")).await, StatusCode::BAD_REQUEST);
    assert!(browser.calls.settled.lock().is_empty());
    assert_eq!(send(&good).await, StatusCode::OK);
    assert_eq!(browser.calls.settled.lock().len(), 2);
}

#[tokio::test]
async fn bulk_verdicts_need_a_second_person_too() {
    let browser = Browser::new(true);
    let (one, two) = (browser.sign_in(TOKEN).await, browser.sign_in(SECOND).await);
    let send = async |path: &str, cookie: &str, count, rest: &str| {
        browser.post(path, cookie, OWN, &selection(&browser, cookie, count, rest).await).await.2
    };
    let page = send("/console/resolve-many", &one, 2, "verdict=completed&no_body=1&evidence=checked").await;
    assert!(page.contains("Waiting for a second person: 2."), "{page}");
    assert!(send("/console/resolve-many", &one, 2, "verdict=confirm").await.contains("Errors: 2."));
    assert!(browser.calls.settled.lock().is_empty());
    assert!(!send("/console/review", &one, 3, "").await.contains("Confirm proposed"));
    assert!(send("/console/review", &two, 3, "").await.contains("Confirm proposed verdicts (2)"));
    assert!(send("/console/resolve-many", &two, 2, "verdict=confirm").await.contains("recorded for 2 of 2."));
    assert_eq!(browser.calls.settled.lock()[1].evidence.as_str(), "checked (found by file:1) (confirmed by file:2)");
}

#[tokio::test]
async fn whoever_signs_out_is_out() {
    let browser = Browser::new(false);
    let cookie = browser.sign_in(TOKEN).await;
    let (_, page) = browser.get("/console/queue", &cookie).await;
    let form = format!("csrf={}", csrf_of(&page));
    // Both ways want the word of a page of the session's own.
    let sent = async |method: &str, kind: Option<&str>, body: &str| {
        let path = if method == "DELETE" { "/console/session" } else { "/console/sign-out" };
        let request = Request::builder().method(method).uri(path).header("host", "127.0.0.1:7173");
        let request = request.header("origin", OWN).header("cookie", &cookie);
        let request = kind.into_iter().fold(request, |request, kind| request.header("content-type", kind));
        browser.send(request.body(Body::from(body.to_owned())).unwrap()).await.0
    };
    const FORM: Option<&str> = Some("application/x-www-form-urlencoded");
    for method in ["POST", "DELETE"] {
        for (kind, body) in [(None, ""), (FORM, ""), (FORM, "csrf=AAAA"), (Some("application/json"), &*form)] {
            assert_eq!(sent(method, kind, body).await, StatusCode::FORBIDDEN, "{method} {kind:?} {body}");
        }
        assert_eq!(browser.get("/console/queue", &cookie).await.0, StatusCode::OK, "{method}");
    }
    assert_eq!(sent("DELETE", FORM, &form).await, StatusCode::SEE_OTHER);
    assert_eq!(browser.get("/console/queue", &cookie).await.0, StatusCode::SEE_OTHER);
    let cookie = browser.sign_in(TOKEN).await;
    let (_, page) = browser.get("/console/queue", &cookie).await;
    let form = format!("csrf={}", csrf_of(&page));
    assert_eq!(browser.post("/console/sign-out", &cookie, OWN, &form).await.0, StatusCode::SEE_OTHER);
    assert_eq!(browser.get("/console/queue", &cookie).await.0, StatusCode::SEE_OTHER);
}

/// Whoever reaches an open node may do everything: no page of another origin is shown anything.
#[tokio::test]
async fn an_open_nodes_pages_are_for_no_other_origin() {
    let browser = Browser::over(Authenticator::open());
    for path in ["/console", "/console/sign-in", "/console/queue", "/console/live", "/console/style.css"] {
        for (origin, is_own) in
            [(None, true), (Some(OWN), true), (Some("http://evil.example"), false), (Some("null"), false)]
        {
            let request = Request::get(path).header("host", "127.0.0.1:7173");
            let request = origin.into_iter().fold(request, |request, origin| request.header("origin", origin));
            let (status, _, text) = browser.send(request.body(Body::empty()).unwrap()).await;
            assert_eq!(status != StatusCode::FORBIDDEN, is_own, "{path} {origin:?}: {status} {text}");
        }
    }
}
