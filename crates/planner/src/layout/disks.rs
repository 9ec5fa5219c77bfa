//! Balances the disks of each broker, as a layout of its own with one bin per disk.

use super::{Bin, Layout, Location, Role};

/// A replica, with locations whose bins are the disks of its broker.
#[derive(Clone, Copy)]
struct DiskItem {
    slot: usize,
    bytes: u64,
    origin: Option<Location>,
    location: Option<Location>,
    is_leader: bool,
    is_movable: bool,
}

impl Layout {
    /// Evens out replicas and bytes. Leaders and followers are the groups, so the moves also spread the leaders.
    pub(crate) fn balance_disks(&mut self, leaders: &[Option<usize>]) {
        let mut slots_by_bin = vec![Vec::new(); self.bins.len()];
        for (index, slot) in self.slots.iter().enumerate() {
            if let Some(location) = slot
                .location
                .filter(|it| it.disk().is_some() && self.bins[it.bin()].disks.len() > 1)
            {
                slots_by_bin[location.bin()].push(self.disk_item(index, location, leaders));
            }
        }

        for (bin, slots) in slots_by_bin.into_iter().enumerate() {
            if self.bins[bin].role != Role::Balanced || !self.can_move_between_disks(bin) {
                continue;
            }

            let mut disks = self.disk_layout(bin, &slots);
            disks.balance();
            for (replica, planned) in slots.into_iter().zip(disks.slots) {
                let location = planned.location.map(|it| Location::new(bin, Some(it.bin())));
                if planned.location != replica.location {
                    self.relocate(replica.slot, location);
                }
            }
        }
    }

    /// A broker rejects moves between its log directories while one of them is offline.
    pub(super) fn can_move_between_disks(&self, bin: usize) -> bool {
        let disks = &self.bins[bin].disks;
        disks.len() > 1 && !disks.iter().any(|disk| disk.is_offline)
    }

    fn disk_layout(&self, bin: usize, replicas: &[DiskItem]) -> Self {
        let mut disks = Self::default();
        for space in &self.bins[bin].disks {
            let role = if space.is_open { Role::Balanced } else { Role::Closed };
            let mut space = space.clone();
            space.replicas = 0;
            disks.bins.push(Bin::new(0, role, vec![space]));
        }
        for (index, it) in replicas.iter().enumerate() {
            disks.add_item(it.is_leader.into(), it.bytes, [(it.origin, it.location)]);
            if it.is_movable {
                disks.make_movable(index);
            }
        }
        disks.index_bins();
        disks
    }

    fn disk_item(&self, slot: usize, location: Location, leaders: &[Option<usize>]) -> DiskItem {
        let item = self.slots[slot].item;
        let as_bin = |location: Location| Some(Location::new(location.disk()?, Some(0)));
        DiskItem {
            slot,
            bytes: self.items[item].bytes,
            origin: self.origins(item).find(|it| it.bin() == location.bin()).and_then(as_bin),
            location: as_bin(location),
            is_leader: leaders[item] == Some(location.bin()),
            is_movable: self.items[item].is_movable,
        }
    }
}
