//! Maps each key to its latest offset, in bounded memory (Kafka's `SkimpyOffsetMap`).
//!
//! A key is identified only by its 128-bit SipHash, so two keys with equal hashes would be confused. The caller
//! supplies a random seed so that clients cannot construct collisions. An entry takes 24 bytes, plus up to one byte for
//! the bitmap of superseded offsets and the list of spans. Entries are never removed.

use std::ops::Range;

use ottla_types::Offset;
use siphasher::sip128::SipHasher13;

/// Bytes per key: its hash and the offset.
const ENTRY_LEN: usize = size_of::<Entry>();

/// A slot: the two halves of the key's hash, then its offset plus one (0 in a free slot). Storing them together makes a
/// lookup cost only one cache miss.
type Entry = [u64; 3];

/// The latest offset of every key in a range of a log.
#[derive(Debug)]
pub struct OffsetMap {
    seed: u64,
    /// Number of entries that fit in the memory budget; at most `keys_max` of them are used.
    slots: usize,
    keys_max: usize,
    keys: usize,
    /// Grows with the number of keys, because a small table stays in the CPU's caches. It never moves in memory.
    entries: Vec<Entry>,
    entries_max: usize,
    /// One bit per offset from `first` on, set if a later record has the same key. Most records are superseded, and the
    /// bit lets the cleaner discard them without hashing their keys again.
    replaced: Vec<u64>,
    first: Option<Offset>,
    latest: Option<Offset>,
}

/// Size limits of an offset map.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MapSettings {
    /// Maximum memory in bytes; each key takes 24.
    pub memory: usize,
    /// Load factor, between 0 and 1, at which the map is full.
    pub load: f64,
    /// Random seed from the caller, so that clients cannot construct keys with equal hashes.
    pub seed: u64,
}

impl OffsetMap {
    /// Creates an empty map. It allocates less than `settings.memory` if that is enough for `keys_expected` keys.
    pub(crate) fn new(settings: MapSettings, keys_expected: u64) -> Self {
        let MapSettings { memory, load, seed } = settings;
        let slots = memory / ENTRY_LEN;
        let keys_max = max_keys(slots, load);
        let expected = usize::try_from(keys_expected).unwrap_or(usize::MAX);

        // Keep a third of the entries free, so that probe sequences are short.
        let capacity = expected.saturating_add(expected / 2).saturating_add(1).min(slots);
        let mut entries = Vec::with_capacity(capacity);
        entries.resize(capacity.min(INITIAL_ENTRIES), [0; 3]);

        Self {
            seed,
            slots,
            keys_max,
            keys: 0,
            entries,
            entries_max: capacity,
            replaced: vec![0; expected.div_ceil(64).min(capacity / 8)],
            first: None,
            latest: None,
        }
    }

