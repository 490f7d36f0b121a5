//! What a person is asked about a file, and how messages refer to that in the CLI and in the console.

use std::fmt;

use super::Error;

/// Something that the user says about a file: a flag of the CLI, and a field of the console's form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// The file itself.
    File,
    /// Its encoding.
    Encoding,
    /// The column that names the requests.
    Match,
    /// Which rows took effect, and which are ignored.
    Ran,
    /// What completed requests replay.
    Outcome,
    /// The start of the file's period.
    Since,
    /// The end of that period.
    AsOf,
    /// The provider's count of rows.
    Rows,
    /// The justification.
    Evidence,
    /// The operation that the file is about.
    Operation,
    /// The step that the file is about.
    Step,
    /// The principal that the file is about.
    Principal,
}

impl Question {
    /// Its flag, and its label in the form.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::File => ("--file", "CSV file"),
            Self::Encoding => ("--encoding", "Encoding"),
            Self::Match => ("--match", "Which column names the requests?"),
            Self::Ran => ("--ran", "Which rows took effect?"),
            Self::Outcome => ("--completed", "What was the result?"),
            Self::Since => ("--since", "The file starts at"),
            Self::AsOf => ("--as-of", "It is complete up to"),
            Self::Rows => ("--rows", "Rows that the provider counts"),
            Self::Evidence => ("--evidence", "Where does the file come from?"),
            Self::Operation => ("--operation", "Operation"),
            Self::Step => ("--step", "Step"),
            Self::Principal => ("--principal", "Principal"),
        }
    }

    /// Its label in the form.
    pub fn label(self) -> &'static str {
        self.names().1
    }
}

/// Whose words a message uses when it says what to change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wording {
    /// The CLI's.
    #[default]
    Flags,
    /// The console's.
    Form,
}

impl Wording {
    pub(super) fn pick<T>(self, flags: T, form: T) -> T {
        match self {
            Self::Flags => flags,
            Self::Form => form,
        }
    }

    pub(super) fn name(self, question: Question) -> String {
        let (flag, label) = question.names();
        self.pick(flag.to_owned(), format!("“{label}”"))
    }

    /// How to have rows ignored, as an imperative.
    pub(super) fn ignore(self, what: &str) -> String {
        self.pick(format!("--ignore {what}"), format!("have {what} ignored under {}", self.name(Question::Ran)))
    }
}

/// Everything that stops a dry run, each with the answer that has to change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mistakes(Vec<(Question, Error)>);

impl Mistakes {
    pub(super) fn add(&mut self, question: Question, text: impl Into<String>) {
        self.0.push((question, Error(text.into())));
    }

    /// The value, or None after noting the error.
    pub(super) fn take<T>(&mut self, question: Question, result: Result<T, Error>) -> Option<T> {
        result.map_err(|error| self.0.push((question, error))).ok()
    }

    pub(super) fn append(&mut self, mut more: Self) {
        self.0.append(&mut more.0);
    }

    pub(super) fn check(self) -> Result<(), Self> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }

    /// In the order in which they were found.
    pub fn iter(&self) -> impl Iterator<Item = &(Question, Error)> {
        self.0.iter()
    }
}

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|(_, error)| error.0.as_str())).join("\n"))
    }
}

impl Error {
    pub(super) fn about(self, question: Question) -> Mistakes {
        Mistakes(vec![(question, self)])
    }
}
