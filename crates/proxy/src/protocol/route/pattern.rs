//! Route patterns: a method and a path with parameters.

use std::fmt;

use http::Method;
use semel_core::limits;

use crate::protocol::path;

/// A method and a path, some of whose segments are parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    method: Method,
    segments: Vec<Segment>,
    /// The same text as release 0.1.0 read it, which knew `{name}` and `{*rest}` alone. It says under which operation
    /// that release recorded a request.
    former_segments: Vec<Segment>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Literal {
        exact: String,
        loose: String,
    },
    /// One segment that is not empty.
    Parameter,
    /// The rest of the path.
    Rest,
}

/// Why a pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}; a route matches METHOD and path, like \"POST /orders/{{id}}\" or \"POST /files/{{*rest}}\"")]
pub struct PatternError(&'static str);

impl Pattern {
    /// Parses `METHOD /path/{parameter}/{*rest}`. A parameter may also be written `:id`, `<id>`, `[id]` or `*`, and the
    /// rest `*` or `**`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let (method, path) = text.trim().split_once(' ').ok_or(PatternError("needs both a method and a path"))?;
        let no_method = PatternError("must start with one method in upper case");
        let is_method = method.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-');
        if !is_method || method.len() > limits::PROXY_METHOD_BYTES_MAX || ["CONNECT", "ANY", "ALL"].contains(&method) {
            return Err(no_method);
        }
        let method = method.parse().map_err(|_| no_method)?;
        let path = path.trim_start().strip_prefix('/').ok_or(PatternError("needs a path that starts with /"))?;
        if path.bytes().any(|byte| !byte.is_ascii_graphic() || byte == b'?' || byte == b'#') {
            return Err(PatternError("can't contain a query, a space or non-ASCII text that isn't percent-encoded"));
        }
        let (mut segments, mut former_segments) = (Vec::new(), Vec::new());
        let mut parts = path.split('/').peekable();
        while let Some(part) = parts.next() {
            let is_last = parts.peek().is_none();
            let braced = Segment::braced(part)?;
            let segment = Segment::borrowed_syntax(part, is_last)?.unwrap_or_else(|| braced.clone());
            if segment == Segment::Rest && !is_last {
                return Err(PatternError("can have {*rest} only at the end"));
            }
            segments.push(segment);
            former_segments.push(braced);
        }
        Ok(Self { method, segments, former_segments })
    }

    /// The method.
    pub fn method(&self) -> &Method {
        &self.method
    }

    /// Whether the path matches exactly as it is spelled. [`Routes::find`](crate::route::Routes::find) also accepts other
    /// spellings.
    pub fn matches(&self, method: &Method, path: &str) -> bool {
        *method == self.method && matches_exactly(&self.segments, path)
    }

    /// Whether release 0.1.0 matched this request.
    pub(crate) fn matched_formerly(&self, method: &Method, path: &str) -> bool {
        *method == self.method && matches_exactly(&self.former_segments, path)
    }

    /// Whether release 0.1.0 read the pattern differently.
    #[cfg(feature = "server")]
    pub(crate) fn has_borrowed_syntax(&self) -> bool {
        self.segments != self.former_segments
    }

    /// The number of literal segments.
    pub(crate) fn specificity(&self) -> usize {
        self.segments.iter().filter(|one| matches!(one, Segment::Literal { loose, .. } if !loose.is_empty())).count()
    }

    /// If a forgiving router would match one of the [`path::readings`]: the path as this pattern spells it.
    pub(crate) fn respell(&self, readings: &[Vec<String>]) -> Option<String> {
        readings.iter().find_map(|reading| {
            let (mut rest, mut spelled) = (reading.as_slice(), Vec::new());
            for segment in &self.segments {
                match segment {
                    Segment::Literal { exact, loose } if loose.is_empty() => spelled.push(exact.as_str()),
                    Segment::Literal { exact, loose } => {
                        let part = rest.split_off_first()?;
                        // Rails and others route `/orders.json` to `/orders`.
                        let stem = part.rsplit_once('.').filter(|_| rest.is_empty()).map_or("", |(stem, _)| stem);
                        if !part.eq_ignore_ascii_case(loose) && !stem.eq_ignore_ascii_case(loose) {
                            return None;
                        }
                        spelled.push(exact);
                    }
                    Segment::Parameter => spelled.push(rest.split_off_first()?),
                    Segment::Rest if rest.is_empty() => return None,
                    Segment::Rest => spelled.extend(std::mem::take(&mut rest).iter().map(String::as_str)),
                }
            }
            rest.is_empty().then(|| format!("/{}", spelled.join("/")))
        })
    }
}

fn matches_exactly(segments: &[Segment], path: &str) -> bool {
    let Some(path) = path.strip_prefix('/') else { return false };
    let mut parts = path.split('/');
    let starts = segments.iter().all(|segment| match (segment, parts.next()) {
        (_, None) => false,
        (Segment::Literal { exact, .. }, Some(part)) => exact == part,
        (Segment::Parameter, Some(part)) => !part.is_empty(),
        (Segment::Rest, Some(_)) => true,
    });
    starts && (segments.last() == Some(&Segment::Rest) || parts.next().is_none())
}

impl Segment {
    fn braced(part: &str) -> Result<Self, PatternError> {
        match part.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            Some(name) if name.starts_with('*') => Ok(Self::Rest),
            Some(name) if !name.is_empty() && !name.contains(['{', '}']) => Ok(Self::Parameter),
            None if !part.contains(['{', '}']) => {
                Ok(Self::Literal { exact: part.to_owned(), loose: path::loose_literal(part) })
            }
            _ => Err(PatternError("has a {parameter} that has no name or is only part of a segment")),
        }
    }

    /// The parameter syntax of other routers. Taken as a literal, it would silently protect nothing.
    fn borrowed_syntax(part: &str, is_last: bool) -> Result<Option<Self>, PatternError> {
        let between = |open, close| part.strip_prefix(open).and_then(|rest: &str| rest.strip_suffix(close));
        let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        let rest_if = |is_rest| Ok(Some(if is_rest { Self::Rest } else { Self::Parameter }));
        if let Some(name) = between('{', '}') {
            let is_rest = is_last && ["...", ":path", "+", ".*"].iter().any(|end| name.ends_with(end));
            return Ok((is_rest && !name.contains(['[', '\\'])).then_some(Self::Rest));
        }
        if let Some(name) = between('<', '>').or_else(|| between('[', ']')) {
            return rest_if(name.starts_with("path:") || name.contains(".."));
        }
        match part.split_at_checked(1) {
            Some((":", name)) if is_name(name) => rest_if(false),
            Some(("*", name)) if is_name(name) || name == "*" => rest_if(is_last || !name.is_empty()),
            _ if part.starts_with([':', '('])
                || part.ends_with('$')
                || part.contains(['*', '<', '>', '[', ']', '\\', '^', '|'])
                || [".:", "-:", ".+"].iter().any(|marker| part.contains(marker)) =>
            {
                Err(PatternError("can't contain a regular expression, or a wildcard that is only part of a segment"))
            }
            _ => Ok(None),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.method)?;
        self.segments.iter().try_for_each(|segment| match segment {
            Segment::Literal { exact, .. } => write!(f, "/{exact}"),
            Segment::Parameter => write!(f, "/{{}}"),
            Segment::Rest => write!(f, "/{{*}}"),
        })
    }
}
