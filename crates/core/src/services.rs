//! Patterns of service names, which the state machine and resolvers both match.

/// Whether a list of patterns includes a record's service. An empty list includes all, `""` stands for no service,
/// and a trailing `*` matches any suffix.
pub fn selects(patterns: &[String], service: Option<&str>) -> bool {
    let service = service.unwrap_or_default();
    let matches =
        |pattern: &String| pattern.strip_suffix('*').map_or(pattern == service, |stem| service.starts_with(stem));
    patterns.is_empty() || patterns.iter().any(matches)
}
