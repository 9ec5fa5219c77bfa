//! `ottla consume`: prints records, standalone or as a member of a consumer group or share group.

mod decode;
mod group;
pub(crate) mod output;
mod range;
mod share;
mod standalone;
mod subscription;
mod waits;

use std::collections::VecDeque;
use std::time::Duration;

use clap::Args;
use decode::{DecodedParts, RecordDecoder};
use ottla_admin::suggest::is_missing;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{EnforcedSignals, Outage};
use ottla_client::{
    Admin, ClientError, ConsumedRecord, EndOffsets, GroupConsumer, OffsetSpec, PendingOperation,
    Settings, TopicPartition,
};
use ottla_types::Offset;
use output::Printer;
use range::{OffsetRange, Position};
use share::{AckType, ShareRun};
use standalone::Standalone;
use subscription::Subscription;
use waits::IdleTimer;

use super::group::report_new_group;
use crate::args::ConnectionArgs;
use crate::connect::{build_settings, start_client};
use crate::format::RecordFormat;
use crate::output::OutputFormat;
use crate::registry_args::RegistryArgs;
use crate::terminal::Terminal;

/// Arguments of `ottla consume`.
#[derive(Debug, Args)]
// Here, -r is --regex.
#[command(mut_arg("registry", |arg| arg.short(None)))]
pub(crate) struct ConsumeArgs {
    /// Topics to consume
    #[arg(required = true)]
    topics: Vec<String>,
    /// Treat the topics as regular expressions that match whole names; also consumes topics that are created later
    #[arg(short, long, conflicts_with = "partitions")]
    regex: bool,
    /// Start at the earliest offset instead of the latest; with --group, committed offsets take precedence
    #[arg(long)]
    from_beginning: bool,
    /// Where to start in each partition: beginning, end, an offset, +N (beginning + N), -N (end - N) or @TIME, such as
    /// @2024-01-31T10:00 or @-2h; with START:END, exit before END, as in 10:20, -10:end or @-2h:-1h
    #[arg(
        long,
        value_name = "WHERE",
        conflicts_with_all = ["from_beginning", "group"],
        allow_hyphen_values = true
    )]
    offset: Option<String>,
    /// Only consume this partition, or these, as in 0,1 (repeatable)
    #[arg(
        short,
        long = "partition",
        alias = "partitions",
        value_delimiter = ',',
        value_name = "N",
        conflicts_with = "group"
    )]
    partitions: Vec<u32>,
    /// Join this consumer group and commit offsets; cannot be combined with --offset or --partition
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,
    /// Join this share group and acknowledge each printed record; the group's configs set the start and isolation level
    #[arg(
        long,
        value_name = "GROUP",
        conflicts_with_all = ["regex", "from_beginning", "offset", "partitions", "group", "read_committed"]
    )]
    share_group: Option<String>,
    /// How a share group member acknowledges records
    #[arg(long, value_enum, default_value_t, value_name = "TYPE", requires = "share_group")]
    ack: AckType,
    /// Record format for text output: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %T timestamp, \n
    /// newline, \t tab
    #[arg(short, long, default_value = DEFAULT_FORMAT, value_name = "FORMAT")]
    format: String,
    /// Exit after this many records
    #[arg(short, long, value_name = "N", visible_short_alias = 'n', alias = "num")]
    count: Option<u64>,
    /// Exit on reaching the end of the log, or fail if a partition is unavailable for `--timeout` seconds; by default,
    /// wait for new records and retry through outages
    #[arg(short, long)]
    exit_at_end: bool,
    /// Skip records of aborted transactions, and wait for open transactions to end
    #[arg(long)]
    read_committed: bool,
    /// Print keys and values that have a schema id as JSON, with their schemas from the registry
    #[arg(long, value_enum, value_name = "PART", num_args = 0..=1, require_equals = true, default_missing_value = "both")]
    decode: Option<DecodedParts>,
    #[command(flatten)]
    registry: RegistryArgs,
}

impl ConsumeArgs {
    fn record_limit(&self) -> usize {
        self.count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
    }

