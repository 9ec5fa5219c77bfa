//! Evens out replica counts, by moving replicas from the fullest bin to the emptiest that can take one.
//!
//! That order needs the fewest moves. Which replica moves is still free, and is used to spread topics and bytes.

use std::collections::BTreeSet;

use super::bytes::COPY_RATIO_MAX;
use super::{Fill, Layout, Location, Movable, scattered};

/// The number of candidates compared for each move is this budget divided by the number of replicas, within
/// `SAMPLE_SIZES`. Small clusters are searched completely, and large ones in linear time.
const SAMPLE_BUDGET: usize = 2_000_000;
const SAMPLE_SIZES: (usize, usize) = (8, 256);

enum Search {
    Found(usize, Location),
    NothingForBin,
    NothingForRack,
}

/// The destinations for which one bin had no replica, and which are not searched again.
#[derive(Clone, Default)]
struct FailedSearches {
    bins: BTreeSet<usize>,
    racks: BTreeSet<usize>,
}

/// Compared in the order of the fields; the cheapest replica moves.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MoveCost {
    /// One bit for each drawback, with the worst in the highest bit.
    drawbacks: u8,
    bytes: u64,
    slot: usize,
}

impl Layout {
    /// Returns whether any replica moved.
    pub(super) fn balance_counts(&mut self) -> bool {
        let mut is_exhausted = vec![false; self.bins.len()];
        let mut failures = vec![FailedSearches::default(); self.bins.len()];
        let mut moves = 0;

        loop {
            // Take from the fullest bin that may still have a replica to give.
            let Some(from) = self.balanced_bins().rfind(|bin| !is_exhausted[*bin]) else {
                return moves > 0;
            };

            match self.find_move(from, moves, &mut failures[from]) {
                Some((slot, location)) => {
                    self.relocate(slot, Some(location));
                    moves += 1;
                }
                None => is_exhausted[from] = true,
            }
        }
    }

    /// Finds a replica in `from`, and its place in the emptiest bin that can take one.
    fn find_move(
        &self,
        from: usize,
        turn: usize,
        failed: &mut FailedSearches,
    ) -> Option<(usize, Location)> {
        let is_emptier = |to: &usize| self.bins[*to].replicas + 1 < self.bins[from].replicas;
        for to in self.balanced_bins().take_while(is_emptier) {
            let rack = self.bins[to].rack;
            if failed.racks.contains(&rack) || failed.bins.contains(&to) {
                continue;
            }

            match self.find_replica(from, to, turn) {
                Search::Found(slot, location) => return Some((slot, location)),
                Search::NothingForBin => failed.bins.insert(to),
                Search::NothingForRack => failed.racks.insert(rack),
            };
        }

        None
    }

    /// Finds a cheap replica to move between two bins. `turn` varies the order in which replicas are sampled.
    fn find_replica(&self, from: usize, to: usize, turn: usize) -> Search {
        let source = &self.bins[from];
        let is_destination_full = self.find_disk(0, to, Fill::Normal).is_none();
        if is_destination_full {
            return Search::NothingForBin;
        }

        let may_leave = |at: usize| self.may_change_rack(&source.movable[at], from, to);
        if !scattered(source.movable.len(), turn).any(may_leave) {
            return Search::NothingForRack;
        }

        let destination = &self.bins[to];
        let gap = source.replicas - destination.replicas;
        // Replicas of this size close the gap in bytes together with the gap in counts.
        let ideal_bytes = source.bytes.saturating_sub(destination.bytes) / gap as u64;

        let sample_size = (SAMPLE_BUDGET / self.slots.len()).clamp(SAMPLE_SIZES.0, SAMPLE_SIZES.1);
        let mut positions = scattered(source.movable.len(), turn);
        loop {
            // Copy the sample first, so that its cache misses overlap.
            let mut sample = Vec::with_capacity(sample_size);
            sample.extend(positions.by_ref().take(sample_size).map(|at| source.movable[at]));
            if sample.is_empty() {
                return Search::NothingForBin;
            }

            let costs =
                sample.iter().filter_map(|replica| self.move_cost(replica, from, to, ideal_bytes));
            let mut costs = Vec::from_iter(costs);
            costs.sort_unstable();

            for MoveCost { slot, .. } in costs {
                let item = self.slots[slot].item;
                if !self.holds(to, item)
                    && self.keeps_racks(item, from, to)
                    && let Some(location) = self.find_space(item, to, Fill::Normal)
                {
                    return Search::Found(slot, location);
                }
            }
        }
    }

    /// `None` if the move would make the replica's group less even.
    fn move_cost(
        &self,
        replica: &Movable,
        from: usize,
        to: usize,
        ideal_bytes: u64,
    ) -> Option<MoveCost> {
        let surplus = self.group_surplus(replica.group, from, to);
        if surplus == 0 {
            return None;
        }

        // Whether the group is already more even between the two bins than the replicas as a whole.
        let source = &self.bins[from];
        let gap = source.replicas - self.bins[to].replicas;
        let is_ahead = surplus * self.slots.len() < self.groups[replica.group].slots * gap;

        // Taking replicas from the fuller disks saves moves between the disks later.
        let disk = source.disks.get(replica.disk as usize);
        let is_on_emptier_disk =
            disk.is_some_and(|it| it.replicas * source.disks.len() < source.replicas);

        let drawbacks = [!replica.is_copied, surplus == 1, is_ahead, is_on_emptier_disk];
        Some(MoveCost {
            drawbacks: drawbacks.into_iter().fold(0, |bits, it| 2 * bits + u8::from(it)),
            // Copying has a cost too, so a huge replica does not move if a small one evens out the bytes as well.
            bytes: replica.bytes.abs_diff(ideal_bytes) + replica.bytes / COPY_RATIO_MAX,
            slot: replica.slot,
        })
    }
}
