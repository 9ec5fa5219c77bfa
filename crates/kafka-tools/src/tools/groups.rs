//! `kafka-groups`.

use ottla_client::GroupListing;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::java::hash_order;
use crate::joptsimple::{OptionSpec, Options, flag, with_argument};
use crate::output::{capitalized, print_line};

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    with_argument(
        "command-config",
        "command config property file",
        "A properties file with admin client configs.",
    ),
    flag("list", "List the groups."),
    with_argument(
        "group-type",
        "type",
        "Only groups of this type: classic, consumer, share or streams.",
    ),
    with_argument("protocol", "protocol", "Only groups with this protocol type."),
    flag(
        "consumer",
        "Only consumer groups of either type, including simple groups that only commit offsets.",
    ),
    flag("share", "Only share groups."),
    flag("streams", "Only streams groups."),
];

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    options.demand(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;
    help_or_version(&options, "This tool helps to list groups of all types.")?;
    if !options.has("list") {
        return Err(EarlyExit::Usage(
            "Command must include exactly one action: --list.".to_owned(),
        ));
    }
    let kind = options.one("group-type")?.map(str::to_lowercase);
    let kinds = ["classic", "consumer", "share", "streams"];
    if kind.as_deref().is_some_and(|kind| !kinds.contains(&kind)) {
        return Err(EarlyExit::illegal_argument("--group-type must be a valid group type."));
    }
    let excluding = [
        ("consumer", ["group-type", "protocol", "share", "streams"]),
        ("share", ["consumer", "group-type", "protocol", "streams"]),
        ("streams", ["consumer", "group-type", "protocol", "share"]),
    ];
    for (used, others) in excluding {
        options.exclude(used, &others).map_err(EarlyExit::Usage)?;
    }
    let properties = Properties::of_file(options.one("command-config")?)?;
    let bootstrap = options.one("bootstrap-server")?.unwrap_or_default();
    let listed = async {
        let mut groups = admin(bootstrap, &properties, "adminclient-1")?.list_groups().await?;
        hash_order(&mut groups, 16, |group| &group.id);
        let protocol = options.one("protocol")?;
        groups.retain(|group| passes(group, kind.as_deref(), protocol, &options));
        print(&groups);
        Ok(())
    };
    let done: ToolResult<()> = listed.await;
    done.map_err(|exit| {
        exit.caught(|message, _| {
            EarlyExit::stdout(format!("Error while executing groups command : {message}"))
        })
    })
}

fn passes(
    group: &GroupListing,
    kind: Option<&str>,
    protocol: Option<&str>,
    options: &Options,
) -> bool {
    let is = |kind: &str| group.kind.eq_ignore_ascii_case(kind);
    let protocol_fits = protocol.is_none_or(|wanted| group.protocol_type == wanted);
    match (kind, protocol) {
        (Some(kind), _) => is(kind) && protocol_fits,
        (None, Some(_)) => protocol_fits,
        _ if options.has("consumer") => {
            ["consumer", ""].contains(&group.protocol_type.as_str()) || is("consumer")
        }
        _ if options.has("share") => is("share"),
        _ if options.has("streams") => is("streams"),
        _ => true,
    }
}

fn print(groups: &[GroupListing]) {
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
