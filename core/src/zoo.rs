//! The planted bugs: each breaks one rule, so that the simulator can show that it would notice.
//!
//! They exist only under `--cfg zoo`. A run plants at most one, on its own thread, so that runs
//! side by side do not disturb one another.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    /// The writer reports entries as durable before it has synced them.
    NoSync,
    /// The checksum of an entry is not verified when it is read.
    ChecksumUnverified,
    /// The dedup window is empty after a start.
    WindowNotRebuilt,
    /// Ids grow old while nobody leads their partition.
    IdsAgeWhileNobodyLeads,
    /// The producers' newest numbers are forgotten at a start.
    ProducersNotRebuilt,
    /// A restarted leader goes on in its old epoch.
    EpochResumed,
    /// A repeat of an id that is not yet committed is answered at once.
    RepeatAnsweredEarly,
    /// A delayed message is delivered like any other.
    DelayIgnored,
    /// Whether a message's time is over is judged by the wall clock.
    TtlByTheWallClock,
    /// What is too old is judged by the wall clock.
    RetentionByTheWallClock,
    /// A delayed message may be removed as soon as it is due.
    RemovedWhenDue,
    /// Retention by size trims past a delayed message without carrying it.
    DelayedNotCarried,
    /// A subscription's window has no bound in bytes.
    WindowWithoutBound,
    /// What waits for its turn to be stored has no bound in bytes.
    LobbyWithoutBound,
    /// Whoever comes first may have all the room in which publishes wait.
    LobbyWithoutShares,
    /// Messages of a batch that have waited for their topic go on one by one.
    BatchFallsApart,
    /// A publish is sent while an earlier one of its key may still be retried.
    RetriesReordered,
    /// A message is done before its dead letter is stored.
    BuriedAfterDone,
    /// A subscription from the latest message begins at its first poll.
    LatestAtFirstPull,
    /// Who is to own a partition depends on an order that differs from node to node.
    PlacementUnordered,
    /// Owners are chosen without regard to their zones.
    ZoneIgnored,
    /// A leader takes for committed what its own disk has.
    FollowersNotAwaited,
    /// A follower that was given the state counts before it has the messages that are retained.
    RetainedNotCopied,
    /// A member that lacks what is older than its state takes itself for whole, and may lead.
    TailMayLead,
    /// A leader that cannot read an entry tells only whoever asked for it.
    DamageKeptToItself,
    /// A copy that is moved counts before it holds anything.
    MovedBeforeInSync,
    /// Whoever says that it is about to end is waited for until it is silent.
    FarewellUnheard,
    /// A follower says that it holds entries before they are synced.
    ReplicaAnsweredEarly,
    /// A leader counts by the set that it has proposed, agreed on or not.
    SetChangedBeforeAgreed,
    /// A member whose run did not end in order counts as before where that is relied on.
    UncleanRunCounts,
    /// A set may become smaller than it is to stay.
    SetBelowMin,
    /// A new leader cuts what it does not know to be committed.
    LeaderCutsItsTail,
    /// A new leader serves its whole log before its first entry is committed.
    ServesBeforeStart,
    /// A new leader goes on in the epoch of the one before.
    EpochInherited,
    /// A member grants its vote before it is stored.
    VoteAnsweredEarly,
    /// A member says that it has entries before they are synced.
    AppendAnsweredEarly,
    /// What a snapshot covers is stored before the snapshot.
    SnapshotHeadFirst,
    /// A snapshot is stored over a newer one.
    SnapshotReplacedByOlder,
    /// Metadata that are damaged are taken for none.
    DamageTakenForNone,
    /// A node whose disk was replaced goes on as the member that it was.
    WipedKeepsIdentity,
    /// All voters wait equally long before they stand for election.
    ElectionWithoutJitter,
    /// A node that no seed answers founds a cluster of its own.
    FoundsInSilence,
    /// A change is acknowledged when it is proposed.
    ChangeAnsweredEarly,
    /// A change that does not come to the leader itself goes nowhere.
    ProposalNotHandedOn,
    /// Since when a node is down, each node says by something of its own.
    DownByOwnClock,
    /// A node ends when a voter does not know it yet.
    UnknownTakenForRetired,
    /// How long a node has been silent is judged by the wall clock.
    SessionsByTheWallClock,
    /// A member that objects to a suspicion does not raise its incarnation.
    RefutesWithoutRaise,
    /// A verdict about an old incarnation overrides the word of a newer one.
    OldFailedOverrides,
    /// A newcomer is told of once, on one datagram.
    JoinToldOnce,
    /// A node that hands on what another one handed to it does not count that.
    HopsCountedOnce,
    /// What a follower holds of an earlier reign counts in the next one, without a look at where
    /// its log parts from the leader's.
    EarlierReignCounts,
    /// A leader counts answers and not followers: one that says the same twice is two.
    AnswersCounted,
    /// Who leads no more acknowledges what it appended when its place is committed, whatever now
    /// stands there.
    DeposedAcknowledges,
    /// As much is sent to a follower as there is, whether it answers or not.
    FlightWithoutBound,
    /// The checksum of an entry is of its content alone: neither partition nor index is in it.
    PlaceNotSealed,
    /// Followers are sent to in the order of a hash map.
    SentInHashOrder,
    /// Where the disks go on from what is archived, one entry is on neither side.
    SeamOffByOne,
    /// A new leader removes what earlier reigns have archived, whether an entry names it or not.
    SweepsWhatIsNamed,
    /// A new leader removes what no entry names before it knows the last entries of the reign
    /// before.
    SweepsBeforeStart,
    /// A leader's disk gives up what is archived when the object store has it, and not when an
    /// entry that says so is committed.
    ReleasedWhenPut,
    /// When something archived leaves the disks, all that is committed does.
    ReleasesWhatIsOld,
    /// Disks give up what is archived without anybody looking whether it is still there.
    ReleasedUnseen,
    /// A node archives wherever it is told to, whether its cluster does so there or not.
    AnyStoreTaken,
    /// Leaders keep what is archived for as long as ever, though a follower's disk is full.
    FullFollowersForgotten,
    /// A state that takes the place of a whole log waits for room behind what finds none.
    ReplacementsWait,
    /// A leader goes on archiving under the epoch of its manifest, and entries of its own reign
    /// name these objects of an older one.
    OlderEpochNamed,
    /// The manifest is empty after a start from a stored state.
    ManifestNotRebuilt,
    /// What deleted topics have left in the object store stays there.
    LeftoversStay,
    /// The object store is given a partition's state once in a reign, whatever is archived after.
    StateKeptOnce,
    /// Older states stay in the object store, and a restore takes the first one that is listed.
    OldestStateRestored,
    /// Compaction tells keys apart by a few bits of their hashes.
    KeysByShortHash,
    /// A partition that is restored takes what was never archived for there.
    RestoredBeyondArchive,
    /// A breaker that was opened once is never closed again.
    BreakerNeverCloses,
    /// What was leased and not read comes after all that follows it in the log.
    ReadyBehindTheLog,
    /// A filter looks for headers and is shown none.
    HeadersUnread,
    /// A delivery whose lease has ended is not counted.
    AttemptsNotCounted,
    /// A message that waits before it is delivered again waits for ever.
    PausesForgotten,
    /// An acknowledgement that comes after its lease is answered, and not noted.
    LateAckDropped,
    /// A dead letter that is stored once more has another id.
    DeadLettersRenamed,
    /// Who does not know yet what its log holds says that there is no message of an id.
    UnservedKnowsNone,
    /// A reader is told to go on at the last message that it was given.
    LastReadAgain,
    /// A purge removes whole blocks of messages only, and says nothing of it.
    PurgedByBlocks,
    /// The offset that a message expects is compared with what is committed, not with what is
    /// appended.
    ExpectedByCommit,
    /// A request of which nobody knows what became is answered as refused.
    DoubtTakenForRefusal,
    /// A copy of the directory of a node that runs is registered in its place.
    CopiesTakenIn,
    /// Nobody makes copies in the place of those that were lost.
    LostCopiesStayLost,
    /// Copies that had to share a zone stay there when another one has room.
    CrowdedZonesStay,
    /// A set that was frozen stays so when all of it is heard again.
    FrozenForGood,
    /// A voter has forgotten its vote when it starts.
    VoteForgotten,
    /// The last entry of the group's log is taken for a torn one at a start.
    LastEntryDropped,
    /// A message that comes again is answered with the offset of the newest one.
    RepeatAnsweredWithLast,
    /// A message gets the offset after the last committed one, whatever is under way.
    OffsetsByCommit,
    /// A log from which all was removed counts its entries from the beginning again.
    EmptiedLogBeginsAnew,
    /// A start panics at an entry that cannot be read.
    DamageIsFatal,
    /// A member has the incarnation that was heard of last, even an older one.
    OlderIncarnationTaken,
    /// Each time that a suspect is asked once more, its time to object begins anew.
    PleaPutsVerdictOff,
    /// A forwarded publish loses its delay.
    ForwardDropsDelay,
    /// A forwarded publish loses its TTL.
    ForwardDropsTtl,
    /// A forwarded publish loses its priority.
    ForwardDropsPriority,
    /// Owners are chosen by their ranks, however much they hold.
    LoadIgnored,
    /// The hash of what was applied is not read back with a stored state.
    ChainNotRebuilt,
    /// A silent node is declared failed only when its copies are to be replaced.
    FailsWhenReplaced,
    /// A voter that is not reached counts as one that grants its vote.
    SilenceGrantsVote,
    /// A voter that is not reached counts as one that has stored the entries.
    SilenceTakesEntries,
    /// Metadata snapshots use the newest format although older nodes cannot read it.
    SnapshotAheadOfLevel,
    /// The data directory keeps its old format number when it first stores a newer form.
    DirectoryFormatNotRaised,
}

