//! The order in which a session runs the commands for one record.
//!
//! They run one at a time, in the order sent. The exception is a claim or a get that is [delayed](crate::admission::delay):
//! owners' commands pass it, and any claims and gets behind it, because their lease is running.

use std::collections::VecDeque;

/// Who a command comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    Owner,
    /// A claim or a get.
    Other,
}

/// The unanswered commands for one record.
pub(super) struct Order<T> {
    is_owner_running: bool,
    other: Option<Progress>,
    queued: VecDeque<(Sender, T)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Running,
    Delayed,
}

impl<T> Order<T> {
    pub(super) fn new() -> Self {
        Self { is_owner_running: false, other: None, queued: VecDeque::new() }
    }

    /// Returns the command if it may start now, and queues it otherwise.
    pub(super) fn enter(&mut self, sender: Sender, command: T) -> Option<T> {
        if self.may_start(sender) {
            self.started(sender);
            return Some(command);
        }
        self.queued.push_back((sender, command));
        None
    }

    /// Notes that the running claim or get is delayed. Returns the command to start next, if any.
    pub(super) fn delayed(&mut self) -> Option<T> {
        self.other = Some(Progress::Delayed);
        self.start_next()
    }

    /// Notes that the sender's running command has ended. Returns the command to start next, if any.
    pub(super) fn ended(&mut self, sender: Sender) -> Option<T> {
        match sender {
            Sender::Owner => self.is_owner_running = false,
            Sender::Other => self.other = None,
        }
        self.start_next()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_owner_running && self.other.is_none()
    }

    fn may_start(&self, sender: Sender) -> bool {
        !self.is_owner_running && self.other.is_none_or(|other| other == Progress::Delayed && sender == Sender::Owner)
    }

    fn started(&mut self, sender: Sender) {
        match sender {
            Sender::Owner => self.is_owner_running = true,
            Sender::Other => self.other = Some(Progress::Running),
        }
    }

    fn start_next(&mut self) -> Option<T> {
        let next = self.queued.iter().position(|(sender, _)| self.may_start(*sender))?;
        let (sender, command) = self.queued.remove(next)?;
        self.started(sender);
        Some(command)
    }
}

#[cfg(test)]
mod tests {
    use super::{Sender::*, *};

    #[test]
    fn only_owners_pass_and_only_a_delayed_command() {
        let mut order = Order::new();
        let sent = [(Other, "claim"), (Other, "get"), (Owner, "renew"), (Owner, "checkpoint")];
        assert_eq!(sent.map(|(sender, name)| order.enter(sender, name)), [Some("claim"), None, None, None]);
        assert_eq!(
            [order.delayed(), order.ended(Owner), order.ended(Owner)],
            [Some("renew"), Some("checkpoint"), None]
        );
        assert_eq!([order.enter(Other, "retry"), order.enter(Owner, "complete")], [None, Some("complete")]);
        assert_eq!([order.ended(Other), order.ended(Owner)], [None, Some("get")]);
        assert_eq!(order.enter(Owner, "release"), None);
        assert_eq!([order.ended(Other), order.ended(Other)], [Some("retry"), Some("release")]);
        assert!(!order.is_empty() && order.ended(Owner).is_none() && order.is_empty());
    }
}
