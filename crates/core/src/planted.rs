//! Deliberate bugs, which show that the simulation can catch real ones. Code tests `planted!(TheBug)` at the place
//! where the bug would be. That is `false` without the Cargo feature `planted`, which only the simulation's build of
//! the same name enables, so no other build contains the bugs.
//!
//! A process has one bug at most, chosen before anything runs.

/// Whether this bug is enabled in this process.
#[cfg(not(feature = "planted"))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

/// Whether this bug is enabled in this process.
#[cfg(feature = "planted")]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is($crate::planted::Bug::$bug)
    };
}

#[cfg(any(test, feature = "planted"))]
macro_rules! bugs {
    ($($Name:ident = $word:literal: $doc:literal;)*) => {
        /// A bug of the kind that systems like this one have had.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $(#[doc = $doc] $Name,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Bug] = &[$(Bug::$Name,)*];

            /// Its name in tables and on the command line.
            pub fn word(self) -> &'static str {
                match self { $(Bug::$Name => $word,)* }
            }

            /// What is wrong, in a sentence.
            pub fn doc(self) -> &'static str {
                match self { $(Bug::$Name => $doc,)* }
            }
        }

        /// The variants' names, as `planted!` calls spell them.
        #[cfg(test)]
        const NAMES: &[&str] = &[$(stringify!($Name),)*];
    };
}

