//! Corrects the offsets of the records in a producer's batch.
//!
//! Some old clients give all records of a batch the same offset, or start at 1. Kafka's leader
//! corrects that when it rewrites the records, and so does Ottla; nothing else in the records
//! changes.

use ottla_codec::{DecodeError, Sink, Writer, varint_len};

use crate::batch::Batch;
use crate::builder::assemble_batch;
use crate::compress::{DecompressLimits, decompress};
use crate::error::{BatchError, BuildError};
use crate::header::Compression;
use crate::rewrite::{negative_length, take, varint, varlong};

impl Batch {
    /// The same batch without compression, with record offsets that start at 0.
    ///
    /// # Errors
    /// The outer error is for invalid data, the inner one for building the new batch.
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
    let size = varint(rest, "record size")?;
    let size = usize::try_from(size).map_err(|_| negative_length("record size", size))?;
    let record = take(rest, size, "record")?;
    let mut fields = record;
    take(&mut fields, 1, "record attributes")?;
    varlong(&mut fields, "record timestamp delta")?;
    let prefix = record.get(..record.len() - fields.len()).unwrap_or_default();
    varint(&mut fields, "record offset delta")?;
    let index = index.cast_signed();
    let size = prefix.len() + varint_len(index) + fields.len();
    // The builder rejects a batch above 2 GiB, so a saturated length is never written.
    out.put_varint(i32::try_from(size).unwrap_or(i32::MAX));
    out.put(prefix);
    out.put_varint(index);
    out.put(fields);
    Ok(())
}
