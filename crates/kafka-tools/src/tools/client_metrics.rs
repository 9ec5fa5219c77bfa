//! `kafka-client-metrics`: manages client metrics subscriptions (KIP-714).

use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument("command-config", "file", "A properties file with admin client configs."),
    flag("alter", "Create or alter a subscription."),
    flag("delete", "Delete a subscription."),
    flag("describe", "Show the configs of one subscription, or of all subscriptions."),
    flag("list", "List the subscriptions."),
    option_with_argument("name", "name", "The name of the subscription."),
    flag("generate-name", "Give the subscription a random name."),
    option_with_argument(
        "interval",
        "push interval",
        "The push interval in milliseconds; empty resets it to the default.",
    ),
    option_with_argument(
        "match",
        "k1=v1,k2=v2",
        "Selects the clients that push metrics, such as client_id=billing.*",
    ),
    option_with_argument("metrics", "m1,m2", "Name prefixes of the metrics to collect."),
];

/// Each option and the config that it sets.
const CONFIGS: [(&str, &str); 3] =
    [("interval", "interval.ms"), ("match", "match"), ("metrics", "metrics")];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(
        &options,
        "This tool helps to manipulate and describe client metrics configurations.",
    )?;
    check_options(&options)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let command = async {
        let admin = admin(
            options.value("bootstrap-server")?.unwrap_or_default(),
            &properties,
            "adminclient-1",
        )?;
        match options.first_present(&["alter", "delete"]) {
            Some(_) => alter_or_delete(&admin, &options).await,
            None => list_or_describe(&admin, &options).await,
        }
    };

    let report_error = |message, _| {
        EarlyExit::fail_with_stdout(format!(
            "Error while executing client metrics command : {message}"
        ))
    };
    command.await.map_err(|exit| exit.catch(report_error))
}

fn check_options(options: &Options) -> ToolResult<()> {
    if options.count(&["alter", "delete", "describe", "list"]) != 1 {
        let text =
            "Command must include exactly one action: --alter, --delete, --describe or --list.";
        return Err(EarlyExit::Usage(text.to_owned()));
    }

    let invalid = |text| Err(EarlyExit::illegal_argument(text));
    if !options.has("bootstrap-server") {
        return invalid("--bootstrap-server must be specified.");
    }

    options.check_mutually_exclusive("list", &["name"]).map_err(EarlyExit::Usage)?;
    for action in ["delete", "describe", "list"] {
        options
            .check_mutually_exclusive(action, &["generate-name", "interval", "match", "metrics"])
            .map_err(EarlyExit::Usage)?;
    }

    if options.has("alter") && options.count(&["name", "generate-name"]) != 1 {
        return invalid("One of --name or --generate-name must be specified with --alter.");
    }
    if options
        .value("interval")?
        .is_some_and(|text| !text.is_empty() && text.parse::<i32>().is_err())
    {
        return invalid("Invalid interval value. Enter an integer, or leave empty to reset.");
    }
    if options.has("delete") && !options.has("name") {
        return invalid("A client metrics resource name must be specified with --delete.");
    }

    Ok(())
}

/// Handles `--alter` and `--delete`. A subscription is deleted by deleting all its configs.
async fn alter_or_delete(admin: &Admin, options: &Options) -> ToolResult<()> {
    let name = match options.value("name")? {
        Some(name) => name.to_owned(),
        None => ottla_cli_support::random_uuid()?.to_string(),
    };

    let is_delete = options.has("delete");
    let changed = CONFIGS.into_iter().filter(|(option, _)| is_delete || options.has(option));
    let changes = changed.map(|(option, config)| {
        let value = Some(options.values(option).join(",")).filter(|value| !value.is_empty());
        let op = if value.is_some() { AlterOp::Set } else { AlterOp::Delete };
        ConfigAlteration { name: config.to_owned(), op, value }
    });

    let resource = ConfigResource::new(ResourceType::ClientMetrics, &name);
    admin.alter_configs(&resource, &changes.collect::<Vec<_>>(), false).await?;

    let action = if is_delete { "Deleted" } else { "Altered" };
    print_line(&format!("{action} client metrics config for {name}."));
    Ok(())
}

async fn list_or_describe(admin: &Admin, options: &Options) -> ToolResult<()> {
    let mut resources = admin.list_config_resources(ResourceType::ClientMetrics).await?;
    if options.has("list") {
        print_line(
            &resources.into_iter().map(|resource| resource.name).collect::<Vec<_>>().join("\n"),
        );
        return Ok(());
    }

    if let Some(name) = options.value("name")? {
        resources.retain(|resource| resource.name == name);
        if resources.is_empty() {
            print_line(&format!(
                "The client metric resource {name} doesn't exist and doesn't have dynamic config."
            ));
        }
    }

    for resource in resources {
        print_line(&format!("Client metrics configs for {} are:", resource.name));
        let mut configs = admin.describe_configs(&resource, None, false).await?;
        sort_in_hash_map_order(&mut configs, HASH_MAP_CAPACITY, |config| &config.name);
        for config in configs {
            print_line(&format!("  {}={}", config.name, config.value.as_deref().unwrap_or("null")));
        }
    }
    Ok(())
}
