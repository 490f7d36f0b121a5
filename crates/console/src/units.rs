//! Human-readable counts, sizes and durations.

use semel_core::id::Time;

const TIME_UNITS: [(u64, &str); 5] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms")];

/// A number with thousands separators.
pub(super) fn count(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", count(number / 1000), number % 1000) }
}

/// A size in binary units.
pub(super) fn size(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024);
    let unit = [if bytes == 1 { "byte" } else { "bytes" }, "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let number = format!("{:.1}", bytes as f64 / 1024_u64.pow(power) as f64);
    format!("{} {unit}", number.trim_end_matches(".0"))
}

/// A duration in its two largest units, rounded down.
pub(super) fn duration(mut ms: u64) -> String {
    let Some(largest) = TIME_UNITS.iter().position(|(unit, _)| ms >= *unit) else { return "0 ms".to_owned() };
    let mut parts = Vec::new();
    for (unit, name) in TIME_UNITS.into_iter().skip(largest).take(2) {
        if ms >= unit {
            parts.push(format!("{} {name}", ms / unit));
        }
        ms %= unit;
    }
    parts.join(" ")
}

/// "5 min ago" or "in 2 h".
pub(super) fn relative(at: Time, now: Time) -> String {
    let ms = at.0.abs_diff(now.0);
    let text = duration(ms - ms % if ms < 60_000 { 1000 } else { 60_000 });
    match ms {
        0..1000 => "just now".to_owned(),
        _ if at < now => format!("{text} ago"),
        _ => format!("in {text}"),
    }
}

/// A policy or status value, in the unit that its field name contains (`replay_s`, `outcome_bytes_max`).
pub(super) fn field(name: &str, value: &str) -> String {
    let (sign, digits) = value.strip_prefix('-').map_or(("", value), |digits| ("-", digits));
    let has = |word| name.split('_').any(|part| part == word);
    let text = match digits.parse::<u64>() {
        Ok(number) if has("bytes") => size(number),
        Ok(number) if has("ms") => duration(number),
        Ok(number) if has("s") && !has("per") => duration(number.saturating_mul(1000)),
        Ok(number) if !has("id") => count(number),
        _ => digits.to_owned(),
    };
    format!("{sign}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_in_the_unit_of_their_field() {
        for (name, value, shown) in [
            ("bytes_max", "0", "0 bytes"),
            ("key_bytes_min", "1", "1 byte"),
            ("disk_bytes", "1536", "1.5 KiB"),
            ("disk_bytes", "10485760", "10 MiB"),
            ("bytes_max", "18446744073709551615", "16 EiB"),
            ("replay_s", "86400", "1 d"),
            ("lease_ms_max", "90500", "1 min 30 s"),
            ("clock_offset_ms", "-12", "-12 ms"),
            ("claims_per_s", "1002003", "1,002,003"),
            ("node_id", "1000", "1000"),
            ("on_failure", "hold", "hold"),
        ] {
            assert_eq!(field(name, value), shown);
        }
    }

    #[test]
    fn times_are_relative_to_now() {
        let shown = [0, 195_500, 200_400, 7_400_000].map(|at| relative(Time(at), Time(200_000)));
        assert_eq!(shown, ["3 min ago", "4 s ago", "just now", "in 2 h"]);
    }
}
