//! Evens out replica counts, by moving replicas from the fullest bin to the emptiest that can take one.
//!
//! That order needs the fewest moves. Which replica moves is still free, and is used to spread topics and bytes.

use std::collections::BTreeSet;

use super::{Fill, Layout, Location, scattered};

/// The number of candidates compared for each move is this budget divided by the number of replicas, within
/// `SAMPLE_SIZES`. Small clusters are searched completely, and large ones in linear time.
const SAMPLE_BUDGET: usize = 2_000_000;
const SAMPLE_SIZES: (usize, usize) = (8, 256);

enum Search {
    Found(usize, Location),
    NothingForBin,
    NothingForRack,
}

impl Layout {
    /// Returns whether any replica moved.
    pub(super) fn balance_counts(&mut self) -> bool {
        let mut is_exhausted = vec![false; self.bins.len()];
        let mut failed_bins = vec![BTreeSet::new(); self.bins.len()];
        let mut failed_racks = failed_bins.clone();
        let mut moves = 0;
        loop {
            let Some(from) = self.balanced_bins().rfind(|bin| !is_exhausted[*bin]) else {
                return 0 < moves;
            };
            let is_emptier = |to: &usize| self.bins[*to].replicas + 1 < self.bins[from].replicas;
            let found = self.balanced_bins().take_while(is_emptier).find_map(|to| {
                let rack = self.bins[to].rack;
                if failed_racks[from].contains(&rack) || failed_bins[from].contains(&to) {
                    return None;
                }
                match self.find_replica(from, to, moves) {
                    Search::Found(slot, location) => return Some((slot, location)),
                    Search::NothingForBin => failed_bins[from].insert(to),
                    Search::NothingForRack => failed_racks[from].insert(rack),
                };
                None
            });
            match found {
                Some((slot, location)) => {
                    self.relocate(slot, Some(location));
                    moves += 1;
                }
                None => is_exhausted[from] = true,
            }
        }
    }

    fn find_replica(&self, from: usize, to: usize, turn: usize) -> Search {
        let (source, destination) = (&self.bins[from], &self.bins[to]);
        if self.find_disk(0, to, Fill::Normal).is_none() {
            return Search::NothingForBin;
        }
        let gap = source.replicas - destination.replicas;
        // Replicas of this size close the gap in bytes together with the gap in counts.
        let ideal_bytes = source.bytes.saturating_sub(destination.bytes) / gap as u64;
        // Taking replicas from the fuller disks saves moves between the disks later.
        let is_on_emptier_disk = |slot: usize| {
            let disk = self.slots[slot].location.and_then(Location::disk);
            disk.is_some_and(|disk| {
                source.disks[disk].replicas * source.disks.len() < source.replicas
            })
        };
        let sample_size = (SAMPLE_BUDGET / self.slots.len()).clamp(SAMPLE_SIZES.0, SAMPLE_SIZES.1);
        let (mut result, mut least_cost) = (Search::NothingForRack, None);
        for (visited, position) in scattered(source.movable.len(), turn).enumerate() {
            if sample_size <= visited && least_cost.is_some() {
                break;
            }
            let slot = source.movable[position];
            let item = self.slots[slot].item;
            if !self.keeps_racks(item, from, to) {
                continue;
            }
            if least_cost.is_none() {
                result = Search::NothingForBin;
            }
            let surplus = if self.holds(to, item) { 0 } else { self.group_surplus(item, from, to) };
            // Whether the group is already more even between the two bins than the replicas as a whole.
            let is_ahead =
                surplus * self.slots.len() < self.groups[self.items[item].group].slots * gap;
            let cost = (
                !self.is_copied(slot),
                surplus == 1,
                is_ahead,
                is_on_emptier_disk(slot),
                self.items[item].bytes.abs_diff(ideal_bytes),
            );
            if 0 < surplus
                && least_cost.is_none_or(|least| cost < least)
                && let Some(location) = self.find_space(item, to, Fill::Normal)
            {
                (result, least_cost) = (Search::Found(slot, location), Some(cost));
            }
        }
        result
    }
}
