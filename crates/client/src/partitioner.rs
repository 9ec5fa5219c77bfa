//! Selects a record's partition in the same way as Kafka's Java client, so that different producers send the same key
//! to the same partition.

use ottla_types::{PartitionIndex, murmur2};

/// The partition for a key: the murmur2 hash of its bytes, as in Java's default partitioner.
///
/// `partitions` should not be zero; if it is, the result is partition 0.
pub fn partition_for_key(key: &[u8], partitions: u32) -> PartitionIndex {
    PartitionIndex(to_positive(murmur2(key)).checked_rem(partitions).unwrap_or(0))
}

/// Java's `Utils.toPositive`: the hash without its sign bit.
pub fn to_positive(hash: i32) -> u32 {
    hash.cast_unsigned() & i32::MAX.cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_for_key_matches_the_java_client() {
        // Utils.toPositive(Utils.murmur2(key)) % 12 in kafka-clients 4.3.1; the hashes are from Kafka's UtilsTest.
        for (key, hash) in [("21", -973_932_308_i32), ("foobar", -790_332_482)] {
            let expected = to_positive(hash) % 12;
            assert_eq!(partition_for_key(key.as_bytes(), 12), PartitionIndex(expected), "{key}");
        }
        assert_eq!(to_positive(-973_932_308), 1_173_551_340);
        assert_eq!(partition_for_key(b"x", 0), PartitionIndex(0));
    }
}
