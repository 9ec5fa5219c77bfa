//! `kafka-console-consumer`.
//!
//! Without `--group`, this tool assigns itself all partitions, whereas Kafka's creates a group with a random name. With
//! `--include`, it reads only the topics that exist at startup.

pub(super) mod formatter;

use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use ottla_cli_support::EnforcedSignals;
use ottla_cli_support::Outage;
use ottla_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerOptions, GroupConsumer, GroupOptions,
    OffsetSpec,
};
use ottla_pattern::Dialect;
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use tokio::time::Instant;

use crate::connect::{Properties, client};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::group_config::{ASSIGNOR, group_options};
use crate::handle_help_or_version;
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;
use crate::output::{print_bytes, print_error, print_line};
use formatter::Formatter;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("topic", "String: topic", "The topic to consume from."),
    option_with_argument(
        "include",
        "String: Java regex",
        "A regular expression that selects the topics to consume from.",
    ),
    option_with_argument(
        "partition",
        "Integer: partition",
        "Consume only this partition, starting at its end unless --offset is given.",
    ),
    option_with_argument(
        "offset",
        "String: consume offset",
        "The offset to start at: a number, earliest or latest.",
    ),
    option_with_argument(
        "consumer-property",
        "String: consumer_prop",
        "(Deprecated) Use --command-property.",
    ),
    option_with_argument(
        "command-property",
        "String: consumer_prop",
        "A consumer config, as key=value.",
    ),
    option_with_argument(
        "consumer.config",
        "String: config file",
        "(Deprecated) Use --command-config.",
    ),
    option_with_argument(
        "command-config",
        "String: config file",
        "A properties file with consumer configs.",
    ),
    option_with_argument(
        "formatter",
        "String: class",
        "The formatter class; only Kafka's built-in formatters are supported.",
    ),
    option_with_argument("property", "String: prop", "(Deprecated) Use --formatter-property."),
    option_with_argument(
        "formatter-property",
        "String: prop",
        "A formatter property, such as print.key=true or key.separator=:",
    ),
    option_with_argument(
        "formatter-config",
        "String: config file",
        "A file with formatter properties.",
    ),
    flag("from-beginning", "Start at the earliest record if there is no committed offset."),
    option_with_argument(
        "max-messages",
        "Integer: num_messages",
        "Exit after consuming this many records.",
    ),
    option_with_argument(
        "timeout-ms",
        "Long: timeout_ms",
        "Exit if no record arrives within this time.",
    ),
    flag("skip-message-on-error", "Skip a record that cannot be formatted instead of exiting."),
    option_with_argument(
        "bootstrap-server",
        "String: server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument(
        "key-deserializer",
        "String: deserializer for key",
        "The deserializer class for keys.",
    ),
    option_with_argument(
        "value-deserializer",
        "String: deserializer for values",
        "The deserializer class for values.",
    ),
    flag("enable-systest-events", "Print shutdown_complete on exit, for Kafka's system tests."),
    option_with_argument("isolation-level", "String", "read_committed or read_uncommitted."),
    option_with_argument("group", "String: consumer group id", "The consumer group to join."),
];

const KIP_848_NOTICE: &str = "The consumer rebalance protocol (KIP-848) is production-ready! Set \
    group.protocol=consumer to try it out. See \
    https://kafka.apache.org/documentation/#consumer_rebalance_protocol";

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(
        &options,
        "This tool helps to read data from Kafka topics and outputs it to standard output.",
    )?;
    let settings = ConsumerSettings::new(&options)?;

    let is_classic = settings
        .properties
        .get("group.protocol")
        .is_none_or(|protocol| protocol.eq_ignore_ascii_case("classic"));
    if settings.partition.is_none() && is_classic {
        print_error(KIP_848_NOTICE);
    }

    let mut count = 0;
    let result = consume(&settings, &mut count).await;
    print_error(&format!("Processed a total of {count} messages"));
    if options.has("enable-systest-events") {
        print_line("shutdown_complete");
    }

    result.map_err(|exit| {
        exit.catch(|_, full| {
            EarlyExit::fail_with_stderr(format!("Unknown error when running consumer: {full}"))
        })
    })
}

/// Start position for `--partition`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartPosition {
    Spec(OffsetSpec),
    At(Offset),
}

