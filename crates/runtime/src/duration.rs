//! Parses human-readable durations such as `1m30s`, in flags and in configuration keys whose name includes a unit.

use std::{ops::Range, time::Duration};

use toml::de::{DeTable, DeValue};

/// The unit of a number that stands for a duration.
#[derive(Clone, Copy, Debug)]
pub struct Unit {
    length: Duration,
    name: &'static str,
}

impl Unit {
    /// The unit of `_ms` keys.
    pub const MILLISECONDS: Self = Self { length: Duration::from_millis(1), name: "milliseconds" };
    /// The unit of `_s` keys.
    pub const SECONDS: Self = Self { length: Duration::from_secs(1), name: "seconds" };

    /// The unit in a name like `idle_timeout_s` or `election_ms_min`. A rate like `requests_per_s` has none.
    pub fn of_key(key: &str) -> Option<Self> {
        key.split('_').skip(1).take_while(|word| *word != "per").find_map(|word| match word {
            "ms" => Some(Self::MILLISECONDS),
            "s" => Some(Self::SECONDS),
            "hours" => Some(Self { length: Duration::from_secs(3600), name: "hours" }),
            "days" => Some(Self { length: Duration::from_secs(86_400), name: "days" }),
            _ => None,
        })
    }

    /// Converts a text like `1m30s` to this unit, without rounding.
    pub fn parse(self, text: &str) -> Result<u64, String> {
        // To humantime `5M` is five months, but users mean minutes.
        let duration = humantime::parse_duration(text.trim()).ok().filter(|_| !text.contains('M'));
        let nanos = duration.ok_or("expected a number with a unit, such as 500ms, 30s, 1m30s, 24h or 30d")?.as_nanos();
        if !nanos.is_multiple_of(self.length.as_nanos()) {
            return Err(format!("expected a whole number of {}", self.name));
        }
        u64::try_from(nanos / self.length.as_nanos()).map_err(|_| "the duration is too long".to_owned())
    }
}

/// Rewrites each entry like `lease_s = "1m30s"` of a TOML text as `lease_s = 90`, on the same line. Invalid TOML is
/// returned unchanged.
///
/// # Errors
/// The offset of a malformed duration, and what is wrong with it.
pub fn to_numbers(text: &str) -> Result<String, (usize, String)> {
    let mut found = Vec::new();
    if let Ok(table) = DeTable::parse(text) {
        find(table.get_ref(), &mut found)?;
    }
    found.sort_by_key(|(span, _)| span.start);
    let mut text = text.to_owned();
    for (span, number) in found.into_iter().rev() {
        text.replace_range(span, &number.to_string());
    }
    Ok(text)
}

fn find(table: &DeTable<'_>, found: &mut Vec<(Range<usize>, u64)>) -> Result<(), (usize, String)> {
    for (key, value) in table {
        match (value.get_ref(), Unit::of_key(key.get_ref())) {
            // The keys of these tables are names and values of JWT claims, not settings.
            (DeValue::Table(_), _) if matches!(key.get_ref().as_ref(), "claims" | "require" | "tenants") => {}
            (DeValue::Table(inner), _) => find(inner, found)?,
            (DeValue::Array(items), _) => {
                items.iter().filter_map(|item| item.get_ref().as_table()).try_for_each(|inner| find(inner, found))?;
            }
            (DeValue::String(text), Some(unit)) if text.trim().starts_with(|c: char| c.is_ascii_digit()) => {
                let number = text.trim().parse().or_else(|_| unit.parse(text));
                let invalid = |reason| (value.span().start, format!("`{}`: {reason}", key.get_ref()));
                found.push((value.span(), number.map_err(invalid)?));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::to_numbers;

    proptest::proptest! {
        #[test]
        fn durations_become_numbers_and_nothing_else_changes(minutes in 0_u64..100_000, seconds in 0_u64..100) {
            let file = |s: &str, ms: &str| {
                format!("\u{feff}z_s = {s} # é\r\nname = '5s'\nrate_per_s = '5s'\n[[a.b]]\nc = {{ wait_ms_max = {ms} }}")
            };
            let (written, total) = (format!("'{minutes}m{seconds}s'"), minutes * 60 + seconds);
            assert_eq!(to_numbers(&file(&written, &written)), Ok(file(&total.to_string(), &(total * 1000).to_string())));
        }
    }

    #[test]
    fn a_duration_is_never_rounded() {
        assert_eq!(to_numbers("lease_s = '1500ms'"), Err((10, "`lease_s`: expected a whole number of seconds".into())));
    }
}
