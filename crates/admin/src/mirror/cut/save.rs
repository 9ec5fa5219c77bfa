//! Saves the records that a cut discards, unless their transaction was aborted.

use std::collections::BTreeMap;

use ottla_client::{Admin, ConsumedRecord};
use ottla_record::{Batch, ControlType, DecompressLimits};
use ottla_types::{Offset, PartitionIndex, ProducerId};

use super::{CutReport, PartitionCut};
use crate::mirror::batches::RemoteLog;
use crate::mirror::compare::read_records;
use crate::{Exit, Failure};

/// Marks a saved record whose transaction may or may not have been committed.
pub const UNDECIDED_HEADER: &str = "ottla-undecided";

/// Where saved records go.
pub trait RecordSink {
    /// Writes a record.
    fn write(&mut self, record: &ConsumedRecord) -> Result<(), Failure>;

    /// Makes the records durable, and returns the file's name if there are any.
    fn finish(&mut self) -> Result<Option<String>, Failure>;
}

/// Whether the marker of a producer at an offset commits.
type Markers = BTreeMap<(ProducerId, Offset), bool>;

pub(super) async fn save_records(
    admin: &Admin,
    cut: &PartitionCut,
    sink: &mut dyn RecordSink,
    report: &mut CutReport,
) -> Result<(), Failure> {
    let log = RemoteLog::on_this_cluster(admin, &cut.topic, PartitionIndex(cut.partition));
    let saves_oldest = cut.discards_older();
    let first =
        cut.aborted_on_source.iter().map(|it| it.first_offset).fold(cut.diverges_at, u64::min);
    let offsets =
        Offset(if saves_oldest { 0 } else { first }.max(cut.log_start))..Offset(cut.log_end);

    let mut markers = None;
    let mut reader = log.read(offsets.clone());
    while let Some(batch) = reader.next().await? {
        let header = *batch.header();
        let producer = if header.attributes.is_transactional() { header.producer_id } else { None };
        let is_aborted_on_source = cut.aborted_on_source.iter().any(|it| {
            Some(ProducerId(it.producer_id)) == producer && it.first_offset <= header.base_offset.0
        });
        let is_discarded = |offset: Offset| {
            is_aborted_on_source
                || cut.diverges_at <= offset.0
                || (saves_oldest && offset.0 < cut.saves_before)
        };

        let mut records = read_records(&batch)?;
        records.retain(|record| offsets.contains(&record.offset) && is_discarded(record.offset));

        let mut is_undecided = false;
        if !records.is_empty()
            && let Some(producer) = producer
        {
            if markers.is_none() {
                markers = Some(read_markers(log, header.base_offset..offsets.end).await?);
            }
            let next =
                markers.as_ref().and_then(|it| it.range((producer, header.base_offset)..).next());
            match next.filter(|((id, _), _)| *id == producer) {
                Some((_, true)) => {}
                Some((_, false)) => {
                    report.aborted_records += records.len() as u64;
                    continue;
                }
                None => is_undecided = true,
            }
        }

        for record in records {
            let mut saved = ConsumedRecord::new(&cut.topic, log.index, record.offset);
            saved.timestamp = record.timestamp;
            saved.key = record.key;
            saved.value = record.value;
            saved.headers = record.headers.into_iter().map(|it| (it.key, it.value)).collect();
            if is_undecided {
                saved.headers.push((UNDECIDED_HEADER.into(), None));
                report.undecided_records += 1;
            }

            sink.write(&saved)?;
            report.saved_records += 1;
        }
    }
    Ok(())
}

async fn read_markers(
    log: RemoteLog<'_>,
    offsets: std::ops::Range<Offset>,
) -> Result<Markers, Failure> {
    let mut markers = Markers::new();
    let mut reader = log.read(offsets);

    while let Some(batch) = reader.next().await? {
        let header = batch.header();
        if header.attributes.is_control()
            && let Some(producer) = header.producer_id
        {
            let kind = control_type(&batch).map_err(|error| {
                Failure::new(
                    Exit::Failed,
                    format!("corrupt marker at offset {}: {error}", header.base_offset),
                )
            })?;
            markers.extend(
                kind.map(|kind| ((producer, header.base_offset), kind == ControlType::Commit)),
            );
        }
    }
    Ok(markers)
}

/// `None` if compaction has removed the marker's record.
fn control_type(batch: &Batch) -> Result<Option<ControlType>, ottla_record::BatchError> {
    let record = batch.records(&DecompressLimits::default())?.next().transpose()?;
    record.as_ref().map(ControlType::of).transpose()
}
