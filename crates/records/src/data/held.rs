//! The reasons for which a record is held after a failed attempt.

use super::names::Name;

/// Why a request may not be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// That is what `hold` does, or nobody declared a method.
    Hold,
    /// R17.
    MethodChanged,
    /// R17.
    OtherService,
    /// R29.
    OtherName,
    /// R20.
    AttemptsMax,
    /// R15.
    ResendWindow,
    /// R33: this step is held.
    Step(Name),
    /// R45.
    Diverged,
    /// R50.
    Stopped,
    /// R49.
    Overdue,
    /// R51.
    Restored,
    /// R52.
    Unsupported,
    /// R56.
    InnerCall,
    /// R59.
    Code,
    /// R60.
    Contradicted,
}

impl Held {
    /// The word in a claim's answer.
    pub fn word(self) -> Option<&'static str> {
        match self {
            Held::Hold => None,
            Held::MethodChanged => Some("method_changed"),
            Held::OtherService => Some("other_service"),
            Held::OtherName => Some("other_name"),
            Held::AttemptsMax => Some("attempts_max"),
            Held::ResendWindow => Some("resend_window"),
            Held::Step(_) => Some("step"),
            Held::Diverged => Some("diverged"),
            Held::Stopped => Some("stopped"),
            Held::Overdue => Some("overdue"),
            Held::Restored => Some("restored"),
            Held::Unsupported => Some("unsupported"),
            Held::InnerCall => Some("inner_call"),
            Held::Code => Some("code"),
            Held::Contradicted => Some("contradicted"),
        }
    }
}
