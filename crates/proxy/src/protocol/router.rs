//! Finds the route of a request.

use std::sync::Arc;

use http::{Method, request};

use crate::protocol::{
    options::{Invalid, Options},
    path,
    recovery::Recovery,
    route::{KeyRule, METHOD_OVERRIDES, Pattern, Route},
    route_rules::Rules,
    selection::Selection,
};

/// The routing table.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    routes: Vec<Entry>,
    otherwise: Entry,
    #[cfg(feature = "server")]
    pub(crate) server: super::server_settings::ServerSettings,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    route: Route,
    rules: Arc<Rules>,
}

impl Routes {
    /// These routes, of which the first match wins, and the settings for every other request.
    pub fn new(routes: Vec<Route>, otherwise: Route) -> Self {
        let plain = |route| (route, Rules::default());
        Self::with_rules(routes.into_iter().map(plain).collect(), plain(otherwise))
    }

    pub(crate) fn with_rules(routes: Vec<(Route, Rules)>, otherwise: (Route, Rules)) -> Self {
        let entry = |(route, rules)| Entry { route, rules: Arc::new(rules) };
        Self {
            routes: routes.into_iter().map(entry).collect(),
            otherwise: entry(otherwise),
            #[cfg(feature = "server")]
            server: Default::default(),
        }
    }

    /// Applies these recovery settings wherever a route has none of its own.
    pub(crate) fn inherit(&mut self, base: &Recovery) {
        for entry in self.routes.iter_mut().chain([&mut self.otherwise]) {
            let rules = Arc::make_mut(&mut entry.rules);
            rules.recovery = std::mem::take(&mut rules.recovery).or(base);
        }
    }

    /// Applies the options to every route that looks at keys.
    pub(crate) fn apply(&mut self, options: &Options) -> Result<(), Invalid> {
        let entries = self.routes.iter_mut().chain([&mut self.otherwise]);
        entries
            .filter(|entry| entry.route.key != KeyRule::Ignore)
            .try_for_each(|entry| options.apply(&mut entry.route, Arc::make_mut(&mut entry.rules)))
    }

    /// Every route, the default one last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Route, &Rules)> {
        self.routes.iter().chain([&self.otherwise]).map(|entry| (&entry.route, &*entry.rules))
    }

    /// The route of a request. A route also covers the other spellings of its path that servers commonly accept, such as
    /// `/Orders` and `/orders/` for `/orders`.
    pub fn find(&self, method: &Method, path: &str) -> &Route {
        self.select_path(method, path).route
    }

    pub(crate) fn select(&self, head: &request::Parts) -> Selection<'_> {
        let direct = self.select_path(&head.method, head.uri.path());
        let asked = METHOD_OVERRIDES.iter().find_map(|name| head.headers.get(*name));
        let asked = asked.filter(|_| direct.method == Method::POST && direct.route.pattern.is_none());
        let Some(method) = asked.and_then(|method| Method::from_bytes(method.as_bytes()).ok()) else { return direct };
        let overridden = self.select_path(&method, head.uri.path());
        if overridden.route.pattern.is_none() || overridden.route.key == KeyRule::Ignore {
            return direct;
        }
        Selection { former_route: Some(direct.route), ..overridden }
    }

    pub(crate) fn select_path(&self, sent_method: &Method, path: &str) -> Selection<'_> {
        let method = sent_method.as_str().to_ascii_uppercase().parse().unwrap_or_else(|_| sent_method.clone());
        let patterns = self.routes.iter().filter_map(|entry| Some((entry, entry.route.pattern.as_ref()?)));
        let candidates = patterns.filter(|(_, pattern)| *pattern.method() == method);
        let readings = std::cell::LazyCell::new(|| path::readings(path));
        let former_route = candidates.clone().find(|(_, pattern)| pattern.matched_formerly(sent_method, path));
        let exact = candidates.clone().find(|(_, pattern)| pattern.matches(&method, path));
        let fits_every_reading = |pattern: &Pattern| readings.chunks(1).all(|one| pattern.respell(one).is_some());
        // Another spelling can only gain protection: a route that ignores keys must match however the path is read.
        let loose = candidates.clone().find(|(entry, pattern)| match entry.route.key {
            KeyRule::Ignore => pattern.matches(&method, path) && fits_every_reading(pattern),
            _ => pattern.respell(&readings).is_some(),
        });
        // `/orders/` goes to a route of its own if it has one, but not to a catch-all behind `/orders`.
        let preferred = exact.filter(|(_, exact)| {
            loose.is_none_or(|(_, loose)| exact.specificity() >= loose.specificity() && fits_every_reading(exact))
        });
        let chosen = preferred.or(loose);
        let Entry { route, rules } = chosen.map_or(&self.otherwise, |(entry, _)| entry);
        let former_route = &former_route.map_or(&self.otherwise, |(entry, _)| entry).route;
        let path = chosen.and_then(|(_, pattern)| pattern.respell(&readings));
        Selection {
            route,
            rules,
            method,
            path,
            former_route: (!std::ptr::eq(former_route, route)).then_some(former_route),
        }
    }
}

#[cfg(test)]
mod tests;
