//! The planner's working state: items whose replicas are in bins, with running totals.
//!
//! An item is a partition and a bin is a broker. To balance the disks of one broker, the same code runs with a bin per
//! disk and an item per replica.
//!
//! Whether a step can improve a layout depends only on where the replicas are, not on how they got there. The steps
//! repeat until none can, so a second plan is empty, unless the first has freed disk space that the second can use.

mod bytes;
mod counts;
mod disks;
mod leaders;
mod repair;
mod space;

use std::collections::BTreeSet;
use std::ops::Range;

pub(crate) use repair::Requirement;
pub(crate) use space::{Fill, Space};

/// Bounds the planning time. Every round strictly improves the layout, and a few are normally enough.
const ROUNDS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub(crate) bins: Vec<Bin>,
    pub(crate) items: Vec<Item>,
    slots: Vec<Slot>,
    groups: Vec<Group>,
    /// The bins that are not closed, as (replicas, bytes, bin).
    by_load: BTreeSet<(usize, u64, usize)>,
    /// The racks of the balanced bins.
    racks: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Bin {
    rack: usize,
    pub(crate) role: Role,
    pub(crate) disks: Vec<Space>,
    replicas: usize,
    bytes: u64,
    /// The replicas of movable items, in no particular order.
    movable: Vec<Movable>,
    /// Incremented by every change, so that a failed search is not repeated.
    version: usize,
}

/// A replica that may move. It repeats what searches need, because looking up each candidate's slot and item would miss
/// the cache and dominate the planning time.
#[derive(Clone, Copy, Debug)]
struct Movable {
    slot: usize,
    bytes: u64,
    group: usize,
    disk: u32,
    is_copied: bool,
    /// Whether all racks have equally many replicas of the item. No balancing step can change that.
    is_rack_bound: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Gives and receives replicas.
    Balanced,
    /// Receives only replicas that have no equally good place.
    Reserve,
    /// Receives nothing.
    Closed,
}

#[derive(Debug)]
pub(crate) struct Item {
    slots: Range<usize>,
    group: usize,
    pub(crate) bytes: u64,
    pub(crate) is_movable: bool,
}

/// A position in an item's replica list.
#[derive(Clone, Copy, Debug)]
struct Slot {
    item: usize,
    /// Where the replica is before the plan; `None` if the plan adds it.
    origin: Option<Location>,
    location: Option<Location>,
    /// Index into the bin's `movable`.
    position: usize,
}

/// Stored as 32-bit numbers, because planning time is dominated by cache misses on the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    bin: u32,
    disk: u32,
}

/// Items that should be spread over the bins, such as the partitions of a topic.
#[derive(Debug, Default)]
struct Group {
    slots: usize,
    /// (bin, replicas), sorted. A small group lists only its own bins, because there may be as many topics as
    /// partitions; a large one lists all, for direct lookups.
    counts: Vec<(u32, u32)>,
}

impl Location {
    /// `disk` is `None` if the broker has not reported the log.
    pub(crate) fn new(bin: usize, disk: Option<usize>) -> Self {
        let narrow =
            |index| u32::try_from(index).expect("there are fewer than 2^32 bins and disks");
        Self { bin: narrow(bin), disk: disk.map_or(u32::MAX, narrow) }
    }

    pub(crate) fn bin(self) -> usize {
        self.bin as usize
    }

    pub(crate) fn disk(self) -> Option<usize> {
        (self.disk != u32::MAX).then_some(self.disk as usize)
    }
}

impl Bin {
    pub(crate) fn new(rack: usize, role: Role, disks: Vec<Space>) -> Self {
        Self { rack, role, disks, replicas: 0, bytes: 0, movable: Vec::new(), version: 0 }
    }
}

impl Group {
    fn count(&self, bin: usize) -> usize {
        if let Some(entry) = self.counts.get(bin).filter(|entry| entry.0 as usize == bin) {
            return entry.1 as usize;
        }
        let found = self.counts.binary_search_by_key(&bin, |entry| entry.0 as usize);
        found.map_or(0, |index| self.counts[index].1 as usize)
    }

    fn count_mut(&mut self, bin: u32, bins: usize) -> &mut u32 {
        if (bins / 8..bins).contains(&self.counts.len()) {
            let count =
                |bin| self.counts.iter().find(|entry| entry.0 == bin).copied().unwrap_or((bin, 0));
            self.counts = (0..).take(bins).map(count).collect();
        }
        if self.counts.len() == bins {
            return &mut self.counts[bin as usize].1;
        }
        let index =
            self.counts.binary_search_by_key(&bin, |entry| entry.0).unwrap_or_else(|index| {
                self.counts.insert(index, (bin, 0));
                index
            });
        &mut self.counts[index].1
    }
}

