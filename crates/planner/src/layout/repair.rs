//! Moves that a rule demands: off a drained broker, off a full disk, into another rack, or to a replication factor.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fill, Layout, Location, Role};
use crate::Obstacle;

/// The replicas that one item must have.
pub(crate) struct Requirement<'a> {
    pub(crate) factor: usize,
    /// Whether the replica in a bin has to go.
    pub(crate) must_leave: &'a dyn Fn(usize) -> bool,
    /// Whether a bin is the first to lose its replica, and the last to get one.
    pub(crate) is_undesirable: &'a dyn Fn(usize) -> bool,
}

/// What speaks against a bin for a new replica. Compared in the order of the fields; the default has no drawback.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    replicas_in_rack: usize,
    is_undesirable: bool,
    exceeds_normal_fill: bool,
    /// By how many replicas the bin would exceed its fair share of the group.
    group_excess: usize,
}

impl Layout {
    /// Changes an item as little as the requirement allows. After an error, the item is unchanged.
    pub(crate) fn require(&mut self, item: usize, rule: &Requirement<'_>) -> Result<(), Obstacle> {
        let slots = self.items[item].slots.clone();
        for slot in slots.clone() {
            if self.slots[slot].location.is_some_and(|it| (rule.must_leave)(it.bin())) {
                self.relocate(slot, None);
            }
        }

        self.remove_surplus(item, rule);

        // Fill vacant slots until the item has enough replicas.
        for slot in slots.clone() {
            if self.slots[slot].location.is_some() || self.locations(item).count() == rule.factor {
                continue;
            }

            let Some(to) = self.choose(item, Fill::Maximum, |_| true, rule.is_undesirable) else {
                let has_candidate = self.by_load.iter().any(|&(_, _, bin)| !self.holds(bin, item));
                self.restore_origins(item);
                return Err(if has_candidate {
                    Obstacle::NoSpace
                } else {
                    Obstacle::TooFewBrokers
                });
            };
            self.relocate(slot, Some(to));
        }

        assert_eq!(self.locations(item).count(), rule.factor, "wrong replication factor");
        Ok(())
    }

    /// Removes replicas until the item has no more than the required number.
    fn remove_surplus(&mut self, item: usize, rule: &Requirement<'_>) {
        let slots = self.items[item].slots.clone();
        while self.locations(item).count() > rule.factor {
            // Remove an undesirable replica first, then a follower, one in a crowded rack, and one in the bin
            // with the most replicas.
            let priority = |slot: &usize| {
                let index = self.slots[*slot].location?.bin();
                let bin = &self.bins[index];
                let in_rack = self.replicas_in_rack(item, bin.rack);
                let is_follower = *slot != slots.start;
                Some(((rule.is_undesirable)(index), is_follower, in_rack, bin.replicas))
            };
            let surplus = slots.clone().max_by_key(priority).expect("the item has replicas");
            self.relocate(surplus, None);
        }
    }

    fn restore_origins(&mut self, item: usize) {
        let slots = self.items[item].slots.clone();
        for slot in slots.clone() {
            self.relocate(slot, None);
        }
        for slot in slots {
            self.relocate(slot, self.slots[slot].origin);
        }
    }

    /// Moves replicas off each disk that is above the threshold, until it is below the normal limit. `lagging` has,
    /// by bin, the items that are not movable, but whose replica in that bin may move.
    pub(crate) fn free_disks(&mut self, lagging: &BTreeMap<usize, Vec<usize>>) {
        for bin in 0..self.bins.len() {
            for disk in 0..self.bins[bin].disks.len() {
                if self.bins[bin].role != Role::Reserve
                    && self.bins[bin].disks[disk].is_above_threshold()
                {
                    self.free_disk(bin, disk, lagging.get(&bin).map_or(&[], Vec::as_slice));
                }
            }
        }
    }

