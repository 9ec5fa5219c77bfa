//! `kafka-console-share-consumer`: consumes records through a share group, and acknowledges each one after printing it.

use std::time::Duration;

use ottla_cli_support::EnforcedSignals;
use ottla_client::{Acknowledgement, Client, ShareConsumer};
use tokio::time::{Instant, timeout};

use super::console_consumer::formatter::Formatter;
use super::console_consumer::{
    POLL_TIMEOUT, SHORT_CLOSE_TIMEOUT, consumer_properties, formatter, group_id,
    sleep_until_deadline,
};
use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_bytes, print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "String: server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument("topic", "String: topic", "The topic to consume from."),
    option_with_argument(
        "group",
        "String: share group id",
        "The share group to join; console-share-consumer by default.",
    ),
    flag("reject", "Reject the records instead of accepting them."),
    flag("release", "Release the records for redelivery instead of accepting them."),
    flag("reject-message-on-error", "Reject a record that cannot be formatted instead of exiting."),
    option_with_argument(
        "max-messages",
        "Integer: num_messages",
        "Exit after consuming this many records.",
    ),
    option_with_argument(
        "timeout-ms",
        "Integer: timeout_ms",
        "Exit if no record arrives within this time.",
    ),
    option_with_argument(
        "command-property",
        "String: consumer_prop",
        "A consumer config, as key=value.",
    ),
    option_with_argument(
        "consumer-property",
        "String: consumer_prop",
        "(Deprecated) Use --command-property.",
    ),
    option_with_argument(
        "command-config",
        "String: config file",
        "A properties file with consumer configs.",
    ),
    option_with_argument(
        "consumer-config",
        "String: config file",
        "(Deprecated) Use --command-config.",
    ),
    option_with_argument(
        "formatter",
        "String: class",
        "The formatter class; only Kafka's built-in formatters are supported.",
    ),
    option_with_argument(
        "formatter-property",
        "String: prop",
        "A formatter property, such as print.delivery=true.",
    ),
    option_with_argument("property", "String: prop", "(Deprecated) Use --formatter-property."),
    option_with_argument(
        "formatter-config",
        "String: config file",
        "A file with formatter properties.",
    ),
    option_with_argument(
        "key-deserializer",
        "String: deserializer for keys",
        "The deserializer class for keys.",
    ),
    option_with_argument(
        "value-deserializer",
        "String: deserializer for values",
        "The deserializer class for values.",
    ),
    flag("enable-systest-events", "Print shutdown_complete on exit, for Kafka's system tests."),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(
        &options,
        "This tool helps to read data from Kafka topics using share groups and outputs it to standard output.",
    )?;

    let usage = |text: &str| EarlyExit::Usage(text.to_owned());
    let topic = options.value("topic")?.ok_or_else(|| usage("--topic is a required argument"))?;
    options.require(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;
    if options.count(&["reject", "release"]) == 2 {
        return Err(usage("At most one of --reject and --release may be specified."));
    }

    let mut properties = consumer_properties(&options, "consumer-config")?;
    properties.set("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default());
    let has_partition = false;
    let group =
        group_id(&options, &properties, has_partition)?.unwrap_or_else(|| DEFAULT_ID.to_owned());
    let formatter = formatter(&options)?;
    let (_, mut member) = new_share_consumer(&properties, DEFAULT_ID, &group, topic)?;

    let mut count = 0;
    let result = consume(&mut member, &options, &formatter, &mut count).await;
    if !matches!(timeout(SHORT_CLOSE_TIMEOUT, member.close()).await, Ok(Ok(()))) {
        print_error(
            "WARN some records may be redelivered: their acknowledgements were not confirmed",
        );
    }

    print_error(&format!("Processed a total of {count} messages"));
    if options.has("enable-systest-events") {
        print_line("shutdown_complete");
    }
    result
}

const DEFAULT_ID: &str = "console-share-consumer";

pub(super) fn new_share_consumer(
    properties: &Properties,
    client_id: &str,
    group: &str,
    topic: &str,
) -> ToolResult<(Client, ShareConsumer)> {
    let (client, settings) = client_and_settings(properties, client_id)?;
    Ok((client.clone(), ShareConsumer::new(client, group, vec![topic.to_owned()], settings.share)))
}

/// Prints and acknowledges records until a limit, a signal or an error. The caller reports `count` in every case.
async fn consume(
    member: &mut ShareConsumer,
    options: &Options,
    formatter: &Formatter,
    count: &mut u64,
) -> ToolResult<()> {
    // A negative value means no limit.
    let limit = |name| -> ToolResult<Option<u64>> {
        Ok(options.number::<i32>(name)?.and_then(|value| u64::try_from(value).ok()))
    };
    let max_messages = limit("max-messages")?.unwrap_or(u64::MAX);
    let idle_timeout = limit("timeout-ms")?.map(Duration::from_millis);
    let acknowledgement = match options.first_present(&["reject", "release"]) {
        Some("reject") => Acknowledgement::Reject,
        Some(_) => Acknowledgement::Release,
        None => Acknowledgement::Accept,
    };

    let mut signals = EnforcedSignals::new()?;
    let mut last_received = Instant::now();
    while *count < max_messages {
        let records = tokio::select! {
            biased;
            code = signals.next() => return Err(EarlyExit::from_signal(code)),
            records = member.poll(POLL_TIMEOUT) => records?,
            () = sleep_until_deadline(idle_timeout.map(|idle| last_received + idle)) => break,
        };

        let remaining = usize::try_from(max_messages - *count).unwrap_or(usize::MAX);
        for record in records.iter().take(remaining) {
            last_received = Instant::now();
            *count += 1;

            let mut line = Vec::new();
            match formatter.write(&record.record, Some(record.deliveries), &mut line) {
                Ok(()) => {
                    if !print_bytes(&line) {
                        print_error("Unable to write to standard out, closing consumer.");
                        return Ok(());
                    }
                    member.acknowledge(record, acknowledgement);
                }
                Err(_) if options.has("reject-message-on-error") => {
                    member.acknowledge(record, Acknowledgement::Reject)
                }
                Err(exit) => return Err(exit),
            }
        }
    }

    Ok(())
}
