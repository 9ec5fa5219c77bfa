//! Evens out preferred leaders by reordering replicas, which copies no data.
//!
//! A bin passes a leadership to one with at least two fewer, directly or along a chain of bins that share items. Once
//! there is no such chain, no other choice of leaders is more even.

use std::collections::{BTreeMap, VecDeque};

use super::{Layout, Role, scattered};

struct Leaderships<'a> {
    layout: &'a Layout,
    leaders: Vec<Option<usize>>,
    counts: Vec<usize>,
    /// For each leader and follower, the items that could pass between them. The last item of each list is current;
    /// earlier ones may have got another leader since.
    transfers: Vec<BTreeMap<usize, Vec<usize>>>,
}

impl Layout {
    /// The first bin of each item.
    pub(crate) fn leaders(&self) -> Vec<Option<usize>> {
        (0..self.items.len()).map(|item| self.ordered_bins(item).next()).collect()
    }

    /// Chooses the preferred leader of each movable item.
    pub(crate) fn balance_leaders(&self) -> Vec<Option<usize>> {
        let mut state = Leaderships {
            layout: self,
            leaders: self.leaders(),
            counts: vec![0; self.bins.len()],
            transfers: vec![BTreeMap::new(); self.bins.len()],
        };
        state.leaders.iter().flatten().for_each(|bin| state.counts[*bin] += 1);

        let items = 0..self.items.len();
        items
            .clone()
            .filter(|item| self.items[*item].is_movable)
            .for_each(|item| state.list_transfers(item));

        // Items that are reassigned anyway are listed last, and therefore used first.
        let is_changed =
            Vec::from_iter(items.map(|item| !self.locations(item).eq(self.origins(item))));
        for (turn, list) in state.transfers.iter_mut().flat_map(BTreeMap::values_mut).enumerate() {
            *list = scattered(list.len(), turn).map(|at| list[at]).collect();
            list.sort_by_key(|item| is_changed[*item]);
        }

        let mut sources = Vec::from_iter(self.balanced_bins());
        while let Some(&from) = sources.iter().max_by_key(|bin| state.counts[**bin]) {
            match state.find_chain(from) {
                Some(chain) => chain.into_iter().for_each(|(item, to)| state.transfer(item, to)),
                None => sources.retain(|bin| *bin != from),
            }
        }

        state.leaders
    }
}

impl Leaderships<'_> {
    fn list_transfers(&mut self, item: usize) {
        let Some(leader) = self.leaders[item] else { return };
        for bin in self.layout.locations(item).map(|it| it.bin()) {
            if bin != leader && self.layout.bins[bin].role == Role::Balanced {
                self.transfers[leader].entry(bin).or_default().push(item);
            }
        }
    }

    /// A shortest chain of transfers, as (item, new leader), from `start` to a bin with at least two fewer.
    fn find_chain(&self, start: usize) -> Option<Vec<(usize, usize)>> {
        let mut previous = BTreeMap::from([(start, start)]);
        let mut queue = VecDeque::from([start]);

        while let Some(mut from) = queue.pop_front() {
            let followers = self.transfers[from].keys().copied();
            let least = followers.clone().min_by_key(|bin| self.counts[*bin]);
            if let Some(mut to) = least.filter(|bin| self.counts[*bin] + 1 < self.counts[start]) {
                let mut chain = Vec::new();
                while to != start {
                    chain.push((*self.transfers[from][&to].last()?, to));
                    to = from;
                    from = previous[&from];
                }
                return Some(chain);
            }

            for follower in followers {
                previous.entry(follower).or_insert_with(|| {
                    queue.push_back(follower);
                    from
                });
            }
        }

        None
    }

    fn transfer(&mut self, item: usize, to: usize) {
        let from = self.leaders[item].replace(to).expect("a listed item has a leader");
        self.counts[from] -= 1;
        self.counts[to] += 1;
        for follower in self.layout.locations(item).map(|it| it.bin()) {
            let Some(items) = self.transfers[from].get_mut(&follower) else { continue };
            while items.pop_if(|item| self.leaders[*item] != Some(from)).is_some() {}
            if items.is_empty() {
                self.transfers[from].remove(&follower);
            }
        }
        self.list_transfers(item);
    }
}