struct ConsumerSettings {
    bootstrap: String,
    topic: Option<String>,
    include: Option<String>,
    partition: Option<PartitionIndex>,
    start_position: StartPosition,
    reset: Option<OffsetSpec>,
    group: Option<String>,
    max_messages: Option<u64>,
    timeout: Option<Duration>,
    skip_on_error: bool,
    read_committed: bool,
    properties: Properties,
    formatter: Formatter,
}

impl ConsumerSettings {
    fn new(options: &Options) -> ToolResult<Self> {
        let partition: Option<i32> = check_required_options(options)?;
        let properties = consumer_properties(options, "consumer.config")?;
        let group = group_id(options, &properties, partition.is_some())?;
        let reset = offset_reset(options, &properties)?;
        let start_position = start_position(options)?;
        let timeout: Option<i64> = options.number("timeout-ms")?;
        let max: Option<i32> = options.number("max-messages")?;
        let read_committed = is_read_committed(options, &properties)?;

        let text = |name: &str| -> ToolResult<Option<String>> {
            Ok(options.value(name)?.map(str::to_owned))
        };
        Ok(Self {
            bootstrap: text("bootstrap-server")?.unwrap_or_default(),
            topic: text("topic")?,
            include: text("include")?,
            partition: partition
                .map(|index| PartitionIndex::from_wire(index).unwrap_or(PartitionIndex(0))),
            start_position,
            reset,
            group,
            // A negative count or timeout means no limit.
            max_messages: max.and_then(|max| u64::try_from(max).ok()),
            timeout: timeout
                .and_then(|millis| u64::try_from(millis).ok())
                .map(Duration::from_millis),
            skip_on_error: options.has("skip-message-on-error"),
            read_committed,
            properties,
            formatter: formatter(options)?,
        })
    }
}

fn is_read_committed(options: &Options, properties: &Properties) -> ToolResult<bool> {
    let level = options.value("isolation-level")?.or_else(|| properties.get("isolation.level"));
    match level.unwrap_or("read_uncommitted").trim() {
        "read_committed" => Ok(true),
        "read_uncommitted" => Ok(false),
        other => Err(EarlyExit::fail_with_stderr(format!(
            "Unknown error when running consumer: org.apache.kafka.common.config.ConfigException: \
             Invalid value {other} for configuration isolation.level: String must be one of: \
             read_committed, read_uncommitted"
        ))),
    }
}