#[cfg(zoo)]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static SEAT: std::cell::Cell<u128> = const { std::cell::Cell::new(0) };
}

/// Plants a bug on this thread, or none.
#[cfg(zoo)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether this bug is planted here; without `--cfg zoo`, never.
#[cfg(zoo)]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Whether this bug is planted here; without `--cfg zoo`, never.
#[cfg(not(zoo))]
#[must_use]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}

/// How many answers there were for each entry, whoever gave them, where that is planted.
#[cfg(zoo)]
#[derive(Debug, Default)]
pub struct Tally(std::collections::BTreeMap<crate::ids::EntryIndex, usize>);

/// Nothing: answers are not counted.
#[cfg(not(zoo))]
#[derive(Debug, Default)]
pub struct Tally(());

#[cfg(zoo)]
impl Tally {
    /// Somebody has answered that he holds all up to this entry.
    pub fn count(&mut self, held: crate::ids::EntryIndex) {
        *self.0.entry(held).or_insert(0) += 1;
    }

    /// The last entry for which there were so many answers; none where that is not planted.
    #[must_use]
    pub fn reached(&self, answers: usize) -> crate::ids::EntryIndex {
        let enough = |(_, count): &(_, &usize)| **count >= answers;
        let last = self.0.iter().rev().find(enough).map(|(index, _)| *index);
        last.filter(|_| planted(Bug::AnswersCounted)).unwrap_or_default()
    }

