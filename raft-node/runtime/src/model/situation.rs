//! What some runs must reach, or the rules would hold for no reason.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    Barred,
    KeptOut,
    Sought,
    Late,
    MemberAdded,
    SurveyFindsLeader,
    SurveyFindsBetterSurvivor,
    SurveyIsRefused,
    RecoveryFinishedByStart,
    FlagIgnored,
    FormerMemberStops,
    RestoredNodeStops,
    RecoveredClusterServes,
    RestoredClusterServes,
}

impl Situation {
    pub(super) const COUNT: usize = Situation::RestoredClusterServes as usize + 1;
}
