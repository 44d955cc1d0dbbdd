//! The group coordinator as a task: its start, and the dispatch of its events.

use std::collections::BTreeMap;
use std::time::Duration;

use super::classic::ClassicGroups;
use super::consumer::ConsumerGroups;
use super::group::Group;
use super::offsets::Offsets;
use super::protocol::{GroupAction, GroupReply, GroupRequest};
use super::rows::{GroupRow, Row};
use super::state::Groups;
use crate::broker::event::Freshness;
use crate::error::Refused;
use crate::ids::{ChangeIndex, SubscriptionId};
use crate::state_machine::InvariantViolation;
use crate::tasks::runtime::{CallId, Holder, TableLayout, Task, TaskContext, TaskEvent};
use crate::time::Time;
use crate::wire;

/// The longest wait for the view that the previous coordinator had. After an unsafe recovery of the
/// metadata, that version may be far ahead.
const VIEW_WAIT: Duration = Duration::from_secs(10);

/// The coordinator of the groups that map to one partition of `_sys.groups`.
#[derive(Debug, Default)]
pub struct Coordinator {
    /// The loaded table, until the coordinator serves.
    loaded: Option<LoadedGroups>,
    serving: Option<Groups>,
}

/// Groups that wait for the node's view to catch up with their rows. An older view would lack their
/// newest partitions, or a whole group.
#[derive(Debug)]
struct LoadedGroups {
    by_id: BTreeMap<SubscriptionId, Group>,
    classic: ClassicGroups,
    consumer: ConsumerGroups,
    view: ChangeIndex,
    deadline: Time,
}

impl Task for Coordinator {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        if matches!(event, TaskEvent::Loaded) {
            self.loaded = Some(LoadedGroups::read(ctx));
        }
        let is_ready = |loaded: &mut LoadedGroups| {
            loaded.view <= ctx.view.version || loaded.deadline <= ctx.now.since_start
        };
        if let Some(loaded) = self.loaded.take_if(is_ready) {
            self.serving = Some(Groups::start(loaded.by_id, loaded.classic, loaded.consumer, ctx));
        }
        let Some(groups) = &mut self.serving else {
            if let TaskEvent::Called { call, .. } = event {
                ctx.refuse(call, Refused::NotReady);
            }
            return;
        };
        match event {
            TaskEvent::Loaded | TaskEvent::Consumed { .. } | TaskEvent::Abandoned { .. } => {}
            TaskEvent::ViewChanged => groups.on_view(ctx.view),
            TaskEvent::Called { call, request } => on_call(groups, call, request, ctx),
            TaskEvent::Responded { id, response } => {
                groups.offsets.on_response(id, &response, ctx);
                groups.transfers.on_response(id, &response, &mut groups.by_id, ctx);
            }
            TaskEvent::Woke => groups.on_timer(ctx),
        }
    }

    fn layout(&self) -> TableLayout {
        TableLayout { paged: Offsets::PAGED, has_own_limits: true, holder_of: Some(holder_of) }
    }

    fn wakeup(&self) -> Option<Time> {
        let deadline = self.loaded.as_ref().map(|loaded| loaded.deadline);
        deadline.or_else(|| self.serving.as_ref()?.wakeup())
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.serving.as_ref().map_or(Ok(()), Groups::check)
    }
}

impl LoadedGroups {
    fn read(ctx: &TaskContext<'_>) -> Self {
        let classic = ClassicGroups::load(ctx);
        let consumer = ConsumerGroups::load(ctx);
        let mut by_id = BTreeMap::new();
        let mut view = classic.view_needed().max(consumer.view_needed());
        for row in ctx.scan(&[]).filter_map(|(key, value)| Row::decode(key, value)) {
            match row {
                Row::Group(id, row) => {
                    view = view.max(row.view);
                    by_id.insert(id.clone(), Group::new(id, row.created, row.generation));
                }
                Row::Member(id, member, row) => {
                    if let Some(group) = by_id.get_mut(&id) {
                        group.load_member(member, row);
                    }
                }
            }
        }
        Self { by_id, classic, consumer, view, deadline: ctx.now.since_start + VIEW_WAIT }
    }
}

/// Returns the namespace of the group to which a row belongs.
fn holder_of(key: &[u8]) -> Option<Holder> {
    if let Some(group) = Offsets::group_of(key) {
        return Some(Holder::namespace(group.as_str().as_bytes()));
    }
    let of_kafka = ClassicGroups::group_of(key).or_else(|| ConsumerGroups::group_of(key));
    of_kafka.or_else(|| Row::group_of(key)).map(Holder::namespace)
}

fn on_call(groups: &mut Groups, call: CallId, request: &[u8], ctx: &mut TaskContext<'_>) {
    // Only nodes build these requests, so a malformed one comes from a newer version.
    let request = wire::decode_any::<GroupRequest>(request).map_err(|_| Refused::NotReady);
    let result = request.and_then(|request| Ok((groups.execute(call, &request, ctx)?, request)));
    let (reply, request) = match result {
        Ok((Some(reply), request)) => (reply, request),
        Ok((None, _)) => return,
        Err(error) => return ctx.refuse(call, error),
    };
    // A replaced coordinator must not approve a commit or declare a member gone (rule N5).
    let is_report = matches!(request.action, GroupAction::Heartbeat(_) | GroupAction::Describe)
        && !matches!(reply, GroupReply::Refused(_));
    let freshness = if is_report { Freshness::Recent } else { Freshness::Current };
    if request.action == GroupAction::Describe && groups.is_classic(&request.group) {
        return ctx.reply_from(&ClassicGroups::key(&request.group), call, &reply, freshness);
    }
    ctx.reply_from(GroupRow::key(&request.group), call, &reply, freshness);
}
