//! Follows the transactions of a SQL connection by the keywords of its statements.

/// The most writes that a commit's label names.
const NAMED_WRITES_MAX: usize = 8;
/// The most prepared statements that are remembered for one connection.
pub(super) const PREPARED_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Statement {
    Begin,
    Commit,
    Rollback,
    Autocommit(bool),
    /// Such as `INSERT orders`.
    Write(String),
}

/// Whether a backslash escapes the next character in a string.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    Postgres,
    MySql,
}

/// The statements that write or that control a transaction.
pub(super) fn statements(sql: &[u8], dialect: Dialect) -> Vec<Statement> {
    let sql = String::from_utf8_lossy(sql).to_ascii_lowercase();
    words(&sql, dialect).split(|word| *word == ";").filter_map(classify).collect()
}

fn classify(words: &[&str]) -> Option<Statement> {
    match words {
        ["begin", ..] | ["start", "transaction", ..] => Some(Statement::Begin),
        ["commit" | "end", ..] => Some(Statement::Commit),
        ["rollback" | "abort", rest @ ..] if !rest.contains(&"to") => Some(Statement::Rollback),
        ["set", ..] => {
            let setting = words.windows(2).find(|pair| pair[0].ends_with("autocommit"))?;
            Some(Statement::Autocommit(matches!(setting[1], "1" | "on" | "true")))
        }
        ["with", ..] => {
            let is_write = |pair: &[&str]| {
                matches!(pair[1], "insert" | "update" | "delete" | "merge") && !matches!(pair[0], "for" | "key")
            };
            classify(&words[words.windows(2).position(is_write)? + 1..])
        }
        [verb @ ("insert" | "update" | "delete" | "merge" | "replace" | "call" | "copy"), rest @ ..] => {
            let table = rest.iter().find(|word| !matches!(**word, "into" | "from" | "ignore" | "only"))?;
            Some(Statement::Write(format!("{} {}", verb.to_ascii_uppercase(), table.replace(['"', '`'], ""))))
        }
        _ => None,
    }
}

/// Keywords, names and semicolons, without strings and comments.
fn words(mut sql: &str, dialect: Dialect) -> Vec<&str> {
    let is_in_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '"' | '`');
    let mut words = Vec::new();
    while let Some(first) = sql.chars().next() {
        let through = |from: usize, end: &str| sql[from..].find(end).map_or(sql.len(), |at| from + at + end.len());
        let length = match first {
            '-' if sql.starts_with("--") => through(2, "\n"),
            '/' if sql.starts_with("/*") => through(2, "*/"),
            '\'' => string_length(sql, dialect == Dialect::MySql || words.last() == Some(&"e")),
            '$' => match sql[1..].trim_start_matches(|c: char| c.is_alphabetic() || c == '_').strip_prefix('$') {
                Some(rest) => through(sql.len() - rest.len(), &sql[..sql.len() - rest.len()]),
                None => 1,
            },
            _ if is_in_word(first) => sql.find(|c| !is_in_word(c)).unwrap_or(sql.len()),
            _ => first.len_utf8(),
        };
        if first == ';' || is_in_word(first) {
            words.push(&sql[..length]);
        }
        sql = &sql[length..];
    }
    words
}

fn string_length(sql: &str, has_escapes: bool) -> usize {
    let mut bytes = sql.bytes().enumerate().skip(1);
    while let Some((at, byte)) = bytes.next() {
        if byte == b'\'' {
            return at + 1;
        } else if byte == b'\\' && has_escapes {
            bytes.next();
        }
    }
    sql.len()
}

#[derive(Default)]
pub(super) struct Transaction {
    has_begun: bool,
    is_autocommit_off: bool,
    writes: Vec<String>,
}

impl Transaction {
    /// Returns a label if these statements commit a write explicitly.
    pub(super) fn run(&mut self, statements: &[Statement]) -> Option<String> {
        let mut label = None;
        for statement in statements {
            match statement {
                Statement::Begin => self.has_begun = true,
                Statement::Commit => label = self.end().map(|writes| format!("COMMIT of {writes}")).or(label),
                Statement::Rollback => drop(self.end()),
                Statement::Autocommit(is_on) => self.is_autocommit_off = !is_on,
                Statement::Write(write) if self.writes.contains(write) || self.writes.len() >= NAMED_WRITES_MAX => {}
                Statement::Write(write) => self.writes.push(write.clone()),
            }
        }
        label
    }

    /// Ends a query. Returns a label if that commits a write, because no transaction is open.
    pub(super) fn autocommit(&mut self) -> Option<String> {
        if self.has_begun || self.is_autocommit_off { None } else { self.end() }
    }

    fn end(&mut self) -> Option<String> {
        self.has_begun = false;
        Some(std::mem::take(&mut self.writes).join(", ")).filter(|writes| !writes.is_empty())
    }
}
