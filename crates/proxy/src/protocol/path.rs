//! Path normalization: the spellings that every server takes for one path, and those that some do.

use percent_encoding::percent_decode_str;
use semel_core::routes::encode;
pub(crate) use semel_core::routes::fold;

/// The path with uniform percent-encoding and without dot segments. Part of fingerprint scheme 2 (FORMAT.md).
pub(crate) fn normalize(path: &str) -> String {
    let Some(rest) = path.strip_prefix('/') else { return path.to_owned() };
    let mut segments = Vec::new();
    let mut ends_in_dots = false;
    for segment in rest.split('/').map(reencode) {
        ends_in_dots = segment == "." || segment == "..";
        match segment.as_str() {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if ends_in_dots {
        segments.push(String::new());
    }
    format!("/{}", segments.join("/"))
}

/// `;` starts a path parameter on some servers, so it stays distinct from `%3B`.
fn reencode(segment: &str) -> String {
    let mut out = String::with_capacity(segment.len());
    for (index, piece) in segment.split(';').enumerate() {
        if index > 0 {
            out.push(';');
        }
        encode(percent_decode_str(piece), &mut out);
    }
    out
}

/// The segments that a forgiving router sees: no empty or dot segments, no `;parameters`, no trailing spaces.
/// Routers disagree on whether `%2F` and a backslash separate segments, so a path with those has two readings.
pub(crate) fn readings(path: &str) -> Vec<Vec<String>> {
    let encoded = path.split('/').map(reencode).collect::<Vec<_>>().join("/");
    let mut readings = vec![loose_segments(&encoded)];
    if encoded.contains("%2F") || encoded.contains("%5C") {
        readings.push(loose_segments(&encoded.replace("%2F", "/").replace("%5C", "/")));
    }
    readings
}

fn loose_segments(path: &str) -> Vec<String> {
    let mut segments = Vec::new();
    for segment in path.split('/').map(bare) {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment.to_owned()),
        }
    }
    segments
}

fn bare(segment: &str) -> &str {
    segment.split(';').next().unwrap_or_default().trim_end_matches("%20")
}

/// A literal segment of a pattern in the form that [`readings`] gives.
pub(crate) fn loose_literal(segment: &str) -> String {
    bare(&reencode(segment)).to_owned()
}

/// Whether any server could read a `..` segment in the path.
#[cfg(feature = "server")]
pub(crate) fn has_parent_segment(path: &str) -> bool {
    percent_decode_str(path).decode_utf8_lossy().split(['/', '\\']).any(|segment| bare(segment).trim_end() == "..")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_equivalent_spellings_are_merged() {
        for (path, normal) in [
            ("/%6Frders/a%40b/%7e", "/orders/a@b/~"),
            ("/a/./b/%2e%2E/c", "/a/c"),
            ("/a/b/..", "/a/"),
            ("/a%2fb;c%3b/\u{e9}", "/a%2Fb;c%3B/%C3%A9"),
            ("/A//b/", "/A//b/"),
            ("*", "*"),
        ] {
            assert_eq!(normalize(path), normal);
        }
    }

    proptest! {
        #[test]
        fn paths_with_one_fingerprint_have_one_canonical_operation(path in "(/(%41|%3B|%20|[-+_;07Aaé]|\\.json){1,8}){1,4}") {
            prop_assert_eq!(fold(normalize(&path).as_bytes()), fold(path.as_bytes()));
        }

        #[test]
        fn normalizing_twice_changes_nothing(path in "/[/.%;2eEf5a\\\\]{0,24}") {
            prop_assert_eq!(normalize(&normalize(&path)), normalize(&path));
            prop_assert!(readings(&path).iter().flatten().all(|segment| !segment.is_empty() && segment != ".."));
        }
    }
}