    /// The client configs, overridden by the options.
    fn settings(
        &self,
        connection: &ConnectionArgs,
        terminal: Terminal,
    ) -> Result<Settings, Failure> {
        let mut settings = build_settings(connection)?;
        settings.consumer.read_committed |= self.read_committed;
        if self.from_beginning {
            settings.consumer.reset = Some(OffsetSpec::Earliest);
        }
        let protocol = self.group.as_ref().map(|_| settings.group.protocol);
        group::check_configs(&connection.configs.properties, protocol, terminal)?;
        Ok(settings)
    }

    fn range(&self, reset: Option<OffsetSpec>) -> Result<OffsetRange, Failure> {
        match (&self.offset, reset) {
            (Some(text), _) => OffsetRange::parse(text),
            (None, Some(OffsetSpec::Earliest)) => {
                Ok(OffsetRange { start: Position::Earliest, end: None })
            }
            (None, _) => Ok(OffsetRange { start: Position::Latest, end: None }),
        }
    }

    fn printer(&self, terminal: Terminal) -> Result<Printer, Failure> {
        let format = RecordFormat::parse(&self.format)?;
        if self.format != DEFAULT_FORMAT && terminal.format() != OutputFormat::Text {
            terminal.warn("--format has no effect on JSON or YAML output");
        } else if let Some(warning) = crate::spellings::format_warning(&self.format) {
            terminal.warn(warning);
        }
        Ok(Printer::new(format, terminal))
    }

    async fn decoder(
        &self,
        connection: &ConnectionArgs,
        terminal: Terminal,
    ) -> Result<Option<RecordDecoder>, Failure> {
        let Some(parts) = self.decode else {
            return self.registry.reject_unused("--decode").map(|()| None);
        };
        Ok(Some(RecordDecoder::new(parts, self.registry.client(connection, terminal).await?)))
    }

    fn is_bounded(&self, range: &OffsetRange) -> bool {
        self.exit_at_end || range.end.is_some()
    }
}

pub(crate) async fn run(
    args: ConsumeArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut printer = args.printer(terminal)?;
    let settings = args.settings(connection, terminal)?;
    let range = args.range(settings.consumer.reset)?;
    printer.decoder = Box::pin(args.decoder(connection, terminal)).await?;

    let admin = &Admin::new(start_client(settings.client.clone(), connection));
    let subscription = &Subscription::resolve(admin, &args, !args.is_bounded(&range)).await?;
    if let Some(group) = args.group.as_ref().or(args.share_group.as_ref()) {
        // Fail after `--timeout` if the group has no coordinator, instead of waiting forever.
        admin.client().connect_to_coordinator(group).await?;
        report_new_group(admin, group, "creating it", terminal).await;
    }
    if let Some(group) = &args.share_group {
        let share = ShareRun { admin, args: &args, group, subscription, terminal };
        return printer.finish(share.run(settings.share, &printer).await?);
    }
    let run = ConsumeRun::start(admin, &args, subscription, &range, settings, terminal).await?;
    printer.finish(run.run_until_signal(&printer).await?)
}

/// A running standalone consumer or consumer group member.
struct ConsumeRun<'a> {
    admin: &'a Admin,
    args: &'a ConsumeArgs,
    subscription: &'a Subscription,
    source: RecordSource,
    /// The rest of the latest poll.
    unprinted: VecDeque<ConsumedRecord>,
    outage: Outage,
    read_committed: bool,
    /// Whether the existing records are skipped only because no option says where to start.
    starts_at_end: bool,
    terminal: Terminal,
}