#[cfg(any(test, feature = "planted"))]
bugs! {
    AckBeforeFsync = "ack_before_fsync": "An append is acknowledged while it waits for the log's writer.";
    SyncLeftToSeal = "sync_left_to_seal": "The log acknowledges what it has written, and syncs it with the next seal.";
    VoteNotSynced = "vote_not_synced": "A vote is given before it is synced.";
    TornTailAccepted = "torn_tail_accepted": "A frame of the log is taken although its checksum is wrong.";
    DamageCut = "damage_cut": "Recovery cuts the log at damage although acknowledged entries follow.";
    TailCrossed = "tail_crossed": "A read of the log goes on from the disk into what the tail in memory has replaced.";
    AppendSkipsEntry = "append_skips_entry": "A follower that gets several entries at once leaves the first one empty.";
    AnswerBeforeQuorum = "answer_before_quorum": "A member that can not be reached counts as one that has the entry.";
    PurgePastSnapshot = "purge_past_snapshot": "The log is purged past what the snapshots hold.";
    SnapshotNotSynced = "snapshot_not_synced": "A snapshot counts before it is synced.";
    SnapshotWithoutRecount = "snapshot_without_recount": "An installed snapshot leaves out the counters.";
    SnapshotWithoutDeadlines = "snapshot_without_deadlines": "An installed snapshot leaves out the deadline index.";
    OldDiskVotes = "old_disk_votes": "A node that starts again votes at once, whatever others remember of it.";
    CutTailDenied = "cut_tail_denied": "A node that has cut a damaged end off its log votes as if it had never held it.";
    ApplyReadsClock = "apply_reads_clock": "What is applied depends on the clock of the node that applies it.";
    AppliedTwice = "applied_twice": "After a restart the last applied entry is applied again.";
    QuotaCountedTwice = "quota_counted_twice": "A state that is opened after a restart counts its records again.";
    QuotaNotReturned = "quota_not_returned": "A record that goes stays counted.";
    OldDeadlineLeft = "old_deadline_left": "A changed deadline leaves its old entry behind.";
    LeaderStampsWallClock = "leader_stamps_wall_clock": "A leader stamps entries with its own wall clock.";
    FollowerJudgesLease = "follower_judges_lease": "A follower judges leases by its own wall clock.";
    StaleRead = "stale_read": "A read is answered without a read barrier.";
    ReplayFromStaleFollower = "replay_from_stale_follower": "A completed record is replayed from a follower's state.";
    StaleFenceAccepted = "stale_fence_accepted": "An owner's command does not compare the fence.";
    FenceReused = "fence_reused": "A takeover keeps the fence of the owner before.";
    RenewShortens = "renew_shortens": "A renewal may bring the deadline nearer.";
    BegunForgotten = "begun_forgotten": "Begin is answered and not recorded.";
    HoldRetaken = "hold_retaken": "A lapsed begun record is handed to the next claim under `hold` too.";
    AttemptIdIgnored = "attempt_id_ignored": "A repeated claim of the running attempt is granted anew.";
    FingerprintIgnored = "fingerprint_ignored": "A claim with another fingerprint is no conflict.";
    ReleaseOfCompleted = "release_of_completed": "An owner may release a record that is completed.";
    LateReportRefused = "late_report_refused": "The outcome of an owner whose lease lapsed is refused.";
    OutcomeOverwritten = "outcome_overwritten": "A second outcome of the same owner replaces the first.";
    EvidenceDroppedEarly = "evidence_dropped_early": "A completed record is swept at the end of its replay window.";
    WindowShortened = "window_shortened": "A changed policy shortens the windows that a claim was promised.";
    CheckpointLost = "checkpoint_lost": "A takeover does not get the recovery point of the owner before.";
    ResolveWithoutVersion = "resolve_without_version": "A verdict does not compare the version that it is about.";
    NoEffectTooEarly = "no_effect_too_early": "A `no_effect` verdict is taken while the lapsed owner may still act.";
    RequestIdIgnored = "request_id_ignored": "A verdict that is sent again is judged again.";
    InvestigationIgnored = "investigation_ignored": "Reconcilers do not see that another one investigates.";
    UnknownSaidNotDone = "unknown_said_not_done": "A command whose result is not known is answered as not done.";
    AnswersMixedUp = "answers_mixed_up": "Two answers of a session are taken for each other.";
    TenantLeftOut = "tenant_left_out": "The place of a record does not depend on its tenant.";
    LevelRaisedEarly = "level_raised_early": "New commands are allowed as soon as the leader understands them.";
    InFlightDropped = "in_flight_dropped": "An in-flight suspend is recorded as a plain one.";
    ClockStepFollowed = "clock_step_followed": "Cluster time follows a step of the wall clock.";
    TimeoutIsNotDone = "timeout_is_not_done": "The client reports an effect that timed out as one that did not happen.";
    ResendWindowRestarted = "resend_window_restarted": "The resend window counts from the last attempt, not the first.";
    RetryOverlaps = "retry_overlaps": "Under `retry`, the next attempt starts while the last may still be running.";
    UnknownReleased = "doubt_released": "A further attempt's release frees a key on which an earlier attempt may have acted.";
    MethodLoosened = "method_loosened": "A failed attempt is recovered by the method of the next claim.";
    ReceiptAssumed = "receipt_assumed": "A missing receipt frees an attempt that promised none.";
    ServiceIgnored = "service_ignored": "A resolver settles the records of another service.";
    EndedSkipsWait = "ended_skips_wait": "`no_effect` is accepted as soon as the failed handler has ended.";
    AttemptsNotCounted = "attempts_not_counted": "Failed attempts are neither spaced nor limited.";
    LostOwnersIgnored = "lost_owners_ignored": "After a restore, `retry` does not wait for the lost cluster's owners.";
    FormerIgnored = "former_ignored": "A claim does not look at its former identities.";
    NameNotReserved = "name_not_reserved": "A claim does not reserve its former identities.";
    ReservationExpires = "reservation_expires": "A reservation is swept while its record still exists.";
    WeakFingerprintMatched = "weak_fingerprint_matched": "A former fingerprint matches a record that has a higher scheme.";
    EarlierSuccessDropped = "earlier_success_dropped": "The success of an earlier attempt is refused.";
    WaitingReportDropped = "waiting_report_dropped": "A success that arrives while another attempt runs is forgotten.";
    LostReportDropped = "lost_report_dropped": "The success of an attempt that a restore has lost is refused.";
    AnyFenceReports = "any_fence_reports": "A fence that was never granted for a record can complete it.";
    OldWindowOffered = "old_window_offered": "A resolver may resend for a window that the policy has since shortened.";
    OldPolicyRepeats = "old_policy_repeats": "A renamed operation repeats a request by the policy of its old name.";
    LateClockTrusted = "late_clock_trusted": "The resend window counts only cluster time, even after a freeze.";
    CatchUpShortensWait = "catch_up_shortens_wait": "The wait for a request in flight ends early when cluster time catches up.";
    HashedIdShared = "hashed_id_shared": "A user whose id is the hash of another's gets that user's outcome.";
    ReservationShared = "reservation_shared": "A user follows another user's reservation of a name without a principal.";
    ReservationOutlivesRequest = "reservation_outlives_request": "A reservation points to a key that was reused for another request.";
    OtherNameIgnored = "other_name_ignored": "After a restore, a request that may have run under another name goes by its own downstream key.";
    RenamingForgotten = "renaming_forgotten": "After a restore, old code resends a request that may have run under its new name.";
    StaleOwnerStartsStep = "stale_owner_starts_step": "An attempt that was taken over can still start a step.";
    StepsReleased = "steps_released": "A release frees a request of which a step has acted.";
    StepsResolvedAway = "steps_resolved_away": "A verdict frees a request of which a step has acted.";
    BegunCancelled = "begun_cancelled": "A key is cancelled although its running attempt has begun.";
    CancelledNameOnly = "cancelled_name_only": "A cancellation blocks only the first of a key's names.";
    StepExpires = "step_expires": "A step's result expires while its request is open.";
    InnerCallExpires = "inner_call_expires": "An inner call's result expires while a link to it is open.";
    HeldStepIgnored = "held_step_ignored": "A request runs again while a required step is running or held.";
    OpenStepIgnored = "open_step_ignored": "A response is recorded while a required step is open.";
    LostStepsForgotten = "lost_steps_forgotten": "After a quarantine, a step that the restore may have lost runs as new.";
    StatusOfOtherUser = "status_of_other_user": "Status and cancel follow a name to another user's record.";
    KeyCaseMatters = "key_case_matters": "A cancellation misses a UUID that was sent in upper case.";
    LabelTakenForKey = "label_taken_for_key": "An order number is cancelled as if it were a key.";
    DuplicateUncancelled = "duplicate_uncancelled": "A known duplicate runs after the first key is cancelled.";
    LateRefusalRecorded = "late_refusal_recorded": "An attempt's refusal is recorded after a later one has acted.";
    SuccessAfterVerdictDropped = "success_after_verdict_dropped": "A success after a wrong `no_effect` is refused.";
    RestoreClockTrusted = "restore_clock_trusted": "A restore dates its gap by a clock that is behind the backup.";
    FullNameForgets = "full_name_forgets": "A name that too many records reserve forgets the oldest.";
    LateStepUnlisted = "late_step_unlisted": "A step's late success is recorded without its request.";
    UnknownReceiptIgnored = "unknown_receipt_ignored": "A receipt that the store doesn't know proves nothing.";
    DuplicateAfterQuarantine = "duplicate_after_quarantine": "The end of a quarantine lets a lost request's duplicate run.";
    RenamedAfterQuarantine = "renamed_after_quarantine": "The end of a quarantine lets a lost request run under another name.";
    ReceiptsTrustedUnasked = "receipts_trusted_unasked": "A missing receipt counts without the operator's statement.";
    LostCancellationIgnored = "lost_cancellation_ignored": "A key that was cancelled in lost writes runs.";
    LostStopIgnored = "lost_stop_ignored": "A call that began and was stopped in lost writes goes on.";
    MissingRevocationsIgnored = "missing_revocations_ignored": "Claims are granted although a lost cancellation can't be applied.";
    GateOpensEarly = "gate_opens_early": "A node takes a member that has just started for one that has read the backup.";
    StepTakenForRequest = "step_taken_for_request": "A function that is named like its step returns another user's step.";
    HashTakenForId = "hash_taken_for_id": "Status and cancel take a user's hashed id for that user.";
    NearKeyCancelled = "near_key_cancelled": "A shortened or recased key is cancelled as if it were unused.";
    CancellationEndsEarly = "cancellation_ends_early": "A cancellation ends before the window that its key's requests ask for.";
    ErrorCaught = "error_caught": "A durable function goes on after a step's error.";
    WorkerFreesKey = "worker_frees_key": "A worker's failure frees a key whose caller was told to wait.";
    PathLeft = "path_left": "A new step starts while one of an earlier attempt is unreached.";
    FailedStepForgotten = "failed_step_forgotten": "A retry need not reach a step that has failed.";
    SkippedStepIgnored = "skipped_step_ignored": "A result is recorded while a step of an earlier attempt is unreached.";
    ReportReachesAll = "report_reaches_all": "A report of reached steps also counts for those that it leaves out.";
    OptionalStepDropped = "optional_step_dropped": "A durable function ends with its result, although an optional step is open.";
    StepAfterResult = "step_after_result": "A new step starts after a durable function's result.";
    LapseNeverDue = "lapse_never_due": "A durable function whose owner has died is never due.";
    OutageUsesAttempts = "outage_uses_attempts": "The steps of a durable function are held after attempts_max.";
    StopIgnored = "stop_ignored": "A stopped request starts further steps.";
    RestoredCallResumed = "restored_call_resumed": "A worker runs a call that a lost cluster may have freed.";
    ContextIgnored = "context_ignored": "A call with a context is granted to an attempt that can't restore it.";
    PromiseBroken = "promise_broken": "A failure frees a key whose caller was told that the call goes on.";
    OptionalStepMoves = "optional_step_moves": "An optional step that has failed takes its place in the order only with its result.";
    LinkIsRead = "link_is_read": "A call inside a call counts as no effect.";
    OuterNeverWoken = "outer_never_woken": "A call stays at the end of the queue when its inner call ends.";
    LapsesIgnored = "lapses_ignored": "A call that kills its process is tried as often as any other.";
    IdleTimeCounts = "idle_time_counts": "Time without a worker makes a call overdue.";
    RefusalUnnoticed = "refusal_unnoticed": "A call whose step the store always refuses is shown as finishing by itself.";
    CheckCountsEarly = "check_counts_early": "A check's \"not found\" counts while the provider's look-up may still lag.";
    CheckCountsAsSent = "check_counts_as_sent": "A check that dies puts off the time from which the next one counts.";
    WakeDuringAttemptLost = "wake_during_attempt_lost": "A wake is dropped if the call is running.";
    EarlyWakeLost = "early_wake_lost": "A call doesn't look again after it has stored a label that a webhook has missed.";
    ReplacedLabelDropped = "replaced_label_dropped": "Only the last value of a label wakes its call.";
    ResultOfOtherUser = "result_of_other_user": "A call's result is looked up without its principal.";
    OptionalStepAfterUndo = "optional_step_after_undo": "An optional step runs late although the function may have undone it.";
    RestoredWaitKept = "restored_wait_kept": "A call keeps waiting although a restore may have lost its wake.";
    LostCallTrusted = "lost_call_trusted": "The statement about the calls of a backup covers one that the backup lacks.";
    UnknownItemsRun = "unknown_items_run": "Items that a restore may have lost run without a decision.";
    DecisionOutlastsRestore = "decision_outlasts_restore": "A decision about unknown items also covers a further restore.";
    ItemPauseIgnored = "item_pause_ignored": "Items go on starting during an outage of their provider.";
    StoppedItemGranted = "stopped_item_granted": "A stopped call starts further items.";
    ReleasedItemStarves = "released_item_starves": "An item that never has an effect uses up the try after each pause.";
    DeclinedItemDone = "declined_item_done": "An item with a refusal counts as done.";
    StopCounts = "stop_counts": "A stop of the cluster counts toward every deadline.";
    StopUnlogged = "stop_unlogged": "Cluster time jumps over a stop, and the log doesn't say so.";
    NightAsks = "night_asks": "A stop of some hours needs a confirmation.";
    LongStopTrusted = "long_stop_trusted": "A start follows the wall clocks however far they are ahead.";
}

