//! Patterns of service names, which the state machine and resolvers both match.

/// Whether a list of patterns includes a record's service. An empty list includes all, `""` stands for no service,
/// and a trailing `*` matches any suffix.
pub fn selects(patterns: &[String], service: Option<&str>) -> bool {
    let service = service.unwrap_or_default();
    let matches =
        |pattern: &String| pattern.strip_suffix('*').map_or(pattern == service, |stem| service.starts_with(stem));
    patterns.is_empty() || patterns.iter().any(matches)
}

/// Whether two claims were made for different services. A proxy's automatic name changes with its settings, so it
/// proves nothing.
pub fn differ(one: Option<&str>, other: Option<&str>) -> bool {
    let is_chosen = |name: &&str| !name.starts_with("proxy:");
    one.filter(is_chosen).zip(other.filter(is_chosen)).is_some_and(|(one, other)| one != other)
}