    /// Moves replicas off a disk until it has no excess. Those of the `lagging` items may move too.
    fn free_disk(&mut self, bin: usize, disk: usize, lagging: &[usize]) {
        let replicas = self.bins[bin].movable.iter().filter(|it| it.disk as usize == disk);
        let mut by_size = BTreeSet::from_iter(replicas.map(|it| (it.bytes, it.slot)));
        let here = Some(Location::new(bin, Some(disk)));
        for item in lagging.iter().map(|item| &self.items[*item]) {
            let slot = item.slots.clone().find(|slot| self.slots[*slot].location == here);
            by_size.extend(slot.map(|slot| (item.bytes, slot)));
        }

        // Replicas below this size would not make a difference even together.
        let bytes_min =
            self.bins[bin].disks[disk].excess_bytes() / (100 * by_size.len().max(1) as u64);
        by_size.retain(|(bytes, _)| bytes_min < *bytes);

        while let excess @ 1.. = self.bins[bin].disks[disk].excess_bytes() {
            // Take the smallest replica that is enough, or else the largest.
            let next = by_size.range((excess, 0)..).next().or_else(|| by_size.last());
            let Some(&(bytes, slot)) = next else { return };
            by_size.remove(&(bytes, slot));

            if let Some(to) = self.find_other_disk(self.slots[slot].item, bytes, bin) {
                self.relocate(slot, Some(to));
            }
        }
    }

    /// The place for a replica that leaves a full disk of `bin`: a disk of the same bin, or else another bin.
    fn find_other_disk(&self, item: usize, bytes: u64, bin: usize) -> Option<Location> {
        if let Some(sibling) = self.find_disk(bytes, bin, Fill::Normal)
            && self.bins[bin].role == Role::Balanced
            && self.can_move_between_disks(bin)
        {
            return Some(sibling);
        }

        let is_allowed =
            |to: usize| self.bins[to].role == Role::Balanced && self.keeps_racks(item, bin, to);
        self.choose(item, Fill::Normal, is_allowed, &|_| false)
    }

    /// Moves replicas that share a rack to racks with fewer replicas of their item. Returns whether any moved.
    pub(super) fn spread_racks(&mut self) -> bool {
        let mut has_moved = false;
        for item in 0..if self.racks.len() < 2 { 0 } else { self.items.len() } {
            while let Some((slot, to)) = self.find_better_rack(item) {
                self.relocate(slot, Some(to));
                has_moved = true;
            }
        }
        has_moved
    }

    fn find_better_rack(&self, item: usize) -> Option<(usize, Location)> {
        let crowding = |slot: usize| {
            let bin = &self.bins[self.slots[slot].location?.bin()];
            let may_move = self.items[item].is_movable && bin.role == Role::Balanced;
            may_move.then(|| (self.replicas_in_rack(item, bin.rack), bin.replicas, slot))
        };
        let (in_rack, _, slot) = self.items[item].slots.clone().filter_map(crowding).max()?;
        let is_better = |rack: usize| self.replicas_in_rack(item, rack) + 1 < in_rack;
        if in_rack == 1 || !self.racks.iter().copied().any(is_better) {
            return None;
        }
        let is_allowed =
            |to: usize| self.bins[to].role == Role::Balanced && is_better(self.bins[to].rack);
        Some((slot, self.choose(item, Fill::Normal, is_allowed, &|_| false)?))
    }

    /// The place for one more replica: the least loaded of the bins with the smallest drawbacks.
    fn choose(
        &self,
        item: usize,
        fill: Fill,
        is_allowed: impl Fn(usize) -> bool,
        is_undesirable: &dyn Fn(usize) -> bool,
    ) -> Option<Location> {
        let group = &self.groups[self.items[item].group];
        let fair_share = group.slots.div_ceil(self.by_load.len().max(1));

        let mut best = None;
        for &(_, _, bin) in &self.by_load {
            if self.holds(bin, item) || !is_allowed(bin) {
                continue;
            }

            let replicas_in_rack = self.replicas_in_rack(item, self.bins[bin].rack);
            let best_case = Drawbacks { replicas_in_rack, ..Drawbacks::default() };
            if best.is_some_and(|(least, _)| least <= best_case) {
                continue;
            }

            let normal = self.find_space(item, bin, Fill::Normal);
            let Some(to) = normal.or_else(|| self.find_space(item, bin, fill)) else { continue };
            let drawbacks = Drawbacks {
                replicas_in_rack,
                is_undesirable: self.bins[bin].role == Role::Reserve || is_undesirable(bin),
                exceeds_normal_fill: normal.is_none(),
                group_excess: (group.count(bin) + 1).saturating_sub(fair_share),
            };

            if drawbacks == Drawbacks::default() {
                return Some(to);
            }
            if best.is_none_or(|(least, _)| drawbacks < least) {
                best = Some((drawbacks, to));
            }
        }

        best.map(|(_, to)| to)
    }
}
