//! Deliberate bugs that the simulation must find. They can be enabled only in this crate's tests.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveBug {
    ClocksChooseTheTimeline,
    EmptyClusterClaims,
    IdleWriterDoesNotWatch,
    DivergedClusterStops,
    GrowthIsIgnored,
    ClaimIsForgotten,
    LocationIsNotNamed,
    FailedStartIsSilent,
    NewKeyGetsNoBase,
    NodeIsNotNamed,
    CorruptionIsIgnored,
    StopDoesNotWait,
    ClaimRecordsTheEnd,
    RestoredClusterClaimsAtOnce,
    StartReadsAllTimelines,
    LateWriterLeavesNoMark,
    StartTrustsMarkers,
    EmptyClaimantHidesSource,
    StopSkipsUpkeep,
    JournalIsNotKept,
    StopDoesNotRetry,
    ReportsReachOtherClusters,
    SharedStoreIsCheckedOnce,
    ClaimantIsNotExported,
    CommitsWaitForChecks,
}

#[cfg(test)]
thread_local! {
    pub static SEEDED: std::cell::Cell<Option<ArchiveBug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub fn has(bug: ArchiveBug) -> bool {
    SEEDED.get() == Some(bug)
}

#[cfg(not(test))]
pub const fn has(_: ArchiveBug) -> bool {
    false
}
