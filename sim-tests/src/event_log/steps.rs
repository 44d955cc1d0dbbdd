//! Prints the inputs and effects of shards and task hosts in the full log.

use std::fmt::Debug;

use sprawl_core::broker::event::{ShardEffect, ShardInput, TaskMessage};
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ShardId;
use sprawl_core::tasks::{TaskEffect, TaskInput};

use super::{EventLog, LineKind, PendingRequests, Subject, Verbosity};

impl EventLog {
    pub(crate) fn print_shard_input(&mut self, machine: usize, shard: ShardId, input: &ShardInput) {
        let Some(requests) = self.requests(machine) else { return };
        let subject = requests.on_shard_input(shard, input);
        let source = shard_name(machine, shard);
        if let ShardInput::NewView(view) = input {
            return self.print_view(&source, "<-", view);
        }
        self.print_step(&source, "<-", &subject, input);
    }

    pub(crate) fn print_shard_effects(
        &mut self,
        machine: usize,
        shard: ShardId,
        effects: &[ShardEffect],
    ) {
        for effect in effects {
            let Some(requests) = self.requests(machine) else { return };
            let subject = requests.on_shard_effect(shard, effect);
            if let ShardEffect::Task(TaskMessage::View(view)) = effect {
                self.print_view(&shard_name(machine, shard), "->", view);
            } else if !matches!(effect, ShardEffect::Reply { response: Response::Described(_), .. })
            {
                // The checkers ask for that description all the time, and it names every partition.
                self.print_step(&shard_name(machine, shard), "->", &subject, effect);
            }
        }
    }

    pub(crate) fn print_task_input(&mut self, machine: usize, input: &TaskInput) {
        let Some(requests) = self.requests(machine) else { return };
        let subject = requests.on_task_input(input);
        let source = format!("tasks {machine}");
        if let TaskInput::Received { message: TaskMessage::View(view), .. } = input {
            return self.print_view(&source, "<-", view);
        }
        self.print_step(&source, "<-", &subject, input);
    }

    pub(crate) fn print_task_effects(&mut self, machine: usize, effects: &[TaskEffect]) {
        for effect in effects {
            let Some(requests) = self.requests(machine) else { return };
            let subject = requests.on_task_effect(effect);
            self.print_step(&format!("tasks {machine}"), "->", &subject, effect);
        }
    }

    /// Returns a machine's pending requests, if the log prints steps now or later.
    fn requests(&mut self, machine: usize) -> Option<&mut PendingRequests> {
        let has_steps = matches!(self.verbosity, Verbosity::Full | Verbosity::Between(..));
        has_steps.then(|| self.requests.entry(machine).or_default())
    }

    /// Prints only the version of a view. Its content names every topic, so it would pass every
    /// filter, and its changes have their own lines.
    fn print_view(&self, source: &str, arrow: &str, view: &View) {
        if self.prints_all() {
            self.print(LineKind::Step, source, &format!("{arrow} view {}", view.version));
        }
    }

    fn print_step(&self, source: &str, arrow: &str, subject: &Subject, event: &impl Debug) {
        if !self.prints_all() {
            return;
        }
        let partitions = subject.partitions.iter().map(|id| format!("partition {id}"));
        let notes: Vec<_> = partitions.chain(subject.messages.iter().cloned()).collect();
        let notes =
            if notes.is_empty() { String::new() } else { format!("  # {}", notes.join(", ")) };
        self.print(LineKind::Step, source, &format!("{arrow} {}{notes}", subject.describe(event)));
    }
}

fn shard_name(machine: usize, shard: ShardId) -> String {
    match shard.0 {
        0 => format!("shard {machine}"),
        number => format!("shard {machine}.{number}"),
    }
}
