//! An attempt without steps, whose owner says itself when it acts and how it ends.

use super::{Action, Answer, Finish, Ms, Protocol, Rejection, Subject, Verb, Word, Write};

impl<Id: Copy + Ord> Protocol<Id> {
    /// Whether the store may count an effect as started.
    pub fn may_be_begun(&self) -> bool {
        !self.setup.is_staged || self.flags.has_sent_begin || self.flags.has_acted
    }

    pub(super) fn enter(&mut self, must_begin: bool) {
        if self.flags.is_closed {
            self.actions.push(Action::Reject(Subject::Call, Rejection::Closed));
        } else if (self.setup.is_staged || must_begin) && !self.setup.has_result {
            // A `begin` without an answer may have been applied.
            self.flags.has_sent_begin = true;
            self.send(Write::alone(Subject::Call, Verb::Begin));
        } else {
            self.run_or_renew();
        }
    }

    /// The owner's own word is always sent, and the store judges it. The SDK's word never follows another.
    pub(super) fn report(&mut self, word: Word) {
        let verb = match word {
            Word::Error | Word::Unstarted if self.flags.is_closed => return,
            Word::Result => Verb::Complete,
            Word::NoEffect => Verb::Release,
            Word::Error if !self.may_be_begun() => Verb::Release,
            Word::Unstarted if !self.flags.has_acted => Verb::Release,
            Word::Unknown | Word::Error | Word::Unstarted => Verb::Suspend(None),
        };
        self.flags.is_closed = true;
        if self.setup.has_result { self.finish(finish_of(verb)) } else { self.send(Write::alone(Subject::Call, verb)) }
    }

    pub(super) fn plain_answered(&mut self, write: Write<Id>, answer: Answer, sent_at: Ms) {
        let reject = |why| Action::Reject(Subject::Call, why);
        match (write.verb, answer) {
            (Verb::Begin | Verb::Renew, Answer::Lost) => self.actions.push(reject(Rejection::Store)),
            (Verb::Begin | Verb::Renew, Answer::Refused) => {
                self.lease.last_start_at = 0;
                self.actions.push(reject(Rejection::Store));
            }
            (Verb::Begin, _) => {
                self.setup.is_staged = false;
                self.run_or_renew();
            }
            (Verb::Renew, _) => {
                if let Answer::Leased(lease_ms) = answer {
                    self.lease.extend(sent_at, lease_ms, self.now, self.sleep);
                }
                if self.lease.allows_start(self.now) {
                    self.run_or_renew()
                } else {
                    self.actions.push(reject(Rejection::Lease))
                }
            }
            (_, Answer::Lost) => {
                self.actions.push(Action::Queue(write));
                self.finish(Finish::Unknown);
            }
            (_, Answer::Refused) => self.finish(Finish::Unknown),
            (verb, _) => self.finish(finish_of(verb)),
        }
    }

    fn run_or_renew(&mut self) {
        if self.time_left(self.now, Subject::Call) > 0 {
            self.flags.has_acted = true;
            self.run(Subject::Call);
        } else {
            self.send(Write::alone(Subject::Call, Verb::Renew));
        }
    }
}

fn finish_of(report: Verb) -> Finish {
    match report {
        Verb::Complete => Finish::Result,
        Verb::Release => Finish::Freed,
        _ => Finish::Pending,
    }
}
