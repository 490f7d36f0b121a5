//! The routes of the layer whose handlers use steps, and their strict defaults.

use http::request;

use crate::protocol::{
    options::{Invalid, Options, refuse_if},
    route::{KeyRule, Pattern, Route},
    route_rules::{Rules, Traffic, Upgrade},
    router::Routes,
    rules,
};

/// A request that matches one of the patterns is selected from these routes instead of the layer's own.
pub(crate) struct StepRoutes {
    patterns: Vec<Pattern>,
    routes: Routes,
}

impl StepRoutes {
    /// `routes` have the options already. `names_callers`: the layer has `who`, or is shared.
    pub(crate) fn new(options: &Options, routes: &Routes, names_callers: bool) -> Result<Option<Self>, Invalid> {
        let Some(listed) = &options.steps else { return Ok(None) };
        refuse_if(listed.is_empty(), "steps", r#"is empty; list routes like "POST /checkout""#)?;
        refuse_if(listed.len() > rules::LIMIT_NAMES, "steps", &format!("has more than {} routes", rules::LIMIT_NAMES))?;
        let parse =
            |text: &String| Pattern::parse(text).map_err(|error| ("steps", format!("has {text:?}, which {error}")));
        let patterns: Vec<_> = listed.iter().map(parse).collect::<Result<_, _>>()?;
        let mut routes = routes.clone();
        for (route, rules) in routes.iter_mut() {
            rules.methods = Some(patterns.iter().map(|pattern| pattern.method().clone()).collect());
            apply(options, route, rules, names_callers)?;
        }
        Ok(Some(Self { patterns, routes }))
    }

    /// Only the exact spelling counts: a handler without steps must never be run again.
    pub(crate) fn of(&self, head: &request::Parts) -> Option<&Routes> {
        self.patterns.iter().any(|pattern| pattern.matches(&head.method, head.uri.path())).then_some(&self.routes)
    }
}

pub(crate) fn apply(
    options: &Options,
    route: &mut Route,
    rules: &mut Rules,
    names_callers: bool,
) -> Result<(), Invalid> {
    let reason = "does not apply with steps, because each step has its own; give other routes a layer of their own";
    refuse_if(rules.recovery.on_failure.is_some(), "on_failure", reason)?;

    let has_window = rules.duplicate_window.is_some();
    let is_lenient = options.key == Some(KeyRule::Ignore) || (options.key == Some(KeyRule::Optional) && !has_window);
    refuse_if(is_lenient, "key", "a route with steps needs a key for every request; remove it")?;
    if !has_window {
        route.key = KeyRule::Required;
    }

    rules.needs_principal = options.anonymous != Some(true) && rules.traffic != Traffic::Webhook;
    let reason = "a route with steps needs the id of its caller; call who() before options(), or set anonymous(true)";
    refuse_if(rules.needs_principal && !names_callers, "principal", reason)?;

    rules.steps = true;
    rules.upgrade = options.upgrade.unwrap_or(Upgrade::Done);
    rules.was_anonymous = options.upgrade != Some(Upgrade::Done);
    Ok(())
}
