#![doc = include_str!("problems.md")]

use crate::refusal::Code;

/// The prefix of every problem's `type`. It is a UUID and not a URL, because somebody else could register a domain or a
/// crate.
pub const BASE: &str = "urn:uuid:2bd07aa3-3e88-42dc-bf54-5256f1fa7bf3#";

const PAGES: &str = include_str!("problems.md");

/// The name of a code's problem: the last part of its `type`.
pub fn name(code: Code) -> String {
    code.as_str().replace('_', "-")
}

/// The `type` of a code's problem.
pub fn url(code: Code) -> String {
    format!("{BASE}{}", name(code))
}

/// The section of this page about one problem, or `None` for an unknown name.
pub fn page(name: &str) -> Option<&'static str> {
    let heading = |section: &&str| section.lines().next() == Some(name);
    PAGES.split("\n## ").skip(1).find(heading).map(str::trim_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::refusal::Effect;

    #[test]
    fn the_page_has_exactly_one_section_for_each_code() {
        for code in Code::ALL {
            assert!(page(&name(*code)).is_some(), "{code} is not described in problems.md");
        }
        assert_eq!(PAGES.matches("\n## ").count(), Code::ALL.len());
    }

    #[test]
    fn every_section_matches_the_table_of_codes() {
        for code in Code::ALL {
            let page = page(&name(*code)).unwrap();
            let retryable = if code.retryable() { "retryable" } else { "not retryable" };
            let effect = match code.effect() {
                Effect::None => "effect none",
                Effect::Unknown => "effect unknown",
            };
            let first = format!("HTTP {} · gRPC {:?} · {retryable} · {effect}.", code.http(), code.grpc());
            assert_eq!(page.lines().nth(2), Some(first.as_str()), "{code}");
        }
    }

    #[test]
    fn a_section_is_found_only_by_its_full_name() {
        assert_eq!(page("stale"), None);
        assert_eq!(page(""), None);
        assert!(page("stale-fence").unwrap().starts_with("stale-fence\n"));
    }
}
