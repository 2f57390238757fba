//! Visibility for registers. A read misses the writes that are ordered after the version which it returned. Real
//! time orders two writes that do not overlap. Only the store can tell the order of overlapping writes. If the
//! store does not, and the history of the key is linearizable, the linearization gives that order.

use super::{WriteIndex, WriteOrder, WriteSet, covers};
use crate::check::register::is_linearizable;
use crate::history::{Operation, OperationKind, RecordedDot};
use crate::metrics::StalenessChecker;

impl WriteOrder<'_> {
    /// Computes the visible sets from real time. The writes are sorted by their send times.
    pub(super) fn compute_real_time_visibility(&mut self) {
        let mut visible = vec![Some(WriteSet::default()); self.operations.len()];
        for (write, &index) in (0..).zip(&self.writes) {
            visible[index] = Some(self.not_after(&[write]));
        }
        let deletes = self.deletes();
        for (index, read) in self.answered_reads() {
            visible[index] = Some(self.not_after(&self.sources(read, &deletes)));
        }
        self.visible = visible;
    }

    /// Orders the writes that overlap a returned version, as far as the store has revealed their order.
    pub(super) fn refine_register_visibility(&mut self) {
        let deletes = self.deletes();
        // Entry i holds the latest completion among the writes up to i that are known to have taken effect.
        let mut all_completed_by_ns = Vec::new();
        let mut latest_ns = 0;
        for &time_ns in &self.completed_by_ns {
            if time_ns < u64::MAX {
                latest_ns = latest_ns.max(time_ns);
            }
            all_completed_by_ns.push(latest_ns);
        }
        let store_orders = self.store_orders();
        for (index, read) in self.answered_reads() {
            let sources = self.identified_sources(read, &deletes);
            self.visible[index] = Some(self.not_after(&sources));

            let applied = sources.iter().filter(|&&source| self.completed_by_ns(source) < u64::MAX);
            let sent_ns = applied.map(|&source| self.write(source).sent).max().unwrap_or(0);
            let mut orders = sources.iter().map(|&source| store_orders[source as usize]);
            let highest_order = orders.clone().max().flatten();
            let has_all_orders = orders.all(|order| order.is_some());
            let value = read.returned.first().and_then(|version| version.value.as_ref());
            let is_visible = |write: WriteIndex| {
                if self.write(write).value.as_ref() == value && !has_all_orders
                    || covers(read, self.write(write)) == Some(true)
                {
                    return Some(true);
                }
                let order = store_orders[write as usize]?;
                if Some(order) == highest_order {
                    return (self.write(write).value.as_ref() == value).then_some(true);
                }
                let is_earlier = order < highest_order?;
                (is_earlier || has_all_orders).then_some(is_earlier)
            };
            let first = all_completed_by_ns.partition_point(|&time_ns| time_ns < sent_ns);
            let overlapping = (0..)
                .skip(first)
                .take_while(|&write| {
                    self.visible_to(index).contains(write) && Some(self.write(write).sent) <= read.done
                })
                .filter(|&write| (sent_ns..u64::MAX).contains(&self.completed_by_ns(write)));
            let results = Vec::from_iter(overlapping.map(|write| (write, is_visible(write))));
            self.refine(index, &results);
        }
        // One stale read rules out linearizability, which saves the search. Widened times can make any history linearizable.
        if !self.uncertain.is_empty()
            && self.clock_bound_ns == 0
            && store_orders.iter().all(Option::is_none)
            && StalenessChecker::new(self).verdicts().iter().all(|read| read.missing == 0)
            && is_linearizable(self)
        {
            self.uncertain.clear();
        }
    }

    /// Returns the [store's order](Operation::store_order) of each write, from the write or from a read of it, and
    /// the dot that breaks a tie.
    fn store_orders(&self) -> Vec<Option<(u64, Option<RecordedDot>)>> {
        let mut orders =
            Vec::from_iter(self.writes().map(|(_, write)| Some((write.store_order?, write.dot))));
        for (_, read) in self.answered_reads() {
            if let Some((write, order)) = self.only_source(read).zip(read.store_order) {
                orders[write as usize].get_or_insert((order, Some(read.returned[0].dot)));
            }
        }
        orders
    }

    /// Returns the write whose version `read` returned, if only one write can have created that version.
    pub(crate) fn only_source(&self, read: &Operation) -> Option<WriteIndex> {
        let [version] = &read.returned[..] else { return None };
        self.writer_of(version)
    }

    fn deletes(&self) -> Vec<WriteIndex> {
        self.writes()
            .filter(|(_, write)| write.kind == OperationKind::Delete)
            .map(|(index, _)| index)
            .collect()
    }

    /// Returns the writes that can explain the value of `read`, or the absence of a value.
    fn sources(&self, read: &Operation, deletes: &[WriteIndex]) -> Vec<WriteIndex> {
        if read.returned.iter().any(|version| version.value.is_some()) {
            read.returned.iter().flat_map(|version| self.possible_writers_of(read, version)).collect()
        } else {
            deletes[..deletes.partition_point(|&delete| Some(self.write(delete).sent) < read.done)].to_vec()
        }
    }

    /// Returns the [`sources`](Self::sources) that also agree with the tombstone and the causal context of `read`.
    fn identified_sources(&self, read: &Operation, deletes: &[WriteIndex]) -> Vec<WriteIndex> {
        if let Some(only) = self.only_source(read) {
            return vec![only];
        }
        let mut sources = self.sources(read, deletes);
        if read.returned.is_empty() {
            sources.retain(|&delete| covers(read, self.write(delete)) != Some(false));
        }
        sources
    }

    /// Returns the writes that began before the last of `sources` had certainly taken effect.
    fn not_after(&self, sources: &[WriteIndex]) -> WriteSet {
        let completed_ns = sources.iter().map(|&source| self.completed_by_ns(source)).max();
        WriteSet::first(
            self.writes.partition_point(|&index| Some(self.operations[index].sent) <= completed_ns),
        )
    }
}
