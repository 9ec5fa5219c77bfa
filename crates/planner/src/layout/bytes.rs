//! Evens out bytes between pairs of bins, by swapping large replicas for small ones so that the counts stay even.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fill, Layout, Location, ROUNDS_MAX};

/// Two bins are even if they differ by at most a tenth of the larger, or by at most `GAP_BYTES_MIN`.
const TOLERANCE_DIVISOR: u64 = 10;
const GAP_BYTES_MIN: u64 = 1 << 20;
/// A swap may copy at most this many bytes for each byte by which it brings both bins closer to their mean.
pub(super) const COPY_RATIO_MAX: u64 = 10;
/// The number of lighter bins that are tried for each bin.
const PARTNERS_MAX: usize = 4;

/// The pairs of bins between which no swap was found, with the bins' versions at that time.
pub(super) type FailedPairs = BTreeMap<(usize, usize), (usize, usize)>;

/// The swaps between two bins.
struct Exchange {
    heavy: usize,
    light: usize,
    /// The net transfer that is still wanted.
    wanted_bytes: u64,
    /// The replicas that the light bin can give in return, as (group, bytes, slot). Each is also listed under
    /// `ANY_GROUP`. Entries are checked when they are found, and dropped if they may not move.
    returns: BTreeSet<(usize, u64, usize)>,
}

const ANY_GROUP: usize = usize::MAX;

/// A replica that the light bin gives in return, and its place in the heavy bin.
struct Return {
    slot: usize,
    bytes: u64,
    destination: Location,
}

impl Layout {
    /// Returns whether any replica moved.
    pub(super) fn balance_bytes(&mut self, failed: &mut FailedPairs) -> bool {
        let mut bins = Vec::from_iter(self.balanced_bins());
        let mean = bins.iter().map(|bin| self.bins[*bin].bytes / bins.len() as u64).sum();
        let mut is_exhausted = vec![false; self.bins.len()];
        let mut has_moved = false;
        for _ in 0..ROUNDS_MAX * bins.len() {
            bins.sort_by_key(|bin| (self.bins[*bin].bytes, *bin));
            let Some(&heavy) = bins.iter().rfind(|bin| !is_exhausted[**bin]) else { break };
            let is_improved = self.find_partners(heavy, &bins).into_iter().any(|light| {
                let versions = (self.bins[heavy].version, self.bins[light].version);
                // A success changes the versions, so the entry then never matches.
                failed.insert((heavy, light), versions) != Some(versions)
                    && (self.exchange(heavy, light, mean, true)
                        || self.exchange(heavy, light, mean, false))
            });
            is_exhausted[heavy] = !is_improved;
            has_moved |= is_improved;
        }
        has_moved
    }

    /// The lightest bins that are not even with `heavy`, and that racks and space allow it to give a replica to.
    fn find_partners(&self, heavy: usize, by_bytes: &[usize]) -> Vec<usize> {
        let source = &self.bins[heavy];
        let tolerance = (source.bytes / TOLERANCE_DIVISOR).max(GAP_BYTES_MIN);
        let mut reachable_racks = BTreeMap::new();
        let is_reachable = |light: &usize| {
            let may_move = |replica| self.may_change_rack(replica, heavy, *light);
            let entry = reachable_racks.entry(self.bins[*light].rack);
            *entry.or_insert_with(|| source.movable.iter().any(may_move))
                && self.find_disk(0, *light, Fill::Normal).is_some()
        };

        let lighter = by_bytes
            .iter()
            .copied()
            .take_while(|bin| self.bins[*bin].bytes + tolerance < source.bytes);
        let mut reachable = lighter.filter(is_reachable);
        let mut partners = Vec::from_iter(reachable.by_ref().take(PARTNERS_MAX));

        // Few replicas may be free to change racks, so always try the bin's own rack too.
        if partners.iter().all(|bin| self.bins[*bin].rack != source.rack) {
            partners.extend(reachable.find(|bin| self.bins[*bin].rack == source.rack));
        }
        partners
    }

    /// Swaps replicas until one bin reaches the mean, or both meet. With `only_copied`, the light bin returns only
    /// replicas that the plan copies anyway. Returns whether any replica moved.
    fn exchange(&mut self, heavy: usize, light: usize, mean: u64, only_copied: bool) -> bool {
        let high = self.bins[heavy].bytes;
        let low = self.bins[light].bytes;

        // If one bin is already near the mean, the two meet halfway instead.
        let to_mean = high.saturating_sub(mean).min(mean.saturating_sub(low));
        let target_bytes = if to_mean < (high - low) / 8 { (high - low) / 2 } else { to_mean };

        let gain_min = self.gain_min(heavy, light);
        let offers = self.bins[heavy].movable.iter().filter(|it| gain_min <= it.bytes);
        let mut offers = Vec::from_iter(offers.map(|it| (it.bytes, it.slot)));
        offers.sort_unstable();
        let Some(&(largest, _)) = offers.last() else { return false };

        let returns = self.bins[light]
            .movable
            .iter()
            .filter(|it| it.bytes < largest && (!only_copied || it.is_copied));
        let returns =
            returns.flat_map(|it| [(it.group, it.bytes, it.slot), (ANY_GROUP, it.bytes, it.slot)]);
        let mut exchange =
            Exchange { heavy, light, wanted_bytes: target_bytes, returns: returns.collect() };
        // A replica may move without a return only to a bin that has fewer replicas.
        if exchange.returns.is_empty() && self.bins[heavy].replicas <= self.bins[light].replicas {
            return false;
        }

        // The largest replicas need the fewest moves. Set aside those that overshoot by more than a quarter.
        let mut too_large = Vec::new();
        let is_done = |exchange: &Exchange| exchange.wanted_bytes <= target_bytes / 8;
        while let Some((bytes, slot)) = offers.pop()
            && !is_done(&exchange)
        {
            if bytes <= exchange.wanted_bytes + exchange.wanted_bytes / 4 {
                self.try_swap(&mut exchange, slot);
            } else {
                too_large.push(slot);
            }
        }

        // Overshoot only if nothing else has moved, and try the smallest replica first, which copies least.
        while let Some(slot) = too_large.pop()
            && exchange.wanted_bytes == target_bytes
        {
            self.try_swap(&mut exchange, slot);
        }

        exchange.wanted_bytes < target_bytes
    }