impl<'a> ConsumeRun<'a> {
    async fn start(
        admin: &'a Admin,
        args: &'a ConsumeArgs,
        subscription: &'a Subscription,
        range: &OffsetRange,
        settings: Settings,
        terminal: Terminal,
    ) -> Result<Self, Failure> {
        let starts_at_end =
            args.offset.is_none() && range.start == Position::Latest && args.group.is_none();
        if starts_at_end && args.exit_at_end {
            terminal.warn(
                "consuming starts at the end of the log; add --from-beginning for existing records",
            );
        }

        let read_committed = settings.consumer.read_committed;
        let source = if let Some(name) = &args.group {
            let member = group::join(admin, name, subscription, settings, terminal);
            RecordSource::GroupMember(Box::new(member))
        } else {
            let partitions = &args.partitions;
            let options = settings.consumer;
            let standalone =
                Standalone::new(admin, subscription, partitions, range, options, terminal);
            RecordSource::Standalone(Box::new(standalone.await?))
        };

        // A bounded command must terminate, so outages are limited by the timeout.
        let outage =
            Outage::new(args.is_bounded(range).then(|| admin.client().options().api_timeout));
        Ok(Self {
            admin,
            args,
            subscription,
            source,
            unprinted: VecDeque::new(),
            outage,
            read_committed,
            starts_at_end,
            terminal,
        })
    }

    /// Prints records until the command is done or interrupted, and then leaves the group.
    async fn run_until_signal(mut self, printer: &Printer) -> Result<Exit, Failure> {
        let mut signals = EnforcedSignals::new()?;
        let result = tokio::select! {
            result = self.print_records(printer) => result,
            _ = signals.next() => Ok(Exit::Interrupted),
        };
        if let RecordSource::GroupMember(mut member) = self.source {
            // The offsets of records that were not printed must not be committed.
            for record in self.unprinted.iter().rev() {
                member.rewind(&record.topic, record.partition, record.offset);
            }

            let leave_result = member.leave().await;
            if result.is_ok() {
                leave_result?;
            }
        }
        result
    }

    /// Cancel-safe: a received record stays in `unprinted` until it is printed.
    async fn print_records(&mut self, printer: &Printer) -> Result<Exit, Failure> {
        let mut remaining = self.args.record_limit();
        let mut idle = IdleTimer::new();
        let mut cached_ends = None;
        while remaining > 0 && !self.source.is_finished() {
            // With a backlog the poll never waits, and a signal would not be seen.
            tokio::task::yield_now().await;

            self.unprinted = self.poll().await?.into();
            let has_records = !self.unprinted.is_empty();
            remaining -= self.print_up_to(remaining, printer).await?;

            if !has_records && let RecordSource::Standalone(standalone) = &self.source {
                standalone.check_range_exists(self.admin).await?;
            }
            if self.args.exit_at_end && self.source.has_reached_end(&mut cached_ends).await? {
                break;
            }

            if let Some(stall) = self.source.stall_reason() {
                if self.outage.has_timed_out(stall.since.into_std()) {
                    return Err(Failure::new(Exit::Connection, format!("gave up {stall}")));
                }
            } else if idle.is_due(has_records) {
                self.report_wait(&mut idle).await;
            }
        }
        Ok(Exit::Ok)
    }

    /// Prints at most `limit` of the unprinted records, and returns their number.
    async fn print_up_to(&mut self, limit: usize, printer: &Printer) -> Result<usize, Failure> {
        let wanted = self.unprinted.len().min(limit);
        let mut left = wanted;

        while left > 0 {
            let records = self.unprinted.iter().take(left).map(|record| (record, None));
            let printed = printer.print_batch(records).await?;

            self.unprinted.drain(..printed);
            left -= printed;
        }
        Ok(wanted)
    }