fn check_required_options(options: &Options) -> ToolResult<Option<i32>> {
    if options.count(&["topic", "include"]) != 1 {
        return Err(EarlyExit::Usage(
            "Exactly one of the following arguments is required: [topic], [include]".to_owned(),
        ));
    }
    let partition = options.number("partition")?;
    let error = match partition {
        Some(_) if !options.has("topic") => "The topic is required when partition is specified.",
        Some(_) if options.has("from-beginning") && options.has("offset") => {
            "Options from-beginning and offset cannot be specified together."
        }
        None if options.has("offset") => "The partition is required when offset is specified.",
        _ => "",
    };
    if !error.is_empty() {
        return Err(EarlyExit::Usage(error.to_owned()));
    }
    options.require(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;
    Ok(partition)
}

/// Collects the consumer configs from the options. `deprecated_config_option` is the old name of `--command-config`.
pub(super) fn consumer_properties(
    options: &Options,
    deprecated_config_option: &str,
) -> ToolResult<Properties> {
    let pairs =
        [("consumer-property", "command-property"), (deprecated_config_option, "command-config")];
    if let Some((old, new)) = pairs.iter().find(|(old, new)| options.has(old) && options.has(new)) {
        return Err(EarlyExit::Usage(format!(
            "Options --{old} and --{new} cannot be specified together."
        )));
    }

    for (old, new) in pairs.iter().filter(|(old, _)| options.has(old)) {
        print_line(&deprecation_warning(old, new));
    }

    let file = options.value("command-config")?.or(options.value(deprecated_config_option)?);
    let mut consumer_properties = Properties::load_optional(file)?;
    consumer_properties.extend(&options.values("command-property"));
    consumer_properties.extend(&options.values("consumer-property"));
    Ok(consumer_properties)
}

fn deprecation_warning(old: &str, new: &str) -> String {
    format!(
        "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
    )
}

pub(super) fn group_id(
    options: &Options,
    properties: &Properties,
    has_partition: bool,
) -> ToolResult<Option<String>> {
    let from_option = options.value("group")?;
    let from_config = properties.get("group.id");
    let differing = from_option
        .zip(from_config)
        .filter(|(from_option, from_config)| from_option != from_config);
    if let Some((from_option, from_config)) = differing {
        return Err(EarlyExit::Usage(format!(
            "The group ids provided in different places (directly using '--group', via \
             '--consumer-property', or via '--consumer.config') do not match. Detected group ids: \
             '{from_option}', '{from_config}'"
        )));
    }

    let group_id = from_option.or(from_config);
    if group_id.is_some() && has_partition {
        return Err(EarlyExit::Usage(
            "Options group and partition cannot be specified together.".to_owned(),
        ));
    }
    Ok(group_id.map(str::to_owned))
}

fn offset_reset(options: &Options, properties: &Properties) -> ToolResult<Option<OffsetSpec>> {
    let beginning = options.has("from-beginning");
    match properties.get("auto.offset.reset") {
        Some(from_config) if beginning && from_config != "earliest" => {
            Err(EarlyExit::fail_with_stderr(format!(
                "Can't simultaneously specify --from-beginning and 'auto.offset.reset={from_config}', please \
             remove one option"
            )))
        }
        Some("earliest") => Ok(Some(OffsetSpec::Earliest)),
        Some("latest") => Ok(Some(OffsetSpec::Latest)),
        Some("none") => Ok(None),
        Some(other) => Err(EarlyExit::fail_with_stderr(format!(
            "Unknown error when running consumer: org.apache.kafka.common.config.ConfigException: \
             Invalid value {other} for configuration auto.offset.reset"
        ))),
        None if beginning => Ok(Some(OffsetSpec::Earliest)),
        None => Ok(Some(OffsetSpec::Latest)),
    }
}

fn start_position(options: &Options) -> ToolResult<StartPosition> {
    let Some(text) = options.value("offset")? else {
        let beginning = options.has("from-beginning");
        return Ok(StartPosition::Spec(if beginning {
            OffsetSpec::Earliest
        } else {
            OffsetSpec::Latest
        }));
    };
    match text.to_lowercase().as_str() {
        "earliest" => Ok(StartPosition::Spec(OffsetSpec::Earliest)),
        "latest" => Ok(StartPosition::Spec(OffsetSpec::Latest)),
        _ => {
            let offset = text.parse::<i64>().ok().and_then(Offset::from_wire);
            offset.map(StartPosition::At).ok_or_else(|| {
                EarlyExit::Usage(format!(
                    "The provided offset value '{text}' is incorrect. Valid values are 'earliest', \
                     'latest', or a non-negative long."
                ))
            })
        }
    }
}

pub(super) fn formatter(options: &Options) -> ToolResult<Formatter> {
    let class = options
        .value("formatter")?
        .unwrap_or("org.apache.kafka.tools.consumer.DefaultMessageFormatter");

    if options.has("formatter-property") && options.has("property") {
        return Err(EarlyExit::Usage(
            "Options --property and --formatter-property cannot be specified together.".to_owned(),
        ));
    }
    if options.has("property") {
        print_line(&deprecation_warning("property", "formatter-property"));
    }

    let mut properties = Properties::load_optional(options.value("formatter-config")?)?;
    for part in ["key", "value"] {
        let class = options.value(&format!("{part}-deserializer"))?;
        if let Some(class) = class.filter(|class| !class.is_empty()) {
            properties.set(&format!("{part}.deserializer"), class);
        }
    }
    properties.extend(&options.values("formatter-property"));
    properties.extend(&options.values("property"));

    Formatter::new(class, &properties)
}

/// The consumer: either standalone with manually assigned partitions, or a group member.
enum ConsoleConsumer {
    Standalone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

impl ConsoleConsumer {
    async fn open(settings: &ConsumerSettings) -> ToolResult<Self> {
        let mut options = ConsumerOptions::default();
        options.reset = settings.reset;
        options.read_committed = settings.read_committed;
        let membership = membership_options(settings.properties.clone())?;
        let client = client(&settings.bootstrap, &settings.properties, "console-consumer")?;
        let topics = selected_topics(settings, &client).await?;
        let Some(group) = &settings.group else {
            return Self::open_standalone(settings, client, &topics, options).await;
        };
        let mut member = GroupConsumer::new(client, group.as_str(), topics, options, membership);
        ottla_cli_support::warn_if_fenced(&mut member, |text| print_error(&format!("WARN {text}")));
        Ok(Self::Member(Box::new(member)))
    }

    async fn open_standalone(
        settings: &ConsumerSettings,
        client: Client,
        topics: &[String],
        options: ConsumerOptions,
    ) -> ToolResult<Self> {
        let mut consumer = Consumer::new(client.clone(), options);
        for topic in topics {
            let metadata = client.topic(topic, settings.properties.allows_topic_creation()).await?;
            let all = metadata.partitions.iter().map(|partition| partition.index);
            let selected: Vec<_> =
                settings.partition.map_or_else(|| all.collect(), |partition| vec![partition]);
            let start_position = match settings.partition {
                Some(_) => settings.start_position,
                None => StartPosition::Spec(settings.reset.unwrap_or(OffsetSpec::Latest)),
            };
            if settings.partition.is_none() {
                consumer.auto_assign_new_partitions(&metadata);
            }
            for index in selected {
                match start_position {
                    StartPosition::At(offset) => consumer.assign(topic, index, offset),
                    StartPosition::Spec(spec) => consumer.assign_from(topic, index, spec),
                }
            }
        }
        Ok(Self::Standalone(Box::new(consumer)))
    }

    /// Polls for records. While no broker is reachable, backs off and returns no records.
    async fn poll(
        &mut self,
        timeout: Duration,
        outage: &mut Outage,
    ) -> ToolResult<Vec<ConsumedRecord>> {
        let polled = match self {
            Self::Standalone(consumer) => consumer.poll(timeout).await,
            Self::Member(member) => member.poll(timeout).await,
        };

        let resets = match self {
            Self::Standalone(consumer) => consumer.take_resets(),
            Self::Member(member) => member.take_resets(),
        };
        resets.iter().for_each(|reset| print_error(&format!("WARN {reset}")));

        match polled {
            Err(error) if is_transient(&error) => {
                outage.back_off(error, |text| print_error(&format!("WARN {text}"))).await?;
                Ok(Vec::new())
            }
            Err(error) => Err(error.into()),
            Ok(records) => {
                outage.reset();
                Ok(records)
            }
        }
    }

    /// Leaves the group. First rewinds over `unread`, the records polled but not printed, so they are not committed.
    async fn close(self, unread: &[ConsumedRecord]) -> ToolResult<()> {
        let Self::Member(mut member) = self else { return Ok(()) };
        for record in unread.iter().rev() {
            member.rewind(&record.topic, record.partition, record.offset);
        }
        Ok(member.leave().await?)
    }
}

/// An unsupported assignor is only a warning, because the config file may be shared with an application.
fn membership_options(mut properties: Properties) -> ToolResult<GroupOptions> {
    let mut assignor = Properties::default();
    properties.get(ASSIGNOR).iter().for_each(|class| assignor.set(ASSIGNOR, class));
    if let Err(exit) = group_options(&assignor) {
        print_error(&format!("WARN {}; using the default", exit.into_message()));
        properties.remove(ASSIGNOR);
    }
    group_options(&properties)
}

async fn selected_topics(settings: &ConsumerSettings, client: &Client) -> ToolResult<Vec<String>> {
    if let Some(topic) = &settings.topic {
        // The Metadata request may auto-create the topic, so wait for `HINT_DELAY` before reporting it as missing.
        let mut request = pin!(client.topic(topic, settings.properties.allows_topic_creation()));
        match tokio::time::timeout(HINT_DELAY, request.as_mut()).await {
            Ok(metadata) => metadata?,
            Err(_) => {
                hint_missing_topics(client, [topic.as_str()]).await;
                // Keep waiting for the same request, so that the client's timeout covers the total wait.
                request.await?
            }
        };
        return Ok(vec![topic.clone()]);
    }

    let include = settings.include.as_deref().unwrap_or_default();
    let regex = Dialect::Java
        .compile_anchored(include)
        .map_err(|_| EarlyExit::illegal_argument(format!("{include} is an invalid regex.")))?;

    let selected_topics = client.metadata(None, false).await?.topics.into_iter();
    let is_excluded = |internal: bool| {
        internal && settings.properties.get("exclude.internal.topics") != Some("false")
    };
    Ok(selected_topics
        .filter(|topic| regex.is_match(&topic.name) && !is_excluded(topic.internal))
        .map(|topic| topic.name)
        .collect())
}

/// Prints records until a limit, a signal or an error, then closes the consumer. The caller reports `count` in every
/// case.
async fn consume(settings: &ConsumerSettings, count: &mut u64) -> ToolResult<()> {
    let mut signals = EnforcedSignals::new()?;
    let mut deadline = settings.timeout.map(|timeout| Instant::now() + timeout);
    let mut consumer = tokio::select! {
        consumer = ConsoleConsumer::open(settings) => consumer?,
        () = sleep_until_deadline(deadline) => return Ok(()),
        code = signals.next() => return Err(EarlyExit::from_signal(code)),
    };

    // The loop sets these for the `close` call after it.
    let mut result = Ok(());
    let mut close_timeout = CLOSE_TIMEOUT;
    // Records that were polled but not printed, and so must not be committed.
    let mut unread = Vec::new();

    let mut outage = Outage::default();
    while settings.max_messages.is_none_or(|max| *count < max) {
        // `--timeout-ms` covers every wait: for records, for the group coordinator, and for an unreachable broker.
        let polled = tokio::select! {
            biased;
            code = signals.next() => {
                result = Err(EarlyExit::from_signal(code));
                break;
            }
            polled = consumer.poll(POLL_TIMEOUT, &mut outage) => polled,
            () = sleep_until_deadline(deadline) => {
                close_timeout = SHORT_CLOSE_TIMEOUT;
                break;
            }
        };

        let polled = match polled {
            Ok(polled) => polled,
            Err(exit) => {
                // Commit the printed records and release the instance id. A failure here has the same cause as `exit`.
                let _ = tokio::time::timeout(SHORT_CLOSE_TIMEOUT, consumer.close(&[])).await;
                return Err(exit);
            }
        };
        if polled.is_empty() {
            continue;
        }

        deadline = settings.timeout.map(|timeout| Instant::now() + timeout);
        let print_limit = match settings.max_messages {
            Some(max) => usize::try_from(max - *count).unwrap_or(usize::MAX),
            None => polled.len(),
        };
        let (printed, flow) = print_records(settings, polled.iter().take(print_limit));
        *count += printed as u64;
        unread = polled.into_iter().skip(printed).collect();

        if let ControlFlow::Break(outcome) = flow {
            result = outcome;
            break;
        }
    }

    match tokio::time::timeout(close_timeout, consumer.close(&unread)).await {
        Ok(closed) => closed?,
        Err(_) => print_error(
            "WARN offsets may not have been committed: timed out waiting for the group coordinator",
        ),
    }
    result
}

/// Whether the consumer should retry after this error, as Kafka's does when a broker or coordinator is unreachable.
pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::TimedOut { last: Some(last), .. } => last.is_retriable(),
        // A deleted topic may be recreated.
        ClientError::Refused(rejection) => rejection.code == ErrorCode::UnknownTopicOrPartition,
        _ => error.is_outage(),
    }
}

