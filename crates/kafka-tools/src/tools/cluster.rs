//! `kafka-cluster`.

use ottla_client::Admin;
use ottla_types::{ErrorCode, NodeId};

use crate::argparse4j::{Argument, Grammar, Level, Refused, Words, flag, number, required, text};
use crate::connect::{Properties, admin, described, nodes};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

const SERVER: Argument = text(&["--bootstrap-server", "-b"], "The brokers to connect to.");
const CONTROLLER: Argument =
    text(&["--bootstrap-controller", "-C"], "The controllers to connect to.");
const CONFIG: Argument = text(&["--config"], "Deprecated: use --command-config.");
const COMMAND_CONFIG: Argument =
    text(&["--command-config", "-c"], "A properties file with admin client configs.");
const FENCED: Argument = flag(&["--include-fenced-brokers"], "Also list fenced brokers.");
const ID: Argument = required(number(&["--id", "-i"], "The broker to unregister."));

const fn command(name: &'static str, about: &'static str, arguments: &'static [Argument]) -> Level {
    let exclusive = &["bootstrap-server", "bootstrap-controller"];
    Level { name, about, arguments, exclusive, one_required: true }
}

const GRAMMAR: Grammar = Grammar {
    tool: Level {
        name: "kafka-cluster",
        about: "The Kafka cluster tool.",
        arguments: &[],
        exclusive: &[],
        one_required: false,
    },
    commands: &[
        command(
            "cluster-id",
            "Show the cluster id.",
            &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG],
        ),
        command(
            "unregister",
            "Unregister a broker.",
            &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, ID],
        ),
        command(
            "list-endpoints",
            "List broker or controller endpoints.",
            &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, FENCED],
        ),
    ],
};

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let words = GRAMMAR.parse(arguments).map_err(|refused| match refused {
        Refused::Help(text) => EarlyExit::stdout(text.trim_end()),
        wrong => GRAMMAR.exit(wrong),
    })?;
    if words.has("config") && words.has("command-config") {
        return Err(EarlyExit::stderr(
            "--config and --command-config cannot be specified together.",
        ));
    }
    if words.has("config") {
        print_line(
            "Option --config has been deprecated and will be removed in a future version. Use \
             --command-config instead.",
        );
    }
    let file = words.one("config").or_else(|| words.one("command-config"));
    let properties = Properties::of_file(file)?;
    let controllers = words.has("bootstrap-controller");
    let bootstrap = words.one("bootstrap-server").or_else(|| words.one("bootstrap-controller"));
    let admin = admin(bootstrap.unwrap_or_default(), &properties, "adminclient-1")?;
    match words.command {
        "cluster-id" => {
            let id = described(&admin, controllers).await.map_err(asked)?.id;
            print_line(&format!("Cluster ID: {id}"));
            Ok(())
        }
        "unregister" => unregister(&admin, &words, controllers).await,
        _ => list(&admin, &words, controllers).await,
    }
}

/// Reports an exception on stderr as `class: message`.
fn asked(exit: EarlyExit) -> EarlyExit {
    exit.caught(|_, full| EarlyExit::stderr(full))
}

async fn unregister(admin: &Admin, words: &Words, controllers: bool) -> ToolResult<()> {
    let raw = words.number("id").unwrap_or_default();
    let done = async {
        described(admin, controllers).await?;
        let unknown = || {
            let text = format!("Broker ID {raw} is not currently registered");
            EarlyExit::kafka(ErrorCode::BrokerIdNotRegistered, text)
        };
        let id = NodeId::from_wire(raw).ok_or_else(unknown)?;
        Ok(admin.unregister_broker(id).await?)
    };
    let done: ToolResult<()> = done.await;
    match done {
        Ok(()) => print_line(&format!("Broker {raw} is no longer registered.")),
        Err(exit) if exit.is(ErrorCode::UnsupportedVersion) => {
            print_line("The target cluster does not support the broker unregistration API.");
        }
        Err(exit) => return Err(asked(exit)),
    }
    Ok(())
}

async fn list(admin: &Admin, words: &Words, controllers: bool) -> ToolResult<()> {
    let fenced = words.has("include-fenced-brokers");
    if fenced && controllers {
        return Err(EarlyExit::illegal_argument(
            "The option --include-fenced-brokers is only supported with --bootstrap-server option",
        ));
    }
    let mut nodes = match nodes(admin, controllers).await {
        Ok(nodes) => nodes,
        Err(exit) if exit.is(ErrorCode::UnsupportedVersion) => {
            return Err(exit.caught(|message, _| EarlyExit::success(message)));
        }
        Err(exit) => return Err(asked(exit)),
    };
    nodes.retain(|node| fenced || !node.fenced);
    let longest = nodes.iter().map(|node| node.address.host.len()).max();
    let host_width = longest.unwrap_or(100);
    let racks = nodes.iter().filter_map(|node| node.rack.as_deref());
    let rack_width = racks.map(str::len).max().unwrap_or(10);
    let line = |id: &str, host: &str, port: &str, rack: &str, state: &str, kind: &str| {
        let start = format!("{id:<10} {host:<host_width$} {port:<10} {rack:<rack_width$}");
        if controllers {
            print_line(&format!("{start} {kind:<15}"));
        } else {
            print_line(&format!("{start} {state:<10} {kind:<15}"));
        }
    };
    line("ID", "HOST", "PORT", "RACK", "STATE", "ENDPOINT_TYPE");
    let kind = if controllers { "controller" } else { "broker" };
    for node in nodes {
        let state = if node.fenced { "fenced" } else { "unfenced" };
        let (id, port) = (node.id.to_string(), node.address.port.to_string());
        let rack = node.rack.as_deref().unwrap_or("null");
        line(&id, &node.address.host, &port, rack, state, kind);
    }
    Ok(())
}
