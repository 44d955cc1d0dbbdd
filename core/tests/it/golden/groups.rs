//! Golden encodings of the forms of consumer groups, key range moves and local compaction.

use std::time::Duration;

use serde::Serialize;
use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, CursorTarget, Handoff,
    RangeCommand, RangeResponse,
};
use sprawl_core::broker::log::{
    Assignment, Cession, CompactionRecord, ControlRecord, CursorChange, CursorChangeKind,
    Inheritance, RangeRecord,
};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::layout::{PendingMove, Transfer};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::{RangeMove, Resize};
use sprawl_core::error::GroupError;
use sprawl_core::ids::{ChangeIndex, Generation, MemberId, Offset, PartitionId};
use sprawl_core::tasks::groups::{GroupAction, GroupDescription, GroupReply, MemberDescription};
use sprawl_core::time::WallTime;
use sprawl_core::wire;

use super::{Encodings, name};

const CREATED: ChangeIndex = ChangeIndex(7);
const GENERATION: Generation = Generation(8);
const MEMBER: MemberId = MemberId(9);
const CESSION: Cession = Cession { donor: 1, offset: Offset(2), stamp: 3 };
const TIMEOUT: Duration = Duration::from_secs(10);

fn add_each<T: Serialize>(forms: &mut Encodings, label: &str, all: impl IntoIterator<Item = T>) {
    all.into_iter().for_each(|value| forms.add(label, &wire::encode(&value)));
}

fn transfer() -> Transfer {
    let range = RangeMove { from: 1, to: 2, first: 3, last: u64::MAX };
    let pending = PendingMove { recorded: CREATED, range };
    Transfer { topic: name("t"), pending, donor: PartitionId(4), receiver: PartitionId(5) }
}

fn inheritance() -> Inheritance {
    Inheritance { ids: Vec::new(), producers: Vec::new() }
}

#[test]
fn changes_and_control_records_have_their_bytes() {
    let mut forms = Encodings::default();
    let topics = || vec![name("t")];
    let at = WallTime(6);
    let config =
        || GroupConfig { session_timeout: TIMEOUT, metadata: [(name("k"), name("v"))].into() };
    let id = name("g");
    let delivery = super::recorded_delivery();
    let create = Change::Subscribe {
        id,
        topics: topics(),
        from: StartFrom::Earliest,
        delivery: Box::new(delivery),
        at,
        group: Some(config()),
        creatable: None,
    };
    forms.change("create-group", create);
    let id = name("g");
    let created = CREATED;
    let config = config();
    let configure = Change::ConfigureGroup {
        id,
        created,
        topics: topics(),
        delivery: Box::default(),
        config,
        at,
        creatable: None,
    };
    forms.change("configure-group", configure);
    for resize in [
        Resize::Grow { partitions: 4 },
        Resize::Split { partition: 1 },
        Resize::Merge { partition: 1, into: Some(2) },
    ] {
        let basis = (PartitionId(1), 2, 3);
        forms.change("resize", Change::Resize { name: name("t"), resize, basis, requester: None });
    }
    forms.change("switch-range", Change::SwitchRange(transfer()));

    let assignment = Assignment { generation: GENERATION, owner: Some(MEMBER), target: None };
    let kinds = [CursorChangeKind::Restart(Offset(1)), CursorChangeKind::Assign(assignment)];
    let changes = kinds.map(|kind| CursorChange { subscription: name("g"), created, kind });
    add_each(&mut forms, "cursor", changes.map(|one| ControlRecord::CursorChanged(one.into())));
    let steps = [
        RangeRecord::Ceded(transfer()),
        RangeRecord::Inherited(inheritance()),
        RangeRecord::Acquired(CESSION),
    ];
    add_each(&mut forms, "range", steps.map(|step| ControlRecord::Range(step.into())));
    add_each(&mut forms, "compaction", [ControlRecord::Compaction(CompactionRecord::Begin.into())]);
    insta::assert_snapshot!(forms.0);
}

#[test]
fn cursor_and_range_commands_have_their_bytes() {
    let mut forms = Encodings::default();
    let generation = GENERATION;
    let owner = Some(MEMBER);
    let commit =
        CursorAction::Commit { offset: Offset(1), generation: Some(generation), member: owner };
    let targets = [CursorTarget::Earliest, CursorTarget::Latest, CursorTarget::Offset(Offset(1))];
    let assignments = [Handoff::Drain, Handoff::Release, Handoff::Expire]
        .map(|handoff| CursorAction::Assign { generation, owner, handoff });
    let actions = [CursorAction::Read, CursorAction::Report, commit]
        .into_iter()
        .chain(targets.map(CursorAction::Reset));
    let command = |action| CursorCommand { subscription: name("g"), created: CREATED, action };
    add_each(&mut forms, "cursor", actions.chain(assignments).map(command).map(Command::Cursor));
    let position = CursorPosition {
        committed: Offset(2),
        start: Offset(1),
        end: Offset(5),
        lag: 3,
        oldest: Some(WallTime(6)),
        now: WallTime(7),
        in_flight: 4,
        generation,
        owner,
    };
    add_each(&mut forms, "position", [CommandResponse::Cursor(position)]);
    let steps = [
        RangeCommand::Prepare(transfer()),
        RangeCommand::Inherit(transfer(), inheritance()),
        RangeCommand::Acquire(transfer(), CESSION),
        RangeCommand::Passed(CESSION, vec![(name("g"), CREATED)]),
    ];
    add_each(&mut forms, "range", steps.map(Command::Range));
    let results = [RangeResponse::Done, RangeResponse::Passed(vec![name("g")])];
    add_each(&mut forms, "range-result", results.map(CommandResponse::Range));
    insta::assert_snapshot!(forms.0);
}

#[test]
fn coordinator_requests_and_replies_have_their_bytes() {
    let mut forms = Encodings::default();
    let instance = Some(name("i"));
    let session_timeout = Some(TIMEOUT);
    let actions = [
        GroupAction::Join { member: MEMBER, instance, session_timeout },
        GroupAction::Heartbeat(MEMBER),
        GroupAction::Leave(MEMBER),
        GroupAction::Validate { generation: Some(GENERATION), member: Some(MEMBER) },
        GroupAction::Describe,
    ];
    add_each(&mut forms, "action", actions);
    let member = MemberDescription {
        id: MEMBER,
        instance: Some(name("i")),
        session_timeout: TIMEOUT,
        idle: Duration::from_secs(1),
        partitions: vec![(name("t"), 2)],
    };
    let members = vec![member.clone()];
    let group = GroupDescription { generation: GENERATION, members, is_rebalancing: true };
    let replies =
        [GroupReply::Member(GENERATION, member), GroupReply::Done, GroupReply::Group(group)];
    add_each(&mut forms, "reply", replies);
    let errors = [
        GroupError::NoGroup(name("g")),
        GroupError::NoMember(name("g")),
        GroupError::NotAGroup(name("g")),
        GroupError::IsAGroup(name("g")),
        GroupError::StaleGeneration { given: Generation(1), current: GENERATION },
        GroupError::NotOwner(1),
        GroupError::TooManyMembers(2),
        GroupError::OffsetBeyondEnd { offset: Offset(3), end: Offset(2) },
        GroupError::TopicsDiffer(name("g")),
        GroupError::Exists(name("g")),
    ];
    add_each(&mut forms, "refused", errors.map(GroupReply::Refused));
    insta::assert_snapshot!(forms.0);
}
