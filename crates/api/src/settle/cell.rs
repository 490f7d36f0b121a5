//! What spreadsheets do to a cell: how to prevent it, and how to recognize it.

/// The digits that a spreadsheet keeps of a number.
pub(super) const DIGITS_KEPT: usize = 15;
/// How month names start in English, German, French, Spanish, Italian, Portuguese and Dutch.
const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec mrz mai okt dez fev avr jui aou ene abr ago dic gen \
                      mag giu lug set ott out mrt maa mei";
const BOOLEANS: &str = "true false wahr falsch vrai faux verdadero verdadeiro vero falso waar onwaar";

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

/// Whether the text starts like `Mar-1`, `SEPT2` or `USD 5`.
fn starts_like_date_or_amount(text: &str) -> bool {
    let (word, rest) = text.split_at(text.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let is_month = word.get(..3).is_some_and(|start| is_among(start, MONTHS));
    let is_currency = word.len() <= 3;
    (is_month || is_currency) && !rest.is_empty() && !rest.contains(|c: char| c.is_alphabetic() || c == '_')
}

/// Writes text so that a spreadsheet keeps it as text, and a terminal only prints it.
pub(super) fn protect(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && !is_among(text.trim(), BOOLEANS)
        && !starts_like_date_or_amount(text);
    let mut cell = String::from(if is_plain || text.is_empty() { "" } else { "'" });
    // Where the list separator is a semicolon, a spreadsheet starts a new cell after one, even within quotes.
    let mut may_start_cell = false;
    for c in text.chars() {
        if may_start_cell && matches!(c, '=' | '+' | '-' | '@') {
            cell.push('\'');
        }
        let is_bidi =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let c = if c.is_control() || is_bidi { ' ' } else { c };
        may_start_cell = c == ';' || may_start_cell && matches!(c, ' ' | '"');
        cell.push(c);
    }
    cell
}

/// The value in a cell, without padding or the marks that keep it text: `'007` and `="007"` are `007`.
pub(super) fn value(cell: &str) -> &str {
    let text = cell.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'));
    let quoted = text.strip_prefix("=\"").or_else(|| text.strip_prefix('"')).and_then(|rest| rest.strip_suffix('"'));
    quoted.or_else(|| text.strip_prefix('\'')).unwrap_or(text)
}

/// A heading or a keyword, whatever its case and punctuation.
pub(super) fn word(cell: &str) -> String {
    cell.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// A status, whatever its case and spacing. Signs and punctuation count, except for the comma that separates the values
/// in a flag.
pub(super) fn status(cell: &str) -> String {
    let text = value(cell).to_lowercase().replace(',', " ").replace('\u{2212}', "-");
    // Data frames write the numbers of a column with gaps as 2.0.
    let whole = text.strip_suffix(".0").filter(|number| is_digits(number.trim_start_matches('-')));
    whole.unwrap_or(&text).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether a cell is empty, or stands for that.
pub(super) fn is_missing(text: &str) -> bool {
    text.is_empty() || is_among(text, "null none nil nan n/a na undefined - -- ? \\N")
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// What is left of a value after the changes that can't be undone: case, punctuation, accents, leading zeros and
/// digit grouping. Equal results mean that two values may once have been the same.
pub(super) fn skeleton(text: &str) -> String {
    let text = value(text);
    if text.chars().all(|c| c.is_ascii_digit() || c.is_whitespace() || "+.,'’".contains(c)) {
        let whole = [".0", ",0", ".00", ",00"].iter().find_map(|end| text.strip_suffix(end)).unwrap_or(text);
        return whole.chars().filter(char::is_ascii_digit).skip_while(|c| *c == '0').collect();
    }
    let mut kept = String::new();
    for c in text.chars() {
        if c.is_ascii_alphanumeric() {
            kept.push(c.to_ascii_lowercase());
        } else if ('\u{300}'..='\u{36f}').contains(&c) {
            kept.pop();
        } else if kept.ends_with(|last: char| last.is_ascii_digit()) && !matches!(c, '\u{ad}' | '\u{200b}') {
            // 1-23 is not 12-3.
            kept.push('-');
        }
    }
    let kept = kept.trim_end_matches('-');
    if kept.is_empty() { text.to_lowercase() } else { kept.to_owned() }
}

/// For a number with more digits than a spreadsheet keeps: its length, and the digits that survive rounding.
pub(super) fn long_number(text: &str) -> Option<(usize, &str)> {
    let text = text.trim_start_matches('0');
    (is_digits(text) && text.len() > DIGITS_KEPT).then(|| (text.len(), &text[..DIGITS_KEPT - 3]))
}

/// Whether a value is like `1.2E+17`.
pub(super) fn is_scientific(text: &str) -> bool {
    text.split_once(['e', 'E']).is_some_and(|(mantissa, exponent)| {
        let is_marked = mantissa.contains(['.', ',']) || exponent.starts_with(['+', '-']);
        is_marked && mantissa.split(['.', ',']).all(is_digits) && is_digits(exponent.trim_start_matches(['+', '-']))
    })
}

/// How an id was destroyed, if it shows.
pub(super) fn damage(text: &str) -> Option<&'static str> {
    let parts: Vec<&str> = text.split(['/', '-', '.', ' ']).filter(|part| !part.is_empty()).take(4).collect();
    let is_small = |part: &&str| is_digits(part) && part.len() <= 4;
    let is_month = |part: &&str| part.len() == 3 && is_among(part, MONTHS);
    let is_date = match parts.iter().filter(|part| is_small(part)).count() {
        3 => parts.len() == 3 && !text.contains(['-', ' ']),
        small => small > 0 && parts.len() == small + 1 && parts.iter().any(is_month),
    };
    if text.contains('\u{fffd}') {
        Some("is not valid UTF-8; save the file as CSV UTF-8")
    } else if text.contains(|c: char| !c.is_ascii() && c.is_numeric() || ('\u{ff01}'..='\u{ff5e}').contains(&c)) {
        Some("has full-width characters or digits of another script; type it again in ASCII")
    } else if is_scientific(text) {
        Some("is a number that a spreadsheet has rounded; use the original file, or import the column as text")
    } else if is_date {
        Some("looks like an id that a spreadsheet turned into a date; use the original file")
    } else if text.starts_with("##") || text.starts_with('#') && text.ends_with(['!', '?']) || text == "#N/A" {
        Some("is a spreadsheet's error value; use the original file")
    } else {
        None
    }
}

/// A cell in a message.
pub(super) fn quoted(text: &str) -> String {
    format!("`{}`", shortened(text))
}

pub(super) fn shortened(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    let more = if text.chars().nth(CHARS_MAX).is_some() { "…" } else { "" };
    format!("{}{more}", text.chars().take(CHARS_MAX).collect::<String>().replace(char::is_control, " "))
}
