//! A hash that two nodes can compare to check that their images are equal.
//!
//! It is specific to Ottla, does not appear in Kafka's files, and is not cryptographic.

use std::fmt;

use super::ClusterImage;

/// Hash of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ImageHash(pub u64);

impl ImageHash {
    /// The upper half, for use as a 32-bit value.
    pub fn short(self) -> u32 {
        u32::try_from(self.0 >> 32).expect("the upper half fits in 32 bits")
    }
}

impl fmt::Display for ImageHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

impl ClusterImage {
    /// FNV-1a over the bytes of the snapshot's records. Equal images have equal hashes; their end
    /// offsets are not included.
    pub fn hash(&self) -> ImageHash {
        let mut hash = OFFSET_BASIS;
        self.write_snapshot(|record| {
            let bytes = record
                .encode()
                .expect("an image contains only values that its metadata version can encode");
            for byte in bytes.iter() {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
            }
        });
        ImageHash(hash)
    }
}
