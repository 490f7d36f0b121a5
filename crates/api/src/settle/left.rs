//! The reasons for which a plan leaves a record held.

use super::Wording;

/// Why a selected record stays held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Left {
    /// Its row is unusable.
    Problem,
    /// Another row is unusable.
    Stopped,
    /// The file does not speak of it.
    NoVerdict,
    /// Its rows have another status than success.
    Status,
    /// A row says that it ran, but the file also suggests otherwise.
    Reversed,
    /// No row names it, but one has the letters and digits of its name, or of one end of it.
    Mentioned,
    /// It has changed since its row was exported.
    Changed,
    /// The evidence is too old.
    TooEarly,
    /// The file starts too late.
    StartsLate,
    /// No start of a file is known to be early enough.
    UnknownStart,
    /// It is an optional step that nothing would run again.
    PassedOver,
    /// Nothing shows that the file covers its group.
    OtherProvider,
    /// It lacks the matched label.
    NoLabel,
    /// It is a request with steps.
    Steps,
    /// It does not offer the verdict now.
    NotOffered,
    /// Somebody is investigating it.
    Reserved,
    /// It is a step whose request can't be read.
    NoRequest,
    /// Its request has other steps of its name.
    SeveralSteps,
    /// Requests of another operation have a step of its name.
    SharedStep,
    /// It was cancelled in a quarantine.
    Cancelled,
    /// It may have run under another name.
    OtherName,
}

impl Left {
    /// The reason, and what to do.
    pub fn text(self, wording: Wording) -> &'static str {
        match self {
            Self::Reversed if wording == Wording::Form => {
                "it ran, but may have been reversed; check it and give it a verdict, or have a value that changes \
                 nothing ignored"
            }
            Self::Steps if wording == Wording::Form => {
                "it is a request with steps, which come first; choose the step that the file is about, or give them \
                 verdicts in an export of the queue"
            }
            Self::SharedStep if wording == Wording::Form => {
                "requests of several operations have a step of this name, and the file may be about only one; give \
                 both “Operation” and “Step”"
            }
            Self::Problem => "its row has a problem",
            Self::Stopped => "no key is freed while a row has a problem",
            Self::NoVerdict => "the file has no verdict for it",
            Self::Status => "the file names it in a row, but not as a success; check it, and give it a verdict",
            Self::Reversed => {
                "it ran, but may have been reversed; check it and give it a verdict, or --ignore a status \
                 that changes nothing"
            }
            Self::Mentioned => {
                "a row has the letters and digits of its name, or of one end of it; check that row, and give it a verdict"
            }
            Self::Changed => "it has changed since the export; export it again",
            Self::TooEarly => "it may have taken effect after the file was made; get a newer file",
            Self::StartsLate => "it may have been sent before the file starts; get a file that starts earlier",
            Self::UnknownStart => {
                "the time of its first attempt is unknown; look it up at the provider, and give it a verdict"
            }
            Self::PassedOver => {
                "its request has gone on without this step, so nothing would run it again; perform it yourself if it \
                 is still wanted, and resolve it as completed"
            }
            Self::OtherProvider => "the file lists no request of its operation, route, service and provider",
            Self::NoLabel => "it lacks the label, so the file can't list it",
            Self::Steps => {
                "it is a request with steps, which come first; name the step that the file is about (--step NAME), or \
                 give them verdicts in an export of the queue"
            }
            Self::NotOffered => "it does not take this verdict now; open its request to see what that needs",
            Self::Reserved => "somebody has reserved it; repeat the dry run when that has ended",
            Self::NoRequest => {
                "it is a step whose request is gone or is not covered by your token, so the file may not be about it"
            }
            Self::SeveralSteps => {
                "its request has several steps of this name, and the row does not say which; match the label `id`, \
                 or give them verdicts in an export of the queue"
            }
            Self::SharedStep => {
                "requests of several operations have a step of this name, and the file may be about only one; name \
                 its function or route (--operation OP --step NAME)"
            }
            Self::Cancelled => {
                "it was cancelled in a quarantine, so its request is unknown; look it up, and give it a verdict"
            }
            Self::OtherName => "it may have run under another key before a restore; check it by its content",
        }
    }
}
