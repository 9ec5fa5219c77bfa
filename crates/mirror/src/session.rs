//! A fetch session with one of the source's brokers (KIP-227).

use std::collections::BTreeMap;

/// The partitions of a Fetch request. `P` is what is requested for each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionRequest<K, P> {
    /// The session id; 0 if there is no session.
    pub id: i32,
    /// The session epoch; 0 for a full fetch.
    pub epoch: i32,
    /// The partitions to list, in order.
    pub partitions: Vec<(K, P)>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<K>,
}

/// What the broker knows about a fetcher's partitions.
#[derive(Clone, Debug)]
pub struct FetchSession<K, P> {
    id: i32,
    epoch: i32,
    requested: BTreeMap<K, P>,
    full_fetches: usize,
}

impl<K, P> Default for FetchSession<K, P> {
    fn default() -> Self {
        Self { id: 0, epoch: 0, requested: BTreeMap::new(), full_fetches: 0 }
    }
}

impl<K: Ord + Clone, P: PartialEq + Clone> FetchSession<K, P> {
    /// The request that fetches exactly these partitions. An incremental one lists only the changes.
    pub fn next_request(&mut self, wanted: BTreeMap<K, P>) -> SessionRequest<K, P> {
        let previous = std::mem::replace(&mut self.requested, wanted);
        let is_full = self.id == 0 || self.epoch == 0;

        let changed =
            self.requested.iter().filter(|(key, it)| is_full || previous.get(key) != Some(it));
        let mut partitions = Vec::from_iter(changed.map(|(key, it)| (key.clone(), it.clone())));
        let mut forgotten = Vec::new();

        if is_full {
            // The broker fills the response in the order of the request.
            let rotation = self.full_fetches.checked_rem(partitions.len()).unwrap_or(0);
            partitions.rotate_left(rotation);
            self.full_fetches += 1;
        } else {
            forgotten.extend(previous.into_keys().filter(|key| !self.requested.contains_key(key)));
        }

        SessionRequest {
            id: self.id,
            epoch: if is_full { 0 } else { self.epoch },
            partitions,
            forgotten,
        }
    }

    /// Handles a successful response with this session id.
    pub fn on_response(&mut self, id: i32) {
        self.epoch = if id == self.id { self.epoch.checked_add(1).unwrap_or(1) } else { 1 };
        self.id = id;
    }

    /// Makes the next request a full one, to which the broker responds with every partition.
    pub fn restart(&mut self) {
        self.epoch = 0;
    }
}
