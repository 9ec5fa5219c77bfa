//! `kafka-groups`.

use ottla_client::GroupListing;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::{capitalized, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("list", "List the groups."),
    option_with_argument(
        "group-type",
        "type",
        "Only groups of this type: classic, consumer, share or streams.",
    ),
    option_with_argument("protocol", "protocol", "Only groups with this protocol type."),
    flag(
        "consumer",
        "Only consumer groups of either type, including simple groups that only commit offsets.",
    ),
    flag("share", "Only share groups."),
    flag("streams", "Only streams groups."),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    options.require_at_parse_time(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;
    handle_help_or_version(&options, "This tool helps to list groups of all types.")?;

    if !options.has("list") {
        return Err(EarlyExit::Usage(
            "Command must include exactly one action: --list.".to_owned(),
        ));
    }

    let kind = options.value("group-type")?.map(str::to_lowercase);
    let kinds = ["classic", "consumer", "share", "streams"];
    if kind.as_deref().is_some_and(|kind| !kinds.contains(&kind)) {
        return Err(EarlyExit::illegal_argument("--group-type must be a valid group type."));
    }

    let exclusions = [
        ("consumer", ["group-type", "protocol", "share", "streams"]),
        ("share", ["consumer", "group-type", "protocol", "streams"]),
        ("streams", ["consumer", "group-type", "protocol", "share"]),
    ];
    for (used, others) in exclusions {
        options.check_mutually_exclusive(used, &others).map_err(EarlyExit::Usage)?;
    }

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let listing = async {
        let mut groups = admin(bootstrap, &properties, "adminclient-1")?.list_groups().await?;
        sort_in_hash_map_order(&mut groups, HASH_MAP_CAPACITY, |group| &group.id);
        let protocol = options.value("protocol")?;
        groups.retain(|group| matches_filters(group, kind.as_deref(), protocol, &options));
        print_groups(&groups);
        Ok(())
    };
    let result: ToolResult<()> = listing.await;

    result.map_err(|exit| {
        exit.catch(|message, _| {
            EarlyExit::fail_with_stdout(format!("Error while executing groups command : {message}"))
        })
    })
}

fn matches_filters(
    group: &GroupListing,
    kind: Option<&str>,
    protocol: Option<&str>,
    options: &Options,
) -> bool {
    let has_type = |kind: &str| group.kind.eq_ignore_ascii_case(kind);
    let protocol_matches = protocol.is_none_or(|expected| group.protocol_type == expected);
    match (kind, protocol) {
        (Some(kind), _) => has_type(kind) && protocol_matches,
        (None, Some(_)) => protocol_matches,
        _ if options.has("consumer") => {
            ["consumer", ""].contains(&group.protocol_type.as_str()) || has_type("consumer")
        }
        _ if options.has("share") => has_type("share"),
        _ if options.has("streams") => has_type("streams"),
        _ => true,
    }
}

fn print_groups(groups: &[GroupListing]) {
    let longest = groups.iter().map(|group| group.id.len().max(group.protocol_type.len())).max();
    let width = longest.unwrap_or(0).max(20);
    print_line(&format!("{:<width$} {:<width$} {:<width$}", "GROUP", "TYPE", "PROTOCOL"));
    for group in groups {
        let kind = capitalized(&group.kind);
        print_line(&format!(
            "{:<width$} {kind:<width$} {:<width$} ",
            group.id, group.protocol_type
        ));
    }
}
