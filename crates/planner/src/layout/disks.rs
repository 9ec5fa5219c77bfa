//! Balances the disks of each broker, as a layout of its own with one bin per disk.

use super::{Bin, Layout, Location, Role};

impl Layout {
    /// Evens out replicas and bytes. Leaders and followers are the groups, so the moves also spread the leaders.
    pub(crate) fn balance_disks(&mut self, leaders: &[Option<usize>]) {
        let mut slots_by_bin = vec![Vec::new(); self.bins.len()];
        for (index, slot) in self.slots.iter().enumerate() {
            if let Some(location) = slot.location.filter(|it| it.disk().is_some()) {
                slots_by_bin[location.bin()].push(index);
            }
        }
        for (bin, slots) in slots_by_bin.into_iter().enumerate() {
            if self.bins[bin].role != Role::Balanced || !self.can_move_between_disks(bin) {
                continue;
            }
            let mut disks = self.disk_layout(bin, &slots, leaders);
            disks.balance();
            for (slot, planned) in slots.into_iter().zip(disks.slots) {
                let location = planned.location.map(|it| Location::new(bin, Some(it.bin())));
                if location != self.slots[slot].location {
                    self.relocate(slot, location);
                }
            }
        }
    }

    /// A broker rejects moves between its log directories while one of them is offline.
    pub(super) fn can_move_between_disks(&self, bin: usize) -> bool {
        let disks = &self.bins[bin].disks;
        1 < disks.len() && !disks.iter().any(|disk| disk.is_offline)
    }

    fn disk_layout(&self, bin: usize, slots: &[usize], leaders: &[Option<usize>]) -> Self {
        let mut disks = Self::default();
        for space in &self.bins[bin].disks {
            let role = if space.is_open { Role::Balanced } else { Role::Closed };
            let mut space = space.clone();
            space.replicas = 0;
            disks.bins.push(Bin::new(0, role, vec![space]));
        }
        let as_bin = |location: Option<Location>| Some(Location::new(location?.disk()?, Some(0)));
        for (index, slot) in slots.iter().map(|slot| self.slots[*slot]).enumerate() {
            let origin = self.origins(slot.item).find(|it| it.bin() == bin);
            let (item, group) =
                (&self.items[slot.item], usize::from(leaders[slot.item] == Some(bin)));
            disks.add_item(group, item.bytes, [(as_bin(origin), as_bin(slot.location))]);
            if item.is_movable {
                disks.make_movable(index);
            }
        }
        disks.index_bins();
        disks
    }
}
