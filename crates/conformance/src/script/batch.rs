//! Builds valid and corrupt record batches from a short spec.
//!
//! A spec is `batch:` followed by comma-separated options: `count=N`, `key=K`, `time=MS`, `codec=NAME`,
//! `producer=ID:EPOCH:SEQUENCE`, `transactional`, `control`, `size=BYTES` (of each value), `set=AT:HEX` (overwrites the
//! bytes at position AT, then recomputes the checksum unless AT is the checksum's own position), `cut=N` (drops the
//! last N bytes), `twice` (appends a copy of the batch).

use anyhow::{Context, Result, bail};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::codec::{from_hex, to_hex};
use ottla_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use serde_json::Value as Json;

/// The position of the length field, and of the first byte that it counts.
const LENGTH_AT: usize = 8;
const LENGTH_COUNTS_FROM: usize = 12;
/// The position of the checksum, and of the first byte that it covers.
const CRC_AT: usize = 17;
const CRC_COVERS_FROM: usize = 21;

/// Replaces every batch spec with the hex-encoded batch.
pub(super) fn expand_specs(json: &mut Json) -> Result<()> {
    match json {
        Json::Array(items) => items.iter_mut().try_for_each(expand_specs),
        Json::Object(fields) => fields.values_mut().try_for_each(expand_specs),
        Json::String(text) => {
            if let Some(spec) = text.strip_prefix("batch:") {
                *text = to_hex(&build(spec).with_context(|| format!("batch:{spec}"))?);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn build(spec: &str) -> Result<Vec<u8>> {
    let spec: Vec<(&str, &str)> = spec
        .split(',')
        .filter(|w| !w.is_empty())
        .map(|w| w.split_once('=').unwrap_or((w, "")))
        .collect();
    let get = |name: &str| spec.iter().find(|w| w.0 == name).map(|w| w.1);
    let codec = match get("codec") {
        None => Compression::None,
        Some("gzip") => Compression::Gzip,
        Some("snappy") => Compression::Snappy,
        Some("lz4") => Compression::Lz4,
        Some("zstd") => Compression::Zstd,
        Some(other) => bail!("unknown codec {other}"),
    };
    let mut builder = BatchBuilder::new(codec);
    if let Some(producer) = get("producer") {
        let mut numbers = producer.split(':').map(str::parse::<i64>);
        let mut next = || numbers.next().context("producer=ID:EPOCH:SEQUENCE");
        let id = next()??;
        let epoch = next()??;
        let sequence = next()??;
        builder = builder.producer(
            ProducerId::from_wire(id).context("producer id")?,
            ProducerEpoch::from_wire(i16::try_from(epoch)?).context("epoch")?,
            Sequence(u32::try_from(sequence)?),
        );
    }
    if get("transactional").is_some() {
        builder = builder.transactional();
    }
    if get("control").is_some() {
        builder = builder.control();
    }
    let time: i64 = get("time").unwrap_or("1700000000000").parse()?;
    let value = "v".repeat(get("size").unwrap_or("5").parse()?);
    for number in 0..get("count").unwrap_or("1").parse::<i64>()? {
        builder.push_pair(
            Timestamp(time + number),
            get("key").map(str::as_bytes),
            Some(value.as_bytes()),
        );
    }
    let mut bytes = builder.build()?.to_vec();
    for (_, patch) in spec.iter().filter(|w| w.0 == "set") {
        apply_patch(&mut bytes, patch)?;
    }
    if let Some(cut) = get("cut") {
        bytes.truncate(bytes.len() - cut.parse::<usize>()?);
    }
    if get("twice").is_some() {
        bytes.extend(bytes.clone());
    }
    Ok(bytes)
}

fn apply_patch(bytes: &mut [u8], patch: &str) -> Result<()> {
    let (at, hex) = patch.split_once(':').context("set=AT:HEX")?;
    let at = at.parse::<usize>()?;
    let new = from_hex(hex);
    bytes
        .get_mut(at..at + new.len())
        .context("the patch is outside the batch")?
        .copy_from_slice(&new);
    if at != CRC_AT {
        let crc = crc32c(&bytes[CRC_COVERS_FROM..]);
        bytes[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    }
    Ok(())
}

/// Builds a batch from another batch's header and from records already compressed with the codec id `codec`.
///
/// # Errors
/// Fails if the batch is too long for its length field.
pub fn with_compressed_records(header: &[u8], codec: u8, compressed: &[u8]) -> Result<Vec<u8>> {
    let mut bytes = [header, compressed].concat();
    let length = i32::try_from(bytes.len() - LENGTH_COUNTS_FROM)?;
    bytes[LENGTH_AT..LENGTH_COUNTS_FROM].copy_from_slice(&length.to_be_bytes());
    apply_patch(&mut bytes, &format!("22:{codec:02x}"))?;
    Ok(bytes)
}

/// Bitwise CRC-32C: slow, but independent of the code under test.
fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
        }
    }
    !crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_crc32c() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn patching_a_batch_recomputes_its_checksum() {
        let plain = build("count=2").unwrap();
        let patched = build("count=2,set=57:00000002").unwrap();
        assert_eq!(plain, patched);
        assert_ne!(plain, build("count=2,set=17:00000000").unwrap());
    }
}