#[cfg(feature = "planted")]
mod chosen {
    use std::sync::OnceLock;

    use super::Bug;

    static CHOSEN: OnceLock<Bug> = OnceLock::new();

    /// Enables this bug for the whole process. Later calls are ignored.
    pub fn choose(bug: Bug) {
        let _ = CHOSEN.set(bug);
    }

    /// Whether this bug was chosen.
    pub fn is(bug: Bug) -> bool {
        CHOSEN.get() == Some(&bug)
    }

    impl Bug {
        /// The bug of this name.
        pub fn parse(word: &str) -> Option<Self> {
            Self::ALL.iter().copied().find(|bug| bug.word() == word)
        }
    }
}

#[cfg(feature = "planted")]
pub use chosen::{choose, is};

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    fn texts(folder: &Path, into: &mut Vec<String>) {
        for entry in fs::read_dir(folder).expect("a folder of the project can be read") {
            let path = entry.expect("a folder of the project can be read").path();
            if path.is_dir() {
                texts(&path, into);
            } else if path.extension().is_some_and(|found| found == "rs") && !path.ends_with("planted.rs") {
                into.push(fs::read_to_string(&path).expect("sources are text"));
            }
        }
    }

    #[test]
    fn every_bug_is_planted_and_every_planted_bug_is_listed() {
        let mut sources = Vec::new();
        for folder in ["../../src", "../../crates"] {
            texts(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &mut sources);
        }
        let mut placed = BTreeSet::new();
        for text in &sources {
            for (at, mark) in text.match_indices(concat!("planted", "!(")) {
                let rest = &text[at + mark.len()..];
                placed.insert(&rest[..rest.find(')').expect("a macro call has a closing parenthesis")]);
            }
        }
        assert_eq!(placed, NAMES.iter().copied().collect());
    }

    #[test]
    fn there_are_at_least_25_bugs_with_unique_names_and_descriptions() {
        assert!(Bug::ALL.len() >= 25);
        let words: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.word()).collect();
        assert_eq!(words.len(), Bug::ALL.len());
        assert!(Bug::ALL.iter().all(|bug| bug.doc().ends_with('.')));
    }

    #[cfg(not(feature = "planted"))]
    #[test]
    fn an_ordinary_build_has_none() {
        const NONE: bool = planted!(AckBeforeFsync);
        const { assert!(!NONE) };
    }
}
