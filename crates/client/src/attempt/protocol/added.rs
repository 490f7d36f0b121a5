//! Whether a call takes a step that a deploy has added.
//!
//! The answer depends on the steps that have begun so far. The guards make that the same point in every attempt.

use super::{Action, Protocol, Rejection};

impl<Id: Copy + Ord> Protocol<Id> {
    pub(super) fn added(&mut self, id: Id, is_in_map: bool) {
        match self.takes_added(id, is_in_map) {
            Ok(is_taken) => {
                self.expected = is_taken.then_some(id);
                self.actions.push(Action::Answer(id, is_taken));
            }
            Err(why) => self.reject(id, why),
        }
    }

    fn takes_added(&mut self, id: Id, is_in_map: bool) -> Result<bool, Rejection> {
        if self.flags.is_closed {
            return Err(Rejection::Closed);
        }
        if is_in_map || self.steps.iter().any(|step| !step.is_abandoned) {
            return Err(Rejection::Beside);
        }
        if self.asked.contains(&id) || self.begun.contains(&id) {
            return Err(Rejection::Asked);
        }
        if self.expected.is_some() {
            return Err(Rejection::Unexpected);
        }
        self.asked.insert(id);
        match &self.setup.earlier {
            earlier if earlier.contains(&id) => Ok(true),
            _ if self.setup.has_result => Ok(false),
            _ if self.setup.may_lack_steps => Err(Rejection::Restored),
            earlier => Ok(earlier.iter().all(|step| self.begun.contains(step))),
        }
    }
}