/// Sleeps until the deadline, or forever if there is none.
pub(super) async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Prints records, and returns how many may be committed. Stops when stdout is closed or the formatter fails; as in
/// Kafka, the record on which it failed counts as processed.
fn print_records<'a>(
    settings: &ConsumerSettings,
    records: impl ExactSizeIterator<Item = &'a ConsumedRecord>,
) -> (usize, ControlFlow<ToolResult<()>>) {
    let mut out = Vec::new();
    let mut printed = 0;
    let total = records.len();

    for (count, record) in (1..).zip(records) {
        let formatted = settings.formatter.write(record, None, &mut out);
        let error = if settings.skip_on_error { None } else { formatted.err() };
        if out.len() < WRITE_BYTES && count < total && error.is_none() {
            continue;
        }

        if !print_bytes(&out) {
            print_error("Unable to write to standard out, closing consumer.");
            return (printed, ControlFlow::Break(Ok(())));
        }
        out.clear();
        printed = count;

        if let Some(exit) = error {
            return (printed, ControlFlow::Break(Err(exit)));
        }
    }

    (printed, ControlFlow::Continue(()))
}

/// Output is written once this much is buffered. No record of a failed write is committed, so writes are kept small.
const WRITE_BYTES: usize = 4096;
/// Timeout of one poll; Ctrl-C interrupts it.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for committing offsets and leaving the group on exit, as in Kafka's consumer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for closing the consumer after an error or `--timeout-ms`, and for closing any share consumer.
pub(super) const SHORT_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a missing topic before suggesting similar names.
const HINT_DELAY: Duration = Duration::from_secs(1);
