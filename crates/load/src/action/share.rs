//! A VU that is a member of a share group: it acquires records, and accepts or releases each of them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ottla_client::{
    Acknowledgement, Admin, AlterOp, Client, ClientError, ConfigAlteration, ConfigResource,
    ConsumedRecord, OffsetSpec, ResourceType, ShareConsumer,
};

use super::reader::record_received;
use super::{RunContext, take_surplus};
use crate::check::share_group::{OffsetSets, has_backlog};
use crate::dispatch::ScenarioRunner;
use crate::metric::Metric;
use crate::plan::Scenario;
use crate::topics::{POLL_INTERVAL, list_offsets};

pub(super) struct ShareWorker {
    runner: Arc<ScenarioRunner>,
    client: Client,
    /// `None` until the first iteration, so that the VU does not join before the scenario starts.
    member: Option<ShareConsumer>,
    release_rate: f64,
    /// Grows by `release_rate` per first delivery. When it reaches 1, the record is released.
    release_accumulator: f64,
}

/// Makes a group that the run names itself start at the earliest offset (`AlterOp::Set`), or removes that config
/// (`AlterOp::Delete`). The config of a group that the file names is left as it is.
pub(crate) async fn configure_share_group(
    admin: &Admin,
    shared: &RunContext,
    scenario: &Scenario,
    op: AlterOp,
) -> Result<(), ClientError> {
    if !scenario.owns_share_group() {
        return Ok(());
    }
    let value = (op == AlterOp::Set).then(|| "earliest".to_owned());
    let change = ConfigAlteration { name: "share.auto.offset.reset".to_owned(), op, value };
    let group = ConfigResource::new(ResourceType::Group, shared.group_id(scenario));
    admin.alter_configs(&group, &[change], false).await
}

impl ShareWorker {
    pub(super) fn new(runner: &Arc<ScenarioRunner>, release_rate: f64) -> Self {
        let client = Client::new(runner.settings.client.clone());
        Self {
            runner: Arc::clone(runner),
            client,
            member: None,
            release_rate,
            release_accumulator: 0.0,
        }
    }

    pub(super) async fn run_iteration(&mut self) -> Result<(), ClientError> {
        let mut received_before_end = self.received();
        while !take_surplus(&self.runner) {
            let has_records = self.process_records().await?;
            let received = self.received();
            if !self.runner.is_ending() {
                received_before_end = received;
                continue;
            }
            // The first assignment takes a heartbeat interval, which may be longer than the scenario.
            let is_progressing = has_records || received_before_end < received;
            if is_progressing || (received > 0 && self.is_idle().await?) {
                break;
            }
        }
        Ok(())
    }

    /// The number of records that all VUs have received.
    fn received(&self) -> u64 {
        self.runner.records.lock().received
    }

    /// Asks the leaders, because an empty poll does not tell an idle topic from a stalled one.
    async fn is_idle(&self) -> Result<bool, ClientError> {
        if self.runner.scenario.owns_share_group() {
            return Ok(!has_backlog(&self.runner, &self.client).await?);
        }
        // Members outside of this scenario may get the remaining records.
        let admin = Admin::new(self.client.clone());
        for topic in &self.runner.scenario.topics {
            list_offsets(&admin, topic, OffsetSpec::Latest).await?;
        }
        Ok(true)
    }

    /// Polls once and acknowledges the records. Returns whether there were any.
    async fn process_records(&mut self) -> Result<bool, ClientError> {
        let runner = &*self.runner;
        let member = self.member.get_or_insert_with(|| {
            let group = runner.shared.group_id(&runner.scenario);
            let topics = runner.scenario.topics.clone();
            ShareConsumer::new(self.client.clone(), &group, topics, runner.settings.share.clone())
        });

        let records = member.poll(POLL_INTERVAL).await?;
        record_received(runner, records.iter().map(|it| &it.record), None);
        let redeliveries = records.iter().filter(|it| it.deliveries > 1).count() as u64;
        runner.meter.lock().increment_counter(Metric::Redeliveries, runner.now(), redeliveries);

        // A redelivery of an accepted record fails the iteration only after the records are acknowledged.
        let redelivery_check = check_not_accepted(
            &runner.accepted.lock().confirmed,
            records.iter().map(|it| &it.record),
        );

        let mut accepted = Vec::new();
        for shared in &records {
            // Only first deliveries are released, which keeps a record below the delivery count limit.
            let rate = if shared.deliveries == 1 { self.release_rate } else { 0.0 };
            self.release_accumulator = self.release_accumulator.fract() + rate;
            let should_accept = self.release_accumulator < 1.0;

            let record = &shared.record;
            let key = (Arc::clone(&record.topic), record.partition, record.offset.0);
            if should_accept {
                if shared.deliveries > 1 {
                    runner.accepted.lock().released.remove(&key);
                }
                member.acknowledge(shared, Acknowledgement::Accept);
                accepted.push(record);
            } else {
                runner.accepted.lock().released.insert(key);
                member.acknowledge(shared, Acknowledgement::Release);
            }
        }

        // Note the offsets before the commit too: if it fails, the broker may still have stored the acknowledgements.
        insert_offsets(&mut runner.accepted.lock().sent, &accepted);
        member.commit().await?;
        runner.surplus.fetch_add(accepted.len() as u64, Relaxed);
        insert_offsets(&mut runner.accepted.lock().confirmed, &accepted);

        redelivery_check?;
        Ok(!records.is_empty())
    }

    pub(super) async fn close(self) {
        if let Some(member) = self.member
            && let Err(error) = member.close().await
        {
            self.runner.record_error(&error);
        }
    }
}

fn insert_offsets(offsets: &mut OffsetSets, records: &[&ConsumedRecord]) {
    for record in records {
        let partition = offsets.entry((Arc::clone(&record.topic), record.partition)).or_default();
        partition.insert(record.offset.0..record.offset.0 + 1);
    }
}

fn check_not_accepted<'a>(
    accepted: &OffsetSets,
    mut records: impl Iterator<Item = &'a ConsumedRecord>,
) -> Result<(), ClientError> {
    let redelivered = records.find(|record| {
        let partition = accepted.get(&(Arc::clone(&record.topic), record.partition));
        partition.is_some_and(|offsets| offsets.contains(record.offset.0))
    });
    redelivered.map_or(Ok(()), |it| {
        Err(ClientError::Invalid(format!(
            "the record at offset {} of {}-{} was redelivered after it was accepted",
            it.offset, it.topic, it.partition
        )))
    })
}

#[cfg(test)]
mod tests {
    use ottla_types::{Offset, PartitionIndex};

    use super::*;

    #[test]
    fn redelivery_of_an_accepted_record_is_an_error() {
        let mut accepted = OffsetSets::new();
        accepted.entry(("t".into(), PartitionIndex(0))).or_default().insert(3..5);
        let is_ok = |(partition, offset)| {
            let record = ConsumedRecord::new("t", PartitionIndex(partition), Offset(offset));
            check_not_accepted(&accepted, [&record].into_iter()).is_ok()
        };
        assert_eq!([(0, 2), (0, 4), (0, 5), (1, 4)].map(is_ok), [true, false, true, true]);
    }
}
