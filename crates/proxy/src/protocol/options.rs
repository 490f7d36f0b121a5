//! The options of the HTTP contract and their validation, for the layer and the configuration file alike.

use std::{ops::RangeInclusive, time::Duration};

use http::{HeaderName, Method};
use semel_core::{fingerprint::Ignore, id::Operation};

use crate::protocol::{
    key_source::{KeyRecipe, KeySource},
    preset::Preset,
    replay,
    route::{KeyRule, Route},
    route_rules::{ErrorFormat, Rules, Traffic, Upgrade},
    rules,
};

/// The configuration key of an invalid option, and what to do about it.
pub(crate) type Invalid = (&'static str, String);

macro_rules! options {
    (
        values { $($(#[$value_doc:meta])* $value:ident: $Value:ty,)* }
        texts { $($(#[$text_doc:meta])* $text:ident,)* }
        lists { $($(#[$list_doc:meta])* $list:ident: $Given:ty => $Item:ty,)* }
    ) => {
        /// Options for [`IdempotencyLayer::options`](crate::IdempotencyLayer::options), named like the proxy's settings.
        #[derive(Clone, Debug, Default)]
        #[must_use]
        pub struct Options {
            $(pub(crate) $value: Option<$Value>,)*
            $(pub(crate) $text: Option<String>,)*
            $(pub(crate) $list: Option<Vec<$Item>>,)*
        }

        impl Options {
            $($(#[$value_doc])* pub fn $value(self, value: $Value) -> Self {
                Self { $value: Some(value), ..self }
            })*
            $($(#[$text_doc])* pub fn $text(self, name: impl Into<String>) -> Self {
                Self { $text: Some(name.into()), ..self }
            })*
            $($(#[$list_doc])* pub fn $list(self, items: impl IntoIterator<Item = $Given>) -> Self {
                Self { $list: Some(items.into_iter().map(Into::into).collect()), ..self }
            })*
        }
    };
}

options! {
    values {
        /// Records the SHA-256 of the principal instead of its text. Default: true in the layer.
        hash_principal: bool,
        /// How the records of earlier releases are treated.
        upgrade: Upgrade,
        /// Whether a request needs a key.
        key: KeyRule,
        /// Treats the same content as a retry for this long after its completion, whatever its key.
        duplicate_window: Duration,
        /// Whether a retry's content is compared with the first request's. Default: true.
        fingerprint: bool,
        /// How long a claim lasts between renewals. Default: the policy's.
        lease: Duration,
        /// How long a response is replayed. Default: the policy's.
        replay: Duration,
        /// How long a key can't run again. Default: the policy's.
        evidence: Duration,
        /// The status of `key_expired`. Default: 410.
        expired_status: u16,
        /// How long a retry waits for the first request. Default: not at all.
        wait: Duration,
        /// The upper limit for `Prefer: wait`. Default: 30 s.
        wait_max: Duration,
        /// How long a caller waits for the whole response before it gets a 504. The handler goes on, and its response is
        /// recorded. A stream that pauses for so long is dropped. Default: 60 s.
        upstream_timeout: Duration,
        /// The format of Semel's own errors.
        errors: ErrorFormat,
        /// The largest body with a key, before and after decompression. Default: 16 MiB.
        body_bytes_max: usize,
    }
    texts {
        /// One operation for all requests. Default: the method and path.
        operation,
        /// The defaults for a webhook sender, such as `"stripe-webhook"`.
        preset,
    }
    lists {
        /// Earlier names of the operation. A key that ran under one does not run again.
        formerly: impl Into<String> => String,
        /// The methods in which a key counts, where no route names one. Default: POST and PATCH, and for a key header all unsafe ones.
        methods: impl Into<String> => String,
        /// Headers that may hold the key. Default: `Idempotency-Key`, unless there is a `key_from`.
        key_headers: impl Into<String> => String,
        /// Where the key is, or the parts that together make it.
        key_from: KeySource => KeySource,
        /// Headers that tell a webhook's subscribers apart.
        subscriber_headers: impl Into<String> => String,
        /// Further headers that a retry must repeat.
        fingerprint_headers: impl Into<String> => String,
        /// JSON pointers to values that may differ in a retry.
        fingerprint_without: impl Into<String> => String,
        /// The headers that identify a caller without a principal. Well-known credentials and cookies count too.
        credential_headers: impl Into<String> => String,
        /// Cookies that identify nobody. A name may end in `*`.
        ignore_cookies: impl Into<String> => String,
        /// Statuses that always come before any effect, and so free the key. In all three lists, 1 to 16 are gRPC codes,
        /// and 401 also stands for `UNAUTHENTICATED`.
        release: u16 => u16,
        /// Statuses that are always recorded.
        record_statuses: u16 => u16,
        /// Statuses after which the handler may still be running.
        in_flight_statuses: u16 => u16,
        /// Further response headers to replay.
        record_headers: impl Into<String> => String,
    }
}

impl Options {
    /// Overrides what is set here, and checks the result.
    pub(crate) fn apply(&self, route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        let preset = self.preset.as_deref().map(|name| choose(name, &Preset::names()));
        let preset = preset.transpose().map_err(|reason| ("preset", reason))?;
        if let Some(preset) = preset {
            preset.apply(route, rules);
        }
        self.apply_names(route, rules)?;
        self.apply_key(route, rules)?;
        self.apply_fingerprint(preset.map(Preset::volatile).unwrap_or_default(), route, rules)?;
        self.apply_responses(route, rules)?;
        self.apply_limits(route, rules)
    }

    fn apply_names(&self, route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        if let Some(name) = &self.operation {
            route.operation = Some(operation(name).map_err(|reason| ("operation", reason))?);
        }
        set(&mut rules.formerly, list("formerly", &self.formerly, rules::LIMIT_FORMER_OPERATIONS, operation)?);
        set(&mut rules.hash_principal, self.hash_principal);
        set(&mut rules.upgrade, self.upgrade);
        let is_current = route.operation.as_ref().is_some_and(|name| rules.formerly.contains(name));
        refuse_if(is_current, "formerly", "has the current operation; list only its earlier names")
    }

    fn apply_key(&self, route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        if let Some(parts) = &self.key_from {
            rules.key_from = vec![KeyRecipe::new(parts).map_err(|reason| ("key_from", reason))?];
            rules.former_key_from.clear();
            route.key_headers.clear();
        }
        set(&mut route.key, self.key);
        set(&mut route.key_headers, headers("key_headers", &self.key_headers)?);
        set(&mut rules.methods, list("methods", &self.methods, rules::LIMIT_NAMES, method)?.map(Some));
        set(&mut rules.subscriber_headers, headers("subscriber_headers", &self.subscriber_headers)?);
        set(
            &mut rules.duplicate_window,
            seconds("duplicate_window", self.duplicate_window, 1..=rules::LIMIT_WINDOW_S)?.map(Some),
        );

        let (is_webhook, has_sources) = (rules.traffic == Traffic::Webhook, !rules.key_from.is_empty());
        refuse_if(
            is_webhook && !has_sources,
            "key_from",
            r#"must say where the event's id is, like { json = "/id" }"#,
        )?;
        refuse_if(
            route.key_headers.is_empty() && !has_sources,
            "key_headers",
            r#"is empty; use key = "ignore" to turn keys off"#,
        )?;
        refuse_if(
            self.methods.as_ref().is_some_and(Vec::is_empty),
            "methods",
            "is empty; name a method, or remove it",
        )?;
        refuse_if(
            self.key == Some(KeyRule::Ignore) && (has_sources || rules.duplicate_window.is_some()),
            "key",
            r#"can't be "ignore" with `key_from`, `preset` or `duplicate_window`"#,
        )?;
        refuse_if(
            !is_webhook && !rules.subscriber_headers.is_empty(),
            "subscriber_headers",
            "needs a webhook preset; set both, or remove it",
        )
    }

    fn apply_fingerprint(&self, volatile: &[&str], route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        set(&mut rules.key_only, self.fingerprint.map(|compares| !compares));
        set(&mut route.fingerprint_headers, headers("fingerprint_headers", &self.fingerprint_headers)?);
        set(&mut rules.credential_headers, headers("credential_headers", &self.credential_headers)?);
        set(
            &mut rules.ignore_cookies,
            list("ignore_cookies", &self.ignore_cookies, rules::LIMIT_NAMES, cookie_pattern)?,
        );

        let no_effect = r#"has no effect where the key alone counts; set fingerprint = "request""#;
        refuse_if(rules.key_only && self.fingerprint_headers.is_some(), "fingerprint_headers", no_effect)?;
        refuse_if(rules.key_only && self.fingerprint_without.is_some(), "fingerprint_without", no_effect)?;
        if rules.duplicate_window.is_some() {
            let reason =
                r#"compares the content of requests, so it can't go with fingerprint = "none" or a webhook preset"#;
            refuse_if(rules.key_only || rules.traffic == Traffic::Webhook, "duplicate_window", reason)?;
            let reason = "would take requests that differ in any part of the key for duplicates; use one source";
            refuse_if(matches!(rules.key_from[..], [KeyRecipe::Parts(_)]), "duplicate_window", reason)?;
            route
                .fingerprint_headers
                .retain(|name| !route.key_headers.contains(name) && !rules.is_uncounted_header(name));
        }

        let mut pointers: Vec<_> = self.fingerprint_without.iter().flatten().map(String::as_str).collect();
        pointers.extend(volatile);
        pointers.extend(rules.uncounted().filter_map(KeySource::pointer));
        if !pointers.is_empty() {
            let would_be_lost = self.fingerprint_without.is_none() && route.fingerprint_without != Ignore::default();
            refuse_if(
                would_be_lost,
                "fingerprint_without",
                "must be set together with `duplicate_window` or `preset`, not in a Route",
            )?;
            route.fingerprint_without =
                Ignore::new(pointers).map_err(|error| ("fingerprint_without", format!("is invalid: {error}")))?;
        }
        Ok(())
    }

    fn apply_responses(&self, route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        // A route's own lists go before the `release` that it inherits.
        let own = [&self.record_statuses, &self.in_flight_statuses];
        route.release.retain(|status| !own.iter().copied().flatten().any(|list| list.contains(status)));
        let mut taken: Vec<u16> = Vec::new();
        for (key, given, list) in [
            ("release", &self.release, &mut route.release),
            ("record_statuses", &self.record_statuses, &mut rules.record_statuses),
            ("in_flight_statuses", &self.in_flight_statuses, &mut rules.in_flight_statuses),
        ] {
            for status in given.iter().flatten() {
                refuse_if(!matches!(status, 1..=16 | 300..=599), key, &bad_status(status))?;
                refuse_if(taken.contains(status), key, &format!("has {status}, which is in another status list too"))?;
            }
            set(list, given.clone());
            taken.extend(&*list);
        }
        let recorded = headers("record_headers", &self.record_headers)?;
        if let Some(name) = recorded.iter().flatten().find(|name| !replay::is_recordable(name)) {
            return Err(("record_headers", format!("has {name}, whose handling is fixed; remove it")));
        }
        set(&mut route.record_headers, recorded);
        set(&mut route.expired_status, within("expired_status", self.expired_status, 400..=499)?);
        set(&mut rules.errors, self.errors);
        Ok(())
    }

    fn apply_limits(&self, route: &mut Route, rules: &mut Rules) -> Result<(), Invalid> {
        set(&mut route.body_bytes_max, within("body_bytes_max", self.body_bytes_max, 1..=rules::LIMIT_BODY_BYTES)?);
        within("wait_ms_max", self.wait_max.map(|wait| wait.as_millis()), 0..=rules::LIMIT_WAIT_MS.into())?;
        set(&mut route.wait_max, self.wait_max);
        set(
            &mut route.upstream_timeout,
            seconds("upstream_timeout_s", self.upstream_timeout, 1..=semel_core::limits::PROXY_TIME_S_LIMIT)?,
        );
        rules.wait = seconds("wait_s", self.wait, 0..=rules::LIMIT_WAIT_MS / 1000)?.or(rules.wait);
        route.lease = seconds("lease_s", self.lease, 1..=rules::LIMIT_LEASE_S)?.or(route.lease);
        route.evidence = seconds("evidence_s", self.evidence, 1..=rules::LIMIT_WINDOW_S)?.or(route.evidence);
        route.replay = seconds("replay_s", self.replay, 1..=rules::LIMIT_WINDOW_S)?.or(route.replay);
        if rules.traffic == Traffic::Webhook {
            let usual = Duration::from_secs(rules::DEFAULT_WEBHOOK_REPLAY_S);
            route.replay.get_or_insert(usual.min(route.evidence.unwrap_or(usual)));
        }
        refuse_if(
            route.evidence.is_some() && route.evidence < route.replay,
            "evidence_s",
            "must not be shorter than `replay_s`",
        )
    }

    /// For a route whose callers all share their responses.
    pub(crate) fn refuse_credential_options(&self) -> Result<(), Invalid> {
        let reason = "has no effect with a shared or fixed `principal`; remove one of them";
        refuse_if(self.credential_headers.is_some(), "credential_headers", reason)?;
        refuse_if(self.ignore_cookies.is_some(), "ignore_cookies", reason)
    }
}

fn set<T>(target: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *target = value;
    }
}

pub(crate) fn refuse_if(is_wrong: bool, key: &'static str, reason: &str) -> Result<(), Invalid> {
    if is_wrong { Err((key, reason.to_owned())) } else { Ok(()) }
}

fn within<T: PartialOrd + std::fmt::Display>(
    key: &'static str,
    value: Option<T>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, Invalid> {
    match value {
        Some(value) if !range.contains(&value) => {
            Err((key, format!("must be from {} to {}", range.start(), range.end())))
        }
        value => Ok(value),
    }
}

fn seconds(key: &'static str, time: Option<Duration>, range: RangeInclusive<u64>) -> Result<Option<Duration>, Invalid> {
    within(key, time.map(|time| time.as_secs()), range).map(|_| time)
}

pub(crate) fn choose<T: Copy>(word: &str, choices: &[(&str, T)]) -> Result<T, String> {
    choices.iter().find(|(name, _)| *name == word).map(|(_, choice)| *choice).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(|(name, _)| format!("{name:?}")).collect();
        format!("must be {}", names.join(" or "))
    })
}

/// Parses each entry and drops repeated ones.
fn list<T: PartialEq>(
    key: &'static str,
    given: &Option<Vec<String>>,
    most: usize,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<Vec<T>>, Invalid> {
    let Some(given) = given else { return Ok(None) };
    refuse_if(given.len() > most, key, &format!("has more than {most} names"))?;
    let mut found = Vec::new();
    for text in given {
        let entry = parse(text).map_err(|reason| (key, reason))?;
        if !found.contains(&entry) {
            found.push(entry);
        }
    }
    Ok(Some(found))
}

pub(crate) fn headers(key: &'static str, names: &Option<Vec<String>>) -> Result<Option<Vec<HeaderName>>, Invalid> {
    list(key, names, rules::LIMIT_NAMES, header_name)
}

pub(crate) fn header_name(name: &str) -> Result<HeaderName, String> {
    name.trim().parse().map_err(|_| format!("has {name:?}, which is not a valid header name"))
}

pub(crate) fn bad_status(status: impl std::fmt::Display) -> String {
    format!("has a status that is not allowed, {status}; use 300 to 599, or a gRPC error like \"RESOURCE_EXHAUSTED\"")
}

fn operation(name: &str) -> Result<String, String> {
    Operation::parse(name).map(|_| name.to_owned()).map_err(|error| format!("is invalid: {error}"))
}

fn method(name: &str) -> Result<Method, String> {
    name.trim().to_ascii_uppercase().parse().map_err(|_| format!("has {name:?}; list methods like [\"POST\", \"PUT\"]"))
}

fn cookie_pattern(pattern: &str) -> Result<String, String> {
    let name = pattern.strip_suffix('*').unwrap_or(pattern);
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && !b"*;=,".contains(&byte)) {
        return Err(format!("has {pattern:?}; use a cookie's name, or its start followed by *"));
    }
    Ok(pattern.to_owned())
}