    fn may_move(&self, item: usize, from: usize, to: usize) -> bool {
        !self.holds(to, item) && self.keeps_racks(item, from, to)
    }

    /// Smaller gains would not close the gap even if every replica were swapped. This keeps one huge partition from
    /// causing many useless moves.
    fn gain_min(&self, heavy: usize, light: usize) -> u64 {
        let gap = self.bins[heavy].bytes.saturating_sub(self.bins[light].bytes);
        (gap / (2 * self.bins[heavy].replicas.max(1) as u64)).max(1)
    }

    /// Moves `slot` to the light bin, alone or in return for the best replica, if that is worth the copying.
    fn try_swap(&mut self, exchange: &mut Exchange, slot: usize) {
        let Exchange { heavy, light, wanted_bytes, .. } = *exchange;
        let item = self.slots[slot].item;
        if !self.may_move(item, heavy, light) {
            return;
        }
        let Some(destination) = self.find_space(item, light, Fill::Normal) else { return };

        let bytes = self.items[item].bytes;
        // A return of this size would make the net transfer exactly what is wanted.
        let ideal_bytes = bytes.saturating_sub(wanted_bytes);

        // A swap within the group never changes the group's spread. Any other swap needs a surplus in the heavy bin.
        let may_leave_group = self.group_surplus(self.items[item].group, heavy, light) > 0;
        let same_group = self.nearest_returns(exchange, self.items[item].group, ideal_bytes);
        let any_group =
            may_leave_group.then(|| self.nearest_returns(exchange, ANY_GROUP, ideal_bytes));
        let nearest = same_group.into_iter().chain(any_group.unwrap_or_default()).flatten();
        let returns = nearest.filter_map(|candidate| self.to_return(candidate, heavy));

        // The option `None` is the move without a return.
        let may_go_alone = may_leave_group && self.bins[light].replicas < self.bins[heavy].replicas;
        let options = may_go_alone.then_some(None).into_iter().chain(returns.map(Some));
        let returned_bytes = |option: &Option<Return>| option.as_ref().map_or(0, |it| it.bytes);
        let best = options
            .filter(|option| self.is_worth_copying(heavy, light, bytes, returned_bytes(option)))
            .min_by_key(|option| returned_bytes(option).abs_diff(ideal_bytes));
        let Some(best) = best else { return };

        self.relocate(slot, Some(destination));
        if let Some(other) = &best {
            exchange.returns.remove(&(self.item_of(other.slot).group, other.bytes, other.slot));
            exchange.returns.remove(&(ANY_GROUP, other.bytes, other.slot));
            self.relocate(other.slot, Some(other.destination));
        }
        exchange.wanted_bytes = wanted_bytes.saturating_sub(bytes - returned_bytes(&best));
    }

    /// The replica in `slot` as a return; `None` if the heavy bin has no space for it.
    fn to_return(&self, slot: usize, heavy: usize) -> Option<Return> {
        let destination = self.find_space(self.slots[slot].item, heavy, Fill::Normal)?;
        Some(Return { slot, bytes: self.item_of(slot).bytes, destination })
    }

    fn is_worth_copying(
        &self,
        heavy: usize,
        light: usize,
        sent_bytes: u64,
        returned_bytes: u64,
    ) -> bool {
        let gap = self.bins[heavy].bytes.saturating_sub(self.bins[light].bytes);
        let net = sent_bytes.saturating_sub(returned_bytes);

        // Beyond half of the gap, a transfer overshoots and gains less.
        let gain = net.min(gap.saturating_sub(net));
        gain >= self.gain_min(heavy, light) && sent_bytes + returned_bytes <= gain * COPY_RATIO_MAX
    }

    /// The returns in `group` that are just below and just above this size.
    fn nearest_returns(
        &self,
        exchange: &mut Exchange,
        group: usize,
        bytes: u64,
    ) -> [Option<usize>; 2] {
        [true, false].map(|is_below| {
            loop {
                let entry = *match is_below {
                    true => exchange.returns.range((group, 0, 0)..(group, bytes, 0)).next_back(),
                    false => exchange.returns.range((group, bytes, 0)..(group, u64::MAX, 0)).next(),
                }?;
                let item = self.slots[entry.2].item;
                let Exchange { heavy, light, .. } = *exchange;
                if self.may_move(item, light, heavy)
                    && (group != ANY_GROUP
                        || self.group_surplus(self.items[item].group, light, heavy) > 0)
                {
                    return Some(entry.2);
                }
                exchange.returns.remove(&entry);
            }
        })
    }
}
