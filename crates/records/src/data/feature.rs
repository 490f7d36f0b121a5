//! What each feature level allows.
//!
//! A cluster's level rises once every voter supports it. A log entry must replay as it was first applied, so every new
//! command and every change to a rule, even to a constant, needs a row here with a level that has not been released.

#[cfg(test)]
pub(crate) mod test_hook;

use super::globals::Globals;

/// The highest feature level that this release understands.
pub const FEATURE_LEVEL: u32 = 10;

/// The lowest feature level at which a node serves calls: that of the last release. Lower levels are only replayed.
pub const SERVED_LEVEL: u32 = 9;

macro_rules! features {
    ($($level:literal $Feature:ident $doc:literal)*) => {
        /// A command or a rule that applies only from some feature level on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature { $(#[doc = $doc] $Feature,)* }

        impl Feature {
            /// The first level that has it.
            pub const fn level(self) -> u32 {
                match self { $(Self::$Feature => $level,)* }
            }

            /// Whether the cluster has reached that level.
            #[inline]
            #[cfg_attr(test, track_caller)]
            pub fn is_on(self, globals: &Globals) -> bool {
                #[cfg(test)]
                if let Some(forced) = test_hook::ask(self, globals) {
                    return forced;
                }
                globals.formed.as_ref().is_some_and(|formed| formed.feature_level >= self.level())
            }
        }
    };
}

features! {
    2 KeyManagement     "Keys can be rotated, encryption can be enabled, and a tenant can be closed."
    2 AccessAudit       "Refused credentials and console sign-ins are audited."

    3 InFlightSuspend   "An owner can suspend an attempt whose request may still take effect."
    3 AbandonedVerdicts "A record whose lease lapsed under `retake` can be resolved."

    4 Tombstones        "R14: completed records are compact, and lose their outcome after the replay window."
    4 StrictQuarantine  "A backup's open records stay held after a quarantine, and a cluster can quarantine itself."
    4 ZstdSnapshots     "Snapshots and backups are compressed."

    5 Recovery          "R15 to R20 and R22 to R24: `on_failure`, services, kept requests and former names."
    5 LostAttempts      "R21: a quarantine knows its gap, and an unknown key counts as an attempt within it."
    5 Bundles           "A claim's identity, fingerprints and actor share one ciphertext."

    6 LateReports       "R25: the success of an earlier or a lost attempt is recorded."
    6 StrictRepeats     "R26: a repeat follows the strictest of all settings that apply."
    6 ClockReadings     "R27: windows and waits allow for a cluster time that is early or late."
    6 NameOwners        "R28: a name answers only for its user and its request."
    6 OtherNames        "R29: a lost attempt may have run under another name."
    6 Steps             "R30 to R35: requests with steps."
    6 Cancellation      "R36 and R37: a key can be cancelled."
    6 Search            "R38: records are indexed by their labels."
    6 KeptGapStart      "The start of a gap outlasts its quarantine, to tell which leases the restore has ended."

    7 WholeCancellation "R39 and R40: a cancellation spares other users, covers duplicates, and lasts for its whole window."
    7 LateEvidence      "R40 and R41: a late success overrules a verdict, and a late refusal doesn't overrule an effect."
    7 CrowdedNames      "R23: a name stays blocked for the records that it has no room to list."
    7 ReceiptEvidence   "R42 and R43: a step's receipt tells whether an attempt was lost."
    7 DisputedLag       "R27: an evidence window allows for a lag of cluster time that only some clocks show."
    7 Moves             "R35: a restore without a gap loses no steps."
    7 KeptOtherNames    "R29: a request's steps are held with it, and the hold outlasts the quarantine."
    7 Functions         "R44 to R51: durable functions, and the path of every request with steps."

    8 CallProgress      "R52 to R59: contexts, promises, the order of results, calls inside calls, and how attempts end."
    8 LaterOutcomes     "R60 to R62: checks, waits and wakes."
    8 StepsApart        "R39: a step's record doesn't answer a user's request, or one with steps."
    8 CancelWindows     "R40: a cancellation can ask for a longer window than the policy's."
    8 OptionalSteps     "R63 and R64: an optional step is sent late if it never was, but not after a refusal."
    8 SafeRestores      "R41, R65 and R66: a lost refusal, what waits for its first effect, and what outlasts a quarantine."

    9 Overrides         "An operator's override of a guard that blocks the cluster is audited."
    9 Items             "R75 to R78: a step can have any number of items."
    9 HashedIds         "R39: a claim or a cancellation says which of its names have a hashed id."
    9 GuestNames        "R23: a user's claim follows a guest's reservation of a name that users share."
    9 Pauses            "R81: a provider's pause binds callers too, until a wake ends it."
    9 NeedsPerson       "R80: a step can ask for a person, and a call that its worker can't run is listed for one."
    9 WakeTerms         "R82: every value of a call's labels wakes it."
    9 LostCalls         "R48: the result of a call whose steps a restore has lost is not recorded."
    9 LostRevocations   "R70 and R71: a lost cancellation or stop is repeated without its keys, or claims wait."
    9 LinkedCalls       "R67 and R68: an inner call's result lasts while a link to it is open, and nesting is limited."
    9 ReleasedSteps     "R69: a person can give a result or a refusal to a call's step that was released."
    9 Replays           "R92 and R93: an attempt reports the steps that it has replayed, and a later one need not claim its reads."
    9 FreshBackoff      "R49: a call's backoff starts anew after a wait."
    9 TrustedCalls      "R86 and R87: the calls of a backup go on once the operator has stated that none did in the gap."
    9 OutcomeKinds      "R89: a completed record keeps whether its outcome was a refusal."
    9 LateUndos         "R64: an optional step that another has followed runs only after a result, and after no refusal."
    9 Corrections       "R90 and R91: the value that a verdict gave a step can be corrected until something rests on it."

    10 Stops            "R94: a stop of the cluster lengthens the deadlines after which a key may run again."
    10 LastSteps        "R64: an optional step is retried only after its call's result, and only if nothing may have undone it."
    10 SteeredVersions  "R50: a `stop` or a `continue` can name the version that the operator saw."
    10 AgeByClocks      "R5: a request is not too old because cluster time is ahead of every clock."
    10 ItemsAsSteps     "R78, R79, R95 and R96: items run side by side and fail as steps do, and a restore takes one decision."
    10 OpenReads        "R90: a read without a result doesn't make the value of a verdict final."
}
