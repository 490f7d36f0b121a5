//! The planted bugs of release 0.2.0. `Bug` is exhaustive, so later bugs are not part of it.

use semel_core::planted as inner;

macro_rules! released {
    ($($Name:ident)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug { $($Name,)* }

        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$Name,)*];

            fn inner(self) -> inner::Bug {
                match self { $(Bug::$Name => inner::Bug::$Name,)* }
            }
        }
    };
}

released! {
    AckBeforeFsync SyncLeftToSeal VoteNotSynced TornTailAccepted DamageCut TailCrossed AppendSkipsEntry
    AnswerBeforeQuorum PurgePastSnapshot SnapshotNotSynced SnapshotWithoutRecount SnapshotWithoutDeadlines OldDiskVotes
    ApplyReadsClock AppliedTwice QuotaCountedTwice QuotaNotReturned OldDeadlineLeft LeaderStampsWallClock
    FollowerJudgesLease StaleRead ReplayFromStaleFollower StaleFenceAccepted FenceReused RenewShortens BegunForgotten
    HoldRetaken AttemptIdIgnored FingerprintIgnored ReleaseOfCompleted LateReportRefused OutcomeOverwritten
    EvidenceDroppedEarly WindowShortened CheckpointLost ResolveWithoutVersion NoEffectTooEarly RequestIdIgnored
    InvestigationIgnored UnknownSaidNotDone AnswersMixedUp TenantLeftOut LevelRaisedEarly InFlightDropped
    ClockStepFollowed TimeoutIsNotDone
}

impl Bug {
    pub fn word(self) -> &'static str {
        self.inner().word()
    }

    pub fn doc(self) -> &'static str {
        self.inner().doc()
    }

    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.word() == word)
    }
}

pub fn choose(bug: Bug) {
    inner::choose(bug.inner());
}

pub fn is(bug: Bug) -> bool {
    inner::is(bug.inner())
}
