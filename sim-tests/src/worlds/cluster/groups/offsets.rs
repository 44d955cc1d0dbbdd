//! Commits, resets and reads of one group's offsets, with current and stale fences.

use std::ops::RangeInclusive;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, CursorTarget,
};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, MemberId, Offset};
use sprawl_core::tasks::groups::{GroupAction, GroupReply};

use super::client::Client;
use super::{Consumer, SEEKING};
use crate::invariants::groups::{Exchange, KEYED_TOPIC, Position};
use crate::invariants::wording;
use crate::time::elapsed;

/// A member id that no client joins under.
const STRANGER: MemberId = MemberId(0);
/// Mean pause between two rounds of the offset client.
const PAUSE_MS: u64 = 400;
/// Most messages by which a commit or reset to an offset rewinds.
const REWIND_MAX: u64 = 10;

impl Client {
    /// Reads, commits and resets offsets, as an operator would.
    pub(super) async fn move_offsets(mut self) {
        while self.pause(PAUSE_MS).await {
            let partitions = self.shared.partitions(KEYED_TOPIC);
            if self.created(SEEKING).is_none() {
                continue;
            }
            let partition = &partitions[self.rng.range(0, partitions.len() as u64 - 1) as usize];
            let (Ok(cursor), read) = self.cursor(SEEKING, partition, CursorAction::Read).await
            else {
                continue;
            };
            let id = partition.id;
            let findings = self.shared.findings.clone();
            self.shared.checks.lock().moves.check((id, cursor.committed), &read, &findings);
            let lowest = cursor.committed.0.saturating_sub(REWIND_MAX);
            let offset = Offset(self.rng.range(lowest.min(cursor.end.0), cursor.end.0));
            let stale = Generation(cursor.generation.0.saturating_sub(1));
            let reset = |target| CursorAction::Reset(target);
            let (action, target) = match self.rng.range(0, 11) {
                0 => (reset(CursorTarget::Earliest), Offset(0)..=Offset(0)),
                1 => (reset(CursorTarget::Latest), cursor.end..=Offset(u64::MAX)),
                2 | 3 => (reset(CursorTarget::Offset(offset)), offset..=offset),
                draw => {
                    let (generation, member) = match draw {
                        4 | 5 => (Some(stale), None),
                        6 => (None, Some(STRANGER)),
                        7 => (Some(cursor.generation), cursor.owner),
                        8 => (None, None),
                        _ => continue,
                    };
                    self.commit((id, offset), generation, member).await;
                    continue;
                }
            };
            let moved = self.move_cursor(partition, action, target).await;
            self.shared.count("resets", usize::from(moved.is_some()));
        }
    }

    /// Commits an offset, and checks the fences of both the coordinator and the partition. A client
    /// can stall between the two, so the partition gets the commit even if the coordinator refuses.
    pub(super) async fn commit(
        &mut self,
        position: Position,
        generation: Option<Generation>,
        member: Option<MemberId>,
    ) {
        let (id, offset) = position;
        let (reply, asked) = self.call(SEEKING, GroupAction::Validate { generation, member }).await;
        let partition = self.shared.observer.newest_view().partitions[&id].clone();
        let action = CursorAction::Commit { offset, generation, member };
        let committed = self.move_cursor(&partition, action, offset..=offset).await;
        self.shared.count("commits", usize::from(committed.is_some()));
        let validated = (reply == Some(GroupReply::Done)).then_some(asked);
        for (of, exchange) in [(None, validated), (Some(id), committed)] {
            let Some(Exchange { sent, .. }) = exchange else { continue };
            let mut history = self.shared.checks.lock();
            let findings = &self.shared.findings;
            let fences = history.fences.entry(SEEKING.name).or_default();
            if let Some(generation) = generation {
                fences.on_commit_accepted(of, generation, sent, findings);
            }
            if member == Some(STRANGER) {
                let partition = of.map(|id| format!("partition {id}"));
                let acceptor = wording::optional(partition, "the coordinator");
                let detail =
                    format!("{acceptor} accepted the commit of a member that never joined");
                findings.violated("StaleCommitIsRefused", detail);
            }
        }
    }

    /// Sends a commit or a reset that moves the cursor into `target`. Returns `None` unless it is
    /// acknowledged.
    async fn move_cursor(
        &mut self,
        partition: &Partition,
        action: CursorAction,
        target: RangeInclusive<Offset>,
    ) -> Option<Exchange> {
        let is_reset = matches!(action, CursorAction::Reset(_));
        let number =
            self.shared.checks.lock().moves.on_sent(partition.id, target, is_reset, elapsed());
        let (result, exchange) = self.cursor(SEEKING, partition, action).await;
        let moves = &mut self.shared.checks.lock().moves;
        match &result {
            Ok(_) => moves.on_acknowledged(number, &exchange),
            Err(Some(refused)) => {
                let is_stale =
                    matches!(refused, Refused::Group(GroupError::StaleGeneration { .. }));
                self.shared.count("stale commits refused", usize::from(is_stale));
                moves.on_rejected(number);
            }
            Err(None) => {}
        }
        result.ok().map(|_| exchange)
    }

    /// Sends a cursor command, and records the generation in its response.
    pub(super) async fn cursor(
        &mut self,
        group: Consumer,
        partition: &Partition,
        action: CursorAction,
    ) -> (Result<CursorPosition, Option<Refused>>, Exchange) {
        let subscription = group.id();
        let created = self.created(group).unwrap_or_default();
        let command = CursorCommand { subscription, created, action: action.clone() };
        let (result, exchange) = self.command(partition, Command::Cursor(command)).await;
        self.log(&format!("{} of {} {action:?}: {result:?}", group.name, partition.id));
        let result = result.map(|response| match response {
            CommandResponse::Cursor(cursor) => cursor,
            other => panic!("a cursor command got an unexpected response: {other:?}"),
        });
        if let Ok(cursor) = &result {
            let mut history = self.shared.checks.lock();
            let fences = history.fences.entry(group.name).or_default();
            fences.on_generation(Some(partition.id), cursor.generation, exchange.answered);
        }
        (result, exchange)
    }
}