    /// Polls for records. If no broker is reachable, backs off and returns no records.
    async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, Failure> {
        let terminal = self.terminal;
        let polled = match &mut self.source {
            RecordSource::Standalone(standalone) => {
                standalone.poll(self.subscription, terminal).await
            }
            RecordSource::GroupMember(member) => member.poll(POLL_TIMEOUT).await,
        };
        self.report_resets()?;
        match polled {
            Ok(records) => {
                // The outage is over only once the partition leaders have responded.
                if self.source.stall_reason().is_none() && self.outage.reset() {
                    terminal.warn("reconnected");
                }
                Ok(records)
            }
            Err(error) if error.is_outage() => {
                self.outage.back_off(error, |text| terminal.warn(text)).await?;
                Ok(Vec::new())
            }
            // A deleted topic stops matching the pattern at the next refresh or rebalance.
            Err(error) if self.subscription.pattern.is_some() && is_missing(error.code()) => {
                tokio::time::sleep(DELETED_TOPIC_BACKOFF).await;
                Ok(Vec::new())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Warns of skipped or repeated offsets. A range fails instead, because its output would be incomplete.
    fn report_resets(&mut self) -> Result<(), Failure> {
        let (resets, has_range) = match &mut self.source {
            RecordSource::Standalone(it) => (it.consumer.take_resets(), it.has_range()),
            RecordSource::GroupMember(member) => (member.take_resets(), false),
        };
        if has_range && let Some(reset) = resets.first() {
            return Err(Failure::new(Exit::Failed, format!("the range is incomplete: {reset}")));
        }

        resets.iter().for_each(|reset| self.terminal.warn(reset.to_string()));
        Ok(())
    }

    async fn report_wait(&self, idle: &mut IdleTimer) {
        let reason =
            waits::find_reason(self.admin, &self.source, self.subscription, self.read_committed);
        // A group member must get back to polling, and the polls report connection errors.
        let reason = match tokio::time::timeout(POLL_TIMEOUT, reason).await {
            Ok(Ok(Some(reason))) => reason,
            Ok(Ok(None)) if !idle.has_seen_records() && self.source.is_at_end() => {
                let hint = if self.starts_at_end {
                    "; --from-beginning includes existing ones"
                } else {
                    ""
                };
                format!("new records at the end of the log{hint}")
            }
            _ => return,
        };
        idle.report_once(format!("still waiting for {reason}"), self.terminal);
    }
}

enum RecordSource {
    Standalone(Box<Standalone>),
    GroupMember(Box<GroupConsumer>),
}

impl RecordSource {
    /// Why some partitions cannot be read at the moment; others may still be readable.
    fn stall_reason(&self) -> Option<PendingOperation> {
        match self {
            Self::Standalone(standalone) => standalone.consumer.fetch_stall(),
            Self::GroupMember(member) => member.fetch_stall(),
        }
    }

    /// The next offset of each partition.
    fn positions(&self) -> Vec<(TopicPartition, Offset)> {
        let position =
            |(topic, index, next): (&str, _, _)| (TopicPartition::new(topic, index), next);
        match self {
            Self::Standalone(standalone) => standalone.consumer.positions().map(position).collect(),
            Self::GroupMember(member) => member.positions().map(position).collect(),
        }
    }

    /// Whether the end of the requested range was reached.
    fn is_finished(&self) -> bool {
        matches!(self, Self::Standalone(standalone) if standalone.is_finished())
    }

    fn is_at_end(&self) -> bool {
        match self {
            Self::Standalone(standalone) => standalone.consumer.is_at_end(),
            Self::GroupMember(member) => member.is_at_end(),
        }
    }

    /// Whether all records up to the end offsets have been returned. Running out of records does not prove this,
    /// because an acknowledged record is invisible until it is synced. The end offsets are looked up once, when the
    /// consumer first runs out of records, and cached in `ends`.
    async fn has_reached_end(&self, ends: &mut Option<EndOffsets>) -> Result<bool, ClientError> {
        if !self.is_at_end() {
            return Ok(false);
        }
        let ends = match ends {
            Some(ends) => ends,
            None => {
                let fetched = match self {
                    Self::Standalone(standalone) => standalone.consumer.fetch_end_offsets().await,
                    Self::GroupMember(member) => member.fetch_end_offsets().await,
                };
                match fetched {
                    // The next poll reports the error.
                    Err(error) if error.is_outage() => return Ok(false),
                    fetched => ends.insert(fetched?),
                }
            }
        };
        Ok(match self {
            Self::Standalone(standalone) => standalone.consumer.has_read_up_to(ends),
            Self::GroupMember(member) => member.has_read_up_to(ends),
        })
    }
}

const DELETED_TOPIC_BACKOFF: Duration = Duration::from_millis(100);

const DEFAULT_FORMAT: &str = "%v\\n";

/// Timeout of one poll; Ctrl-C interrupts the poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
