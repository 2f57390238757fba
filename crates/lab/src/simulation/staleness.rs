//! Explains a stale read. The checker finds the missed write, and the log of messages shows why the replicas that
//! answered did not have it.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::history::Operation;
use chinwag_node::BucketKind;
use chinwag_node::storage::Actor;

use super::network::LinkState;
use super::{ProcessState, Simulation};
use crate::history::RecordedRequest;
use crate::messages::MessageState;
use crate::text::{NANOS_PER_MILLI, counted, join};

impl Simulation {
    /// Marks `read` in the output, the diagram and the history if it is stale. `kind` is the kind of its bucket.
    pub(super) fn report_staleness(&mut self, read: &RecordedRequest, kind: BucketKind) {
        let Some(explanation) = self.explain_staleness(read, kind) else { return };
        self.output.print(&explanation);
        self.traffic.lock().log.mark_stale(&read.client, &explanation);
        self.history.mark_stale(read.operation.id);
    }

    /// Returns one line on the missed write and one on the cause, or `None` if `read` is not stale.
    fn explain_staleness(&self, read: &RecordedRequest, kind: BucketKind) -> Option<String> {
        let missed = self.history.missed_by(&read.operation);
        let (write, later) = missed.split_first()?;
        let age_ms = read.operation.sent / NANOS_PER_MILLI - write.operation.done? / NANOS_PER_MILLI;
        let age = if age_ms == 0 { "just before".to_owned() } else { format!("{age_ms} ms before") };
        let more = if later.is_empty() {
            String::new()
        } else {
            format!(", and {}", counted(later.len(), "later write"))
        };
        let last = later.last().unwrap_or(write);
        let values = read.operation.returned.iter().filter_map(|version| version.value.as_ref());
        let is_same =
            last.model.is_some_and(|model| !model.is_mergeable()) && values.eq(&last.operation.value);
        let same = if is_same { "; a fresh read could have had the same result" } else { "" };
        let cause = self.cause(write, &read.operation, kind);
        Some(format!(
            "stale: missed {} (acknowledged {age} the get){more}{same}\ncause: {cause}",
            write.command()
        ))
    }

    /// Describes why `read` has missed `write`.
    fn cause(&self, write: &RecordedRequest, read: &Operation, kind: BucketKind) -> String {
        let replicas = Vec::from_iter(BTreeSet::from_iter(&read.replicas));
        let is_known =
            write.operation.dot.zip(read.seen.as_ref()).is_some_and(|(dot, seen)| seen.covers(dot));
        if is_known && kind != BucketKind::Siblings {
            return "the write was discarded, because an earlier write has a later timestamp".to_owned();
        }
        let Some((last, others)) = replicas.split_last() else { return "unknown".to_owned() };
        let and = if others.is_empty() { "" } else { " and " };
        let erased = write
            .operation
            .replicas
            .iter()
            .filter(|it| self.has_lost_disk(it, write) && !replicas.contains(it));
        let erased = erased.map(|replica| format!("{replica} had stored the write, but has lost its disk"));
        let causes = replicas.iter().map(|replica| self.cause_at(replica, write, read)).chain(erased);
        format!("{}{and}{last} answered; {}", join(others, ", "), join(causes, "; "))
    }

    /// Describes why `replica` did not have `write` when it answered `read`.
    fn cause_at(&self, replica: &String, write: &RecordedRequest, read: &Operation) -> String {
        let log = &self.traffic.lock().log;
        let message = log.find_write(write.operation.id, replica);
        let arrived_ms = message.and_then(|message| message.arrived_ms);
        if self.has_lost_disk(replica, write) {
            return format!("{replica} has lost its disk since the write");
        }
        if write.operation.replicas.contains(replica)
            || arrived_ms.is_some_and(|arrived_ms| arrived_ms * NANOS_PER_MILLI <= read.sent)
        {
            return format!("{replica} had received the write, but no longer has it");
        }
        let state = message.map(|message| message.state);
        match (message, write.unreachable.get(replica)) {
            (_, Some(reason)) if !matches!(state, Some(MessageState::Dropped | MessageState::Held)) => {
                format!("{reason} during the write")
            }
            (None, _) => format!("the write was not sent to {replica}"),
            (Some(message), _) => {
                let fate = match message.state {
                    MessageState::InFlight | MessageState::Delivered => "had not arrived yet",
                    MessageState::Held => "is held",
                    MessageState::Blocked => "is blocked",
                    MessageState::Lost => "was lost",
                    MessageState::Dropped => "was dropped",
                };
                format!("the write from {} to {replica} {fate}", message.from)
            }
        }
    }

    /// Returns true if the disk of `node` was erased after `write` began.
    fn has_lost_disk(&self, node: &str, write: &RecordedRequest) -> bool {
        self.erasures_ns.get(node).is_some_and(|&at_ns| write.operation.sent < at_ns)
    }

    /// Returns the nodes that the coordinator of `write` cannot reach now, each with the reason.
    pub(super) fn unreachable_nodes(&self, write: &Operation) -> BTreeMap<String, String> {
        let names = &self.traffic.lock().names;
        let coordinator = write.dot.and_then(|dot| names.owner(Actor(dot.actor))).unwrap_or(&write.node);
        let reason = |node: &String| {
            let links = self.network.both_directions(coordinator, node);
            let fault = if links.iter().any(|link| link.is_cut) { "was cut" } else { "lost all packets" };
            match self.state(node) {
                ProcessState::Killed => Some(format!("{node} was down")),
                ProcessState::Paused => Some(format!("{node} was paused")),
                ProcessState::Running if links.iter().any(LinkState::drops_everything) => {
                    Some(format!("the link between {coordinator} and {node} {fault}"))
                }
                ProcessState::Running | ProcessState::Gone => None,
            }
        };
        self.nodes.keys().filter_map(|node| Some((node.clone(), reason(node)?))).collect()
    }
}