    /// The part of the extra byte per slot that the bitmap does not use.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.slots - size_of_val(self.replaced.as_slice())
    }

    /// Whether the map can hold at least one key; otherwise compaction makes no progress.
    pub fn is_usable(&self) -> bool {
        self.keys_max > 0
    }

    /// Fraction of the entries that are used, between 0 and 1.
    pub fn utilization(&self) -> f64 {
        ratio(self.keys as u64, self.slots as u64)
    }

    /// The last offset that was indexed. Compaction retains all later records.
    pub(crate) fn latest_offset(&self) -> Option<Offset> {
        self.latest
    }

    /// Stores the keys' offsets. Returns the number stored, which is less than `keys.len()` if the map fills up.
    pub(crate) fn put_all(&mut self, keys: &[([u64; 2], Offset)]) -> usize {
        // Prefetch: these loads are independent, so the CPU overlaps their cache misses.
        let touched = keys.iter().filter_map(|(hash, _)| self.entries.get(self.first_slot(*hash)));
        std::hint::black_box(touched.fold(0, |all, entry| all | entry[0] | entry[2]));
        keys.iter().take_while(|(hash, offset)| self.put(*hash, *offset)).count()
    }

    fn put(&mut self, hash: [u64; 2], offset: Offset) -> bool {
        // As in Kafka, a full map also rejects keys that it already contains.
        if self.keys_max <= self.keys {
            return false;
        }
        if self.entries.len() <= 2 * self.keys && self.entries.len() < self.entries_max {
            self.grow();
        }
        let Some(at) = self.find_slot(hash) else { return false };
        let [upper, lower] = hash;
        let [.., old] = std::mem::replace(&mut self.entries[at], [upper, lower, offset.0 + 1]);
        self.keys += usize::from(old == 0);
        self.first.get_or_insert(offset);
        let older = old.checked_sub(1).map(Offset).filter(|old| *old < offset);
        if let Some((word, bit)) = older.and_then(|older| self.bitmap_position(older)) {
            self.replaced[word] |= bit;
        }
        assert!(self.keys <= self.keys_max, "the map is bounded");
        self.latest = Some(offset);
        true
    }

    /// Enlarges the table and rehashes it in place; a second table would exceed the memory limit.
    #[cold]
    fn grow(&mut self) {
        let old_len = self.entries.len();
        self.entries.iter_mut().filter(|entry| entry[2] != 0).for_each(|entry| entry[2] |= UNMOVED);
        self.entries.resize((old_len * GROWTH_FACTOR).min(self.entries_max), [0; 3]);
        for at in (0..old_len).rev() {
            while self.entries[at][2] & UNMOVED != 0 {
                let [upper, lower, offset] = std::mem::take(&mut self.entries[at]);
                // Probing stops at an unmoved entry, so that no probe sequence crosses a slot that is freed later.
                let is_free = |entry: &Entry| entry[2] == 0 || entry[2] & UNMOVED != 0;
                let to = self.probe([upper, lower], is_free).expect("one slot was just freed");
                self.entries[at] = self.entries[to];
                self.entries[to] = [upper, lower, offset & !UNMOVED];
            }
        }
    }

    /// Whether a later record has the same key as the indexed record at `offset`. `None` if the bitmap does not cover
    /// the offset; the caller must then check with [`Self::get`].
    pub(crate) fn is_superseded(&self, offset: Offset) -> Option<bool> {
        self.bitmap_position(offset).map(|(word, bit)| self.replaced[word] & bit != 0)
    }

    /// Whether the bitmap shows a superseded record at every one of these offsets.
    pub(crate) fn are_all_superseded(&self, offsets: &Range<Offset>) -> bool {
        (offsets.start.0..offsets.end.0).all(|at| self.is_superseded(Offset(at)) == Some(true))
    }

    /// Stops using the bitmap, which is only valid if an offset identifies one record, within its batch's range.
    pub(crate) fn disable_bitmap(&mut self) {
        self.replaced.clear();
    }

    fn bitmap_position(&self, offset: Offset) -> Option<(usize, u64)> {
        let number = usize::try_from(offset.0.checked_sub(self.first?.0)?).ok()?;
        (number / 64 < self.replaced.len()).then_some((number / 64, 1 << (number % 64)))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Offset> {
        let at = self.find_slot(self.hash(key))?;
        self.entries[at][2].checked_sub(1).map(Offset)
    }

    /// Records that the log has been indexed up to and including `offset`.
    pub(crate) fn update_latest_offset(&mut self, offset: Offset) {
        self.latest = Some(offset);
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> [u64; 2] {
        let hash = SipHasher13::new_with_keys(self.seed, !self.seed).hash(key);
        [hash.h1, hash.h2]
    }

    /// Maps a hash uniformly to the first slot to probe.
    fn first_slot(&self, [upper, _]: [u64; 2]) -> usize {
        usize::try_from((u128::from(upper) * self.entries.len() as u128) >> 64).unwrap_or(0)
    }

    /// The slot that holds this hash, or else the free slot where it belongs; `None` if other keys occupy all slots.
    fn find_slot(&self, [upper, lower]: [u64; 2]) -> Option<usize> {
        self.probe([upper, lower], |entry| entry[2] == 0 || (entry[0], entry[1]) == (upper, lower))
    }

    /// The first slot in the probe sequence of `hash` that satisfies `fits`.
    fn probe(&self, hash: [u64; 2], fits: impl Fn(&Entry) -> bool + Copy) -> Option<usize> {
        let first_slot = self.first_slot(hash);
        let (before, from) = self.entries.split_at(first_slot.min(self.entries.len()));
        let slot = from.iter().position(fits).map(|at| first_slot + at);
        slot.or_else(|| before.iter().position(fits))
    }
}

/// The ratio of two numbers; 0 if `whole` is 0.
#[allow(clippy::cast_precision_loss, reason = "a ratio does not need 64 bits of precision")]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of the slot count, truncated to an integer as in Kafka"
)]
fn max_keys(slots: usize, load: f64) -> usize {
    ((slots as f64 * load) as usize).min(slots)
}

