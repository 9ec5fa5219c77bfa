//! `kafka-cluster`.

use ottla_client::Admin;
use ottla_types::{ErrorCode, NodeId};

use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParseError, ParsedArgs, flag, integer_argument, required,
    string_argument,
};
use crate::connect::{Properties, admin, describe_cluster, list_nodes};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::print_line;

const SERVER: Argument =
    string_argument(&["--bootstrap-server", "-b"], "The brokers to connect to.");
const CONTROLLER: Argument =
    string_argument(&["--bootstrap-controller", "-C"], "The controllers to connect to.");
const CONFIG: Argument = string_argument(&["--config"], "Deprecated: use --command-config.");
const COMMAND_CONFIG: Argument =
    string_argument(&["--command-config", "-c"], "A properties file with admin client configs.");
const FENCED: Argument = flag(&["--include-fenced-brokers"], "Also list fenced brokers.");
const ID: Argument = required(integer_argument(&["--id", "-i"], "The node to unregister."));

const fn command(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
) -> CommandSpec {
    let exclusive = &["bootstrap-server", "bootstrap-controller"];
    CommandSpec { name, about, arguments, exclusive, one_required: true }
}

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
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
            "unregister-controller",
            "Unregister a controller.",
            &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, ID],
        ),
        command(
            "list-endpoints",
            "List broker or controller endpoints.",
            &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, FENCED],
        ),
    ],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse(arguments).map_err(|error| match error {
        ParseError::Help(text) => EarlyExit::fail_with_stdout(text.trim_end()),
        invalid => GRAMMAR.early_exit_for(invalid),
    })?;

    if args.has("config") && args.has("command-config") {
        return Err(EarlyExit::fail_with_stderr(
            "--config and --command-config cannot be specified together.",
        ));
    }
    if args.has("config") {
        print_line(
            "Option --config has been deprecated and will be removed in a future version. Use \
             --command-config instead.",
        );
    }

    let file = args.value("config").or_else(|| args.value("command-config"));
    let properties = Properties::load_optional(file)?;
    let use_controllers = args.has("bootstrap-controller");
    let bootstrap = args.value("bootstrap-server").or_else(|| args.value("bootstrap-controller"));
    let admin = admin(bootstrap.unwrap_or_default(), &properties, "adminclient-1")?;

    match args.command {
        "cluster-id" => {
            let id = describe_cluster(&admin, use_controllers).await.map_err(report_with_class)?.id;
            print_line(&format!("Cluster ID: {id}"));
            Ok(())
        }
        "unregister" => unregister(&admin, &args, use_controllers).await,
        "unregister-controller" => {
            unregister_controller(&admin, &args, use_controllers).await.map_err(report_with_class)
        }
        // The remaining command is `list-endpoints`.
        _ => list(&admin, &args, use_controllers).await,
    }
}

/// Reports an exception on stderr as `class: message`.
fn report_with_class(exit: EarlyExit) -> EarlyExit {
    exit.catch(|_, full| EarlyExit::fail_with_stderr(full))
}

async fn unregister(admin: &Admin, args: &ParsedArgs, controllers: bool) -> ToolResult<()> {
    let raw_id = args.number("id").unwrap_or_default();
    let result = async {
        describe_cluster(admin, controllers).await?;
        let unknown = || {
            let text = format!("Broker ID {raw_id} is not currently registered");
            EarlyExit::from_error_code(ErrorCode::BrokerIdNotRegistered, text)
        };
        let id = NodeId::from_wire(raw_id).ok_or_else(unknown)?;
        Ok(admin.unregister_broker(id).await?)
    };
    let result: ToolResult<()> = result.await;
    match result {
        Ok(()) => print_line(&format!("Broker {raw_id} is no longer registered.")),
        Err(exit) if exit.has_error_code(ErrorCode::UnsupportedVersion) => {
            print_line("The target cluster does not support the broker unregistration API.");
        }
        Err(exit) => return Err(report_with_class(exit)),
    }
    Ok(())
}

async fn unregister_controller(
    admin: &Admin,
    args: &ParsedArgs,
    controllers: bool,
) -> ToolResult<()> {
    describe_cluster(admin, controllers).await?;
    let raw_id = args.number("id").unwrap_or_default();
    let id = NodeId::from_wire(raw_id).ok_or_else(|| {
        let text = format!("Controller ID {raw_id} is not currently registered.");
        EarlyExit::from_error_code(ErrorCode::ControllerIdNotRegistered, text)
    })?;
    admin.unregister_controller(id).await?;
    print_line(&format!("Controller {id} is no longer registered."));
    Ok(())
}

async fn list(admin: &Admin, args: &ParsedArgs, use_controllers: bool) -> ToolResult<()> {
    let include_fenced = args.has("include-fenced-brokers");
    if include_fenced && use_controllers {
        return Err(EarlyExit::illegal_argument(
            "The option --include-fenced-brokers is only supported with --bootstrap-server option",
        ));
    }

    let mut nodes = match list_nodes(admin, use_controllers).await {
        Ok(nodes) => nodes,
        Err(exit) if exit.has_error_code(ErrorCode::UnsupportedVersion) => {
            return Err(exit.catch(|message, _| EarlyExit::success(message)));
        }
        Err(exit) => return Err(report_with_class(exit)),
    };
    nodes.retain(|node| include_fenced || !node.fenced);

    let longest = nodes.iter().map(|node| node.address.host.len()).max();
    let host_width = longest.unwrap_or(100);
    let racks = nodes.iter().filter_map(|node| node.rack.as_deref());
    let rack_width = racks.map(str::len).max().unwrap_or(10);
    let line = |id: &str, host: &str, port: &str, rack: &str, state: &str, kind: &str| {
        let start = format!("{id:<10} {host:<host_width$} {port:<10} {rack:<rack_width$}");
        if use_controllers {
            print_line(&format!("{start} {kind:<15}"));
        } else {
            print_line(&format!("{start} {state:<10} {kind:<15}"));
        }
    };

    line("ID", "HOST", "PORT", "RACK", "STATE", "ENDPOINT_TYPE");
    let kind = if use_controllers { "controller" } else { "broker" };
    for node in nodes {
        let state = if node.fenced { "fenced" } else { "unfenced" };
        let id = node.id.to_string();
        let port = node.address.port.to_string();
        let rack = node.rack.as_deref().unwrap_or("null");
        line(&id, &node.address.host, &port, rack, state, kind);
    }
    Ok(())
}