impl Layout {
    /// Adds an item with these (origin, location) slots. The disks' used space must already include them.
    pub(crate) fn add_item(
        &mut self,
        group: usize,
        bytes: u64,
        slots: impl IntoIterator<Item = (Option<Location>, Option<Location>)>,
    ) {
        let item = self.items.len();
        let start = self.slots.len();
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, Group::default);
        }
        for (origin, location) in slots {
            self.slots.push(Slot { item, origin, location, position: 0 });
            self.groups[group].slots += 1;
            let Some(location) = location else { continue };
            *self.groups[group].count_mut(location.bin, self.bins.len()) += 1;
            let bin = &mut self.bins[location.bin()];
            bin.replicas += 1;
            bin.bytes += bytes;
            if let Some(disk) = location.disk() {
                bin.disks[disk].replicas += 1;
            }
        }
        self.items.push(Item { slots: start..self.slots.len(), group, bytes, is_movable: false });
    }

    /// Call once, after the last item is added.
    pub(crate) fn index_bins(&mut self) {
        let open = self.bins.iter().enumerate().filter(|(_, bin)| bin.role != Role::Closed);
        self.by_load = open.map(|(index, bin)| (bin.replicas, bin.bytes, index)).collect();
        self.racks = BTreeSet::from_iter(self.balanced_bins().map(|bin| self.bins[bin].rack))
            .into_iter()
            .collect();
    }

    /// Allows the balancing steps to change this item.
    pub(crate) fn make_movable(&mut self, item: usize) {
        assert!(!self.items[item].is_movable, "the item is already movable");
        self.items[item].is_movable = true;
        self.list_as_movable(item, self.items[item].slots.clone());
    }

    fn list_as_movable(&mut self, item: usize, slots: Range<usize>) {
        let Item { bytes, group, .. } = self.items[item];
        let mut counts = self.racks.iter().map(|rack| self.replicas_in_rack(item, *rack));
        let is_rack_bound = counts.next().is_some_and(|first| counts.all(|count| count == first));
        for slot in slots {
            let Some(location) = self.slots[slot].location else { continue };
            let is_copied = self.is_copied(slot);
            let movable = &mut self.bins[location.bin()].movable;
            self.slots[slot].position = movable.len();
            movable.push(Movable {
                slot,
                bytes,
                group,
                disk: location.disk,
                is_copied,
                is_rack_bound,
            });
        }
    }

    /// Evens out racks, replica counts and bytes. No step undoes what an earlier one has achieved.
    pub(crate) fn balance(&mut self) {
        let mut failed_pairs = bytes::FailedPairs::new();
        for _ in 0..ROUNDS_MAX {
            if !(self.spread_racks()
                | self.balance_counts()
                | self.balance_bytes(&mut failed_pairs))
            {
                break;
            }
        }
    }

    pub(crate) fn locations(&self, item: usize) -> impl Iterator<Item = Location> {
        self.item_slots(item).iter().filter_map(|slot| slot.location)
    }

    pub(crate) fn origins(&self, item: usize) -> impl Iterator<Item = Location> {
        self.item_slots(item).iter().filter_map(|slot| slot.origin)
    }

    /// The item's bins in replica order: those that stay keep their positions, and new ones fill the gaps.
    pub(crate) fn ordered_bins(&self, item: usize) -> impl Iterator<Item = usize> {
        let is_new = move |bin: &usize| self.origins(item).all(|it| it.bin() != *bin);
        let mut new = self.locations(item).map(Location::bin).filter(is_new);
        self.item_slots(item).iter().filter_map(move |slot| {
            let kept = slot.origin.map(Location::bin).filter(|bin| self.holds(*bin, item));
            kept.or_else(|| new.next())
        })
    }

    pub(crate) fn rack_count(&self, locations: impl Iterator<Item = Location>) -> usize {
        BTreeSet::from_iter(locations.map(|it| self.bins[it.bin()].rack)).len()
    }

    fn item_slots(&self, item: usize) -> &[Slot] {
        &self.slots[self.items[item].slots.clone()]
    }

    fn item_of(&self, slot: usize) -> &Item {
        &self.items[self.slots[slot].item]
    }

    fn holds(&self, bin: usize, item: usize) -> bool {
        self.locations(item).any(|it| it.bin() == bin)
    }

    fn replicas_in_rack(&self, item: usize, rack: usize) -> usize {
        self.locations(item).filter(|it| self.bins[it.bin()].rack == rack).count()
    }

    /// Whether the item is spread over the racks at least as well after one replica moves between these bins.
    fn keeps_racks(&self, item: usize, from: usize, to: usize) -> bool {
        let from = self.bins[from].rack;
        let to = self.bins[to].rack;
        from == to || self.replicas_in_rack(item, to) < self.replicas_in_rack(item, from)
    }

    fn may_change_rack(&self, replica: &Movable, from: usize, to: usize) -> bool {
        self.bins[from].rack == self.bins[to].rack
            || (!replica.is_rack_bound && self.keeps_racks(self.slots[replica.slot].item, from, to))
    }

    /// How many more replicas of a group `from` has than `to`. A move with a surplus of 1 keeps the group's
    /// spread, and one with more improves it.
    fn group_surplus(&self, group: usize, from: usize, to: usize) -> usize {
        let group = &self.groups[group];
        group.count(from).saturating_sub(group.count(to))
    }

    /// Whether the plan already copies this replica, so that another destination costs nothing extra.
    fn is_copied(&self, slot: usize) -> bool {
        let Slot { item, location, .. } = self.slots[slot];
        self.origins(item).all(|origin| Some(origin) != location)
    }

    fn balanced_bins(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.by_load
            .iter()
            .map(|entry| entry.2)
            .filter(|bin| self.bins[*bin].role == Role::Balanced)
    }

    /// The best disk of `bin` that has space for the item.
    fn find_space(&self, item: usize, bin: usize, fill: Fill) -> Option<Location> {
        let bytes = self.items[item].bytes;
        let disks = &self.bins[bin].disks;
        if let Some(origin) = self.origins(item).find(|it| it.bin() == bin) {
            return origin.disk().is_none_or(|disk| disks[disk].can_keep(bytes)).then_some(origin);
        }
        self.find_disk(bytes, bin, fill)
    }

    fn find_disk(&self, bytes: u64, bin: usize, fill: Fill) -> Option<Location> {
        let disks = self.bins[bin].disks.iter().enumerate();
        let usable = disks.filter(|(_, disk)| disk.can_add(bytes, fill));
        let best = usable.min_by_key(|(_, disk)| (disk.replicas, disk.used_bytes));
        best.map(|(disk, _)| Location::new(bin, Some(disk)))
    }

    /// Moves a replica; `None` leaves the slot vacant.
    fn relocate(&mut self, slot: usize, to: Option<Location>) {
        self.remove_from_totals(slot);
        self.slots[slot].location = None;
        let item = self.slots[slot].item;
        assert!(to.is_none_or(|to| !self.holds(to.bin(), item)), "two replicas in one bin");
        self.slots[slot].location = to;
        self.add_to_totals(slot);
    }

    /// Subtracts a replica from the totals of its bin, group and disk. Does nothing if the slot is vacant.
    fn remove_from_totals(&mut self, slot: usize) {
        let Slot { item, location: Some(location), position, .. } = self.slots[slot] else {
            return;
        };
        let Item { group, bytes, is_movable, .. } = self.items[item];
        let is_copied = self.is_copied(slot);

        self.change_bin(location.bin(), |bin| {
            bin.replicas -= 1;
            bin.bytes -= bytes;
            if let Some(disk) = location.disk() {
                bin.disks[disk].remove(bytes, is_copied);
            }
        });
        *self.groups[group].count_mut(location.bin, self.bins.len()) -= 1;

        if is_movable {
            let movable = &mut self.bins[location.bin()].movable;
            let removed = movable.swap_remove(position);
            assert_eq!(removed.slot, slot, "the slot's position is stale");
            if let Some(swapped) = movable.get(position) {
                self.slots[swapped.slot].position = position;
            }
        }
    }

    /// Adds a replica to the totals of its bin, group and disk. Does nothing if the slot is vacant.
    fn add_to_totals(&mut self, slot: usize) {
        let Slot { item, location: Some(location), .. } = self.slots[slot] else { return };
        let Item { group, bytes, is_movable, .. } = self.items[item];
        let is_copied = self.is_copied(slot);

        self.change_bin(location.bin(), |bin| {
            bin.replicas += 1;
            bin.bytes += bytes;
            if let Some(disk) = location.disk() {
                bin.disks[disk].add(bytes, is_copied);
            }
        });
        *self.groups[group].count_mut(location.bin, self.bins.len()) += 1;

        if is_movable {
            self.list_as_movable(item, slot..slot + 1);
        }
    }

    /// Changes a bin's load. `by_load` is keyed by the load, so the bin's entry, if it has one, is replaced.
    fn change_bin(&mut self, index: usize, change: impl FnOnce(&mut Bin)) {
        let bin = &mut self.bins[index];
        let is_indexed = self.by_load.remove(&(bin.replicas, bin.bytes, index));

        change(bin);
        bin.version += 1;

        if is_indexed {
            self.by_load.insert((bin.replicas, bin.bytes, index));
        }
    }
}

/// Visits all indexes below `len` in a scattered order, so that any few of them are a sample of all topics. Successive
/// values of `turn` start at different indexes.
fn scattered(len: usize, turn: usize) -> impl Iterator<Item = usize> {
    // A prime above any length, and therefore coprime to it.
    const STRIDE: usize = 2_654_435_761;
    let step = STRIDE % len.max(1);
    let first = (turn.wrapping_mul(STRIDE) >> 7) % len.max(1);
    let next = move |at: &usize| Some(if at + step < len { at + step } else { at + step - len });
    std::iter::successors(Some(first), next).take(len)
}