const INITIAL_ENTRIES: usize = 4096;
const GROWTH_FACTOR: usize = 4;
/// Marks the offset of an entry that [`OffsetMap::grow`] has yet to move. Offsets have only 63 bits.
const UNMOVED: u64 = 1 << 63;

const _: () = assert!(ENTRY_LEN == 24, "Kafka's SkimpyOffsetMap.bytesPerEntry");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn get_returns_the_latest_offset_of_each_key() {
        let mut map = OffsetMap::new(MapSettings { memory: 24 * 1000, load: 0.9, seed: 7 }, 900);
        for offset in 0..3000_u64 {
            let key = (offset % 700).to_string();
            assert!(map.put(map.hash(key.as_bytes()), Offset(offset)));
        }
        for key in 0..700_u64 {
            let newest = (0..3000).rev().find(|offset| offset % 700 == key).map(Offset);
            assert_eq!(map.get(key.to_string().as_bytes()), newest, "{key}");
        }
        assert_eq!(map.get(b"none"), None);
        let replaced = (0..3000).filter(|offset| map.is_superseded(Offset(*offset)) == Some(true));
        assert!(replaced.eq(0..960), "limited by the size of the bitmap");
        assert_eq!(map.latest_offset(), Some(Offset(2999)));
        assert!((map.utilization() - 0.7).abs() < 1e-9);
    }

    #[test]
    fn table_grows_with_the_keys_and_keeps_every_entry() {
        // The last step is small for some of these sizes, so that entries move onto unmoved ones and wrap around.
        for (seed, slots) in (0..).zip([4097, 4100, 5000, 9000, 16_385, 40_000]) {
            let mut map =
                OffsetMap::new(MapSettings { memory: 24 * slots, load: 1.0, seed }, u64::MAX);
            let allocation = (map.entries.as_ptr(), map.entries.capacity());
            for key in 0..slots as u64 {
                assert!(map.entries.len() <= INITIAL_ENTRIES.max(2 * GROWTH_FACTOR * map.keys));
                assert!(map.put(map.hash(&key.to_be_bytes()), Offset(key)));
            }
            assert!((0..slots as u64).all(|key| map.get(&key.to_be_bytes()) == Some(Offset(key))));
            assert_eq!(allocation, (map.entries.as_ptr(), slots), "within the memory limit");
        }
    }

    #[test]
    fn full_map_rejects_puts() {
        let mut map = OffsetMap::new(MapSettings { memory: 24 * 10, load: 0.5, seed: 0 }, u64::MAX);
        for offset in 0..5_u64 {
            assert!(map.put(map.hash(&[b'a' + u8::try_from(offset).unwrap()]), Offset(offset)));
        }
        assert!(!map.put(map.hash(b"z"), Offset(5)));
        assert!(!map.put(map.hash(b"a"), Offset(5)), "a full map rejects existing keys too");
        assert_eq!(map.get(b"a"), Some(Offset(0)));
        assert_eq!(map.latest_offset(), Some(Offset(4)));
        assert!(!OffsetMap::new(MapSettings { memory: 23, load: 1.0, seed: 0 }, 10).is_usable());
    }
}