    /// What was answered before this entry says nothing any more.
    pub fn forget(&mut self, before: crate::ids::EntryIndex) {
        self.0 = self.0.split_off(&before);
    }
}

#[cfg(not(zoo))]
impl Tally {
    /// Somebody has answered.
    #[inline]
    pub const fn count(&mut self, _: crate::ids::EntryIndex) {}

    /// None.
    #[must_use]
    #[inline]
    pub const fn reached(&self, _: usize) -> crate::ids::EntryIndex {
        crate::ids::EntryIndex(0)
    }

    /// Nothing is remembered.
    #[inline]
    pub const fn forget(&mut self, _: crate::ids::EntryIndex) {}
}

/// Puts these into the order of a hash map whose seed is an address, and so differs from process to
/// process, where this bug is planted.
#[cfg(zoo)]
pub fn jumble(bug: Bug, some: &mut [crate::ids::DiskId]) {
    use std::hash::{Hash, Hasher};
    let seed = PLANTED.with(|cell| std::ptr::from_ref(cell).addr());
    if planted(bug) {
        some.sort_by_key(|disk| {
            let mut hash = crate::digest::Digest::default();
            (seed, disk).hash(&mut hash);
            hash.finish()
        });
    }
}

/// Leaves these in their order.
#[cfg(not(zoo))]
#[inline]
pub const fn jumble(_: Bug, _: &mut [crate::ids::DiskId]) {}

/// A node's machine works on this thread from now on: what an order without rule would depend on.
#[cfg(zoo)]
pub fn sit(seat: u128) {
    SEAT.set(seat);
}

/// A node's machine works on this thread from now on.
#[cfg(not(zoo))]
#[inline]
pub const fn sit(_: u128) {}

/// What the node has for itself where this bug is planted, instead of a rule; otherwise 0.
#[cfg(zoo)]
#[must_use]
pub fn seat(bug: Bug) -> u128 {
    if planted(bug) { SEAT.get() } else { 0 }
}

/// What the node has for itself where this bug is planted, instead of a rule; otherwise 0.
#[cfg(not(zoo))]
#[must_use]
#[inline]
pub const fn seat(_: Bug) -> u128 {
    0
}
