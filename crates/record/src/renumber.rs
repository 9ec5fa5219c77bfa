//! Corrects the offsets of the records in a producer's batch.
//!
//! Some old clients give all records of a batch the same offset, or start at 1. As in Kafka, the leader corrects the
//! offsets when it rewrites the records; nothing else in the records changes.

use ottla_codec::{DecodeError, Sink, Writer, varint_len};

use crate::batch::Batch;
use crate::builder::assemble_batch;
use crate::compress::{DecompressLimits, decompress};
use crate::error::{BatchError, BuildError};
use crate::header::Compression;
use crate::rewrite::{negative_length_error, read_varint, read_varlong, take_bytes};

impl Batch {
    /// An uncompressed copy of the batch, with the offset deltas renumbered 0, 1, 2 and so on.
    ///
    /// # Errors
    /// The outer error means that this batch is invalid; the inner one, that the new batch could not be built.
    pub fn renumbered(
        &self,
        limits: &DecompressLimits,
    ) -> Result<Result<Self, BuildError>, BatchError> {
        let body = decompress(self.header().compression()?, &self.body(), limits)?;
        let mut rest = &body[..];
        let mut records = Writer::default();
        for index in 0..self.header().record_count {
            write_renumbered(&mut rest, index, &mut records)
                .map_err(|source| BatchError::Record { index, source })?;
        }
        let mut header = *self.header();
        header.attributes = header.attributes.with_compression(Compression::None);
        match assemble_batch(header, &records.into_bytes()) {
            Ok(bytes) => Self::parse(bytes).map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }
}

fn write_renumbered(rest: &mut &[u8], index: u32, out: &mut Writer) -> Result<(), DecodeError> {
    let size = read_varint(rest, "record size")?;
    let size = usize::try_from(size).map_err(|_| negative_length_error("record size", size))?;
    let record = take_bytes(rest, size, "record")?;

    let mut fields = record;
    take_bytes(&mut fields, 1, "record attributes")?;
    read_varlong(&mut fields, "record timestamp delta")?;
    let prefix = record.get(..record.len() - fields.len()).unwrap_or_default();
    read_varint(&mut fields, "record offset delta")?;

    let index = index.cast_signed();
    let size = prefix.len() + varint_len(index) + fields.len();
    // The `i32::MAX` fallback never reaches a log, because building a batch above 2 GiB fails.
    out.put_varint(i32::try_from(size).unwrap_or(i32::MAX));
    out.put(prefix);
    out.put_varint(index);
    out.put(fields);
    Ok(())
}
