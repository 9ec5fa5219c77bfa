//! Consuming as a share group member: each record is acknowledged after it is printed.

use clap::ValueEnum;
use ottla_admin::suggest::is_missing;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::EnforcedSignals;
use ottla_cli_support::offset_reset::{LeaderlessPolicy, lookup_offsets};
use ottla_client::{Acknowledgement, Admin, ClientError, OffsetSpec, ShareConsumer, ShareOptions};

use super::output::Printer;
use super::subscription::Subscription;
use super::waits::{IdleTimer, find_missing_topic};
use super::{ConsumeArgs, POLL_TIMEOUT};
use crate::terminal::Terminal;

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(super) enum AckType {
    /// The record is processed
    #[default]
    Accept,
    /// The record is delivered again, up to the group's delivery limit
    Release,
    /// The record cannot be processed, and is not delivered again
    Reject,
}

pub(super) struct ShareRun<'a> {
    pub(super) admin: &'a Admin,
    pub(super) args: &'a ConsumeArgs,
    pub(super) group: &'a str,
    pub(super) subscription: &'a Subscription,
    pub(super) terminal: Terminal,
}

impl ShareRun<'_> {
    pub(super) async fn run(
        &self,
        mut options: ShareOptions,
        printer: &Printer,
    ) -> Result<Exit, Failure> {
        if let Some(count) = self.args.count {
            // Acquiring a record counts as a delivery, even if the record is not printed.
            options.max_records =
                options.max_records.min(u32::try_from(count).unwrap_or(u32::MAX)).max(1);
            options.is_record_limit = true;
        }

        let mut signals = EnforcedSignals::new()?;
        let client = self.admin.client().clone();
        let mut consumer =
            ShareConsumer::new(client, self.group, self.subscription.names(), options);
        let result = tokio::select! {
            result = self.print_records(&mut consumer, printer) => result,
            _ = signals.next() => Ok(Exit::Interrupted),
        };

        tokio::select! {
            closed = consumer.close() => match closed {
                // The error may be old: a leader may have failed at any time during the run.
                Err(error) if error.is_retriable() || error.is_connection_failure() => {
                    self.terminal.warn("some acknowledgements were not confirmed, because a leader failed or moved; their records may be delivered again");
                    result
                }
                closed => result.and_then(|exit| Ok(closed.map(|()| exit)?)),
            },
            _ = signals.next() => Ok(Exit::Interrupted),
        }
    }

    async fn print_records(
        &self,
        consumer: &mut ShareConsumer,
        printer: &Printer,
    ) -> Result<Exit, Failure> {
        let acknowledgement = match self.args.ack {
            AckType::Accept => Acknowledgement::Accept,
            AckType::Release => Acknowledgement::Release,
            AckType::Reject => Acknowledgement::Reject,
        };
        let mut remaining = self.args.record_limit();
        let mut idle = IdleTimer::new();
        while remaining > 0 {
            // With a backlog the poll never waits, and a signal would not be seen.
            tokio::task::yield_now().await;
            let mut records = consumer.poll(POLL_TIMEOUT).await?;
            records.truncate(remaining);
            remaining -= records.len();

            let mut unprinted = records.as_slice();
            while !unprinted.is_empty() {
                let batch = unprinted.iter().map(|it| (&it.record, Some(it.deliveries)));
                let (printed, rest) = unprinted.split_at(printer.print_batch(batch).await?);

                printed.iter().for_each(|record| consumer.acknowledge(record, acknowledgement));
                unprinted = rest;
            }

            if records.is_empty() && self.args.exit_at_end && self.is_drained().await? {
                break;
            }
            if idle.is_due(!records.is_empty()) {
                self.report_wait(&mut idle).await;
            }
        }
        Ok(Exit::Ok)
    }

    async fn report_wait(&self, idle: &mut IdleTimer) {
        let missing = find_missing_topic(self.admin, self.subscription);
        let reason = match tokio::time::timeout(POLL_TIMEOUT, missing).await {
            Ok(Ok(Some(topic))) => topic,
            Ok(Ok(None)) if self.args.exit_at_end || !idle.has_seen_records() => {
                format!(
                    "records that share group {} has not processed and no other member holds",
                    self.group
                )
            }
            Ok(Err(error)) => format!("the brokers: {error}"),
            _ => return,
        };
        idle.report_once(format!("still waiting for {reason}"), self.terminal);
    }

    /// Whether the group has no unprocessed record in the topics. An empty poll does not prove this, because the
    /// member may not have its assignment yet.
    async fn is_drained(&self) -> Result<bool, ClientError> {
        let offsets = match self.admin.share_group_offsets(self.group).await {
            Err(error) if is_missing(error.code()) => return Ok(false),
            offsets => offsets?,
        };
        let topics = self.subscription.topics.iter();
        let partitions: Vec<_> = topics
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.clone(), it.index)))
            .collect();
        let ends =
            lookup_offsets(self.admin, &partitions, OffsetSpec::Latest, LeaderlessPolicy::Fail)
                .await?;
        Ok(ends.iter().all(|(key, end)| match offsets.get(key) {
            Some(offset) => offset.lag == Some(0) || *end <= offset.start,
            None => end.0 == 0,
        }))
    }
}
