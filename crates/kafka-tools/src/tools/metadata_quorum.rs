//! `kafka-metadata-quorum`.

use std::time::{SystemTime, UNIX_EPOCH};

use ottla_cli_support::ControllerFile;
use ottla_client::{Admin, QuorumDescription, QuorumReplica};
use ottla_types::{NodeId, Offset, Timestamp, Uuid};

use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParsedArgs, flag, integer_argument, required, string_argument,
};
use crate::connect::{Properties, admin, describe_cluster};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::{print_line, print_tabbed};

const DRY_RUN: Argument = flag(&["--dry-run"], "Show what would be done without doing it.");

const fn subcommand_spec(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
) -> CommandSpec {
    CommandSpec { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "kafka-metadata-quorum",
        about: "This tool describes kraft metadata quorum status.",
        arguments: &[
            string_argument(&["--bootstrap-server"], "The brokers to connect to."),
            string_argument(&["--bootstrap-controller"], "The controllers to connect to."),
            string_argument(
                &["--command-config"],
                "A properties file with admin client configs; for add-controller, the new controller's config file.",
            ),
        ],
        exclusive: &["bootstrap-server", "bootstrap-controller"],
        one_required: true,
    },
    commands: &[
        subcommand_spec(
            "describe",
            "Describe the metadata quorum.",
            &[
                flag(&["--status"], "Show a summary of the quorum's status."),
                flag(&["--replication"], "Show each node's replication progress."),
                flag(&["--human-readable"], "Show timestamps as elapsed time."),
            ],
        ),
        subcommand_spec("add-controller", "Add a controller as a voter.", &[DRY_RUN]),
        subcommand_spec(
            "remove-controller",
            "Remove a controller from the voters.",
            &[
                // In the order in which Kafka's tool reports missing arguments.
                required(string_argument(
                    &["--controller-directory-id", "-d"],
                    "The controller's directory id.",
                )),
                required(integer_argument(&["--controller-id", "-i"], "The controller's node id.")),
                DRY_RUN,
                flag(&["--unregister"], "Also remove the controller's registration."),
            ],
        ),
    ],
};

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse(arguments).map_err(|error| GRAMMAR.early_exit_for(error))?;
    let file = args.value("command-config");
    if let Some(path) = file.filter(|path| !std::path::Path::new(path).exists()) {
        return Err(EarlyExit::fail_with_stderr(format!(
            "Properties file {path} does not exists!"
        )));
    }

    let properties = Properties::load_optional(file)?;
    let use_controllers = args.has("bootstrap-controller");
    let bootstrap = args.value("bootstrap-server").or_else(|| args.value("bootstrap-controller"));
    let admin = admin(bootstrap.unwrap_or_default(), &properties, "adminclient-1")?;

    match args.command {
        "describe" => describe(&admin, use_controllers, &args).await,
        "add-controller" => {
            if file.is_none() {
                return Err(EarlyExit::fail_with_stderr(
                    "You must supply the configuration file of the controller you are adding when \
                     using add-controller.",
                ));
            }
            add_controller(&admin, use_controllers, &properties, args.has("dry-run")).await
        }
        _ => remove_controller(&admin, use_controllers, &args).await,
    }
}

async fn describe(admin: &Admin, use_controllers: bool, args: &ParsedArgs) -> ToolResult<()> {
    if args.has("status") && args.has("replication") {
        return Err(EarlyExit::fail_with_stderr(
            "Only one of --status or --replication should be specified with describe sub-command",
        ));
    }
    if args.has("replication") {
        return print_replication(admin, use_controllers, args.has("human-readable")).await;
    }

    if !args.has("status") {
        return Err(EarlyExit::fail_with_stderr(
            "One of --status or --replication must be specified with describe sub-command",
        ));
    }
    if args.has("human-readable") {
        return Err(EarlyExit::fail_with_stderr(
            "The option --human-readable is only supported along with --replication",
        ));
    }
    print_status(admin, use_controllers).await
}

/// Returns the cluster ID and the quorum description. Like Kafka's client, it describes the cluster first.
async fn describe_quorum(
    admin: &Admin,
    controllers: bool,
) -> ToolResult<(String, QuorumDescription)> {
    let cluster = describe_cluster(admin, controllers)
        .await
        .map_err(EarlyExit::wrap_in_execution_exception)?;
    let quorum = admin.describe_quorum().await.map_err(EarlyExit::execution_exception)?;
    Ok((cluster.id, quorum))
}

fn quorum_leader(quorum: &QuorumDescription) -> ToolResult<&QuorumReplica> {
    let quorum_leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    quorum_leader.ok_or_else(|| EarlyExit::Exception {
        class: "java.util.NoSuchElementException".to_owned(),
        message: "No value present".to_owned(),
    })
}

fn log_end_offset(replica: &QuorumReplica) -> i64 {
    Offset::option_to_wire(replica.log_end)
}

async fn print_status(admin: &Admin, controllers: bool) -> ToolResult<()> {
    let (cluster, quorum) = describe_quorum(admin, controllers).await?;
    let leader = quorum_leader(&quorum)?;

    let slowest = quorum.voters.iter().min_by_key(|voter| log_end_offset(voter)).unwrap_or(leader);
    let caught_up = leader.last_caught_up.zip(slowest.last_caught_up);
    let max_lag_ms = match caught_up {
        _ if leader.id == slowest.id => 0,
        Some((leader, slowest)) => leader.0 - slowest.0,
        None => -1,
    };
    let epoch = quorum.leader_epoch.map_or(-1, ottla_types::LeaderEpoch::to_wire);

    print_line(&format!(
        "ClusterId:              {cluster}\n\
         LeaderId:               {}\n\
         LeaderEpoch:            {epoch}\n\
         HighWatermark:          {}\n\
         MaxFollowerLag:         {}\n\
         MaxFollowerLagTimeMs:   {max_lag_ms}\n\
         CurrentVoters:          {}\n\
         CurrentObservers:       {}",
        leader.id,
        Offset::option_to_wire(quorum.high_watermark),
        log_end_offset(leader) - log_end_offset(slowest),
        format_nodes(&quorum, &quorum.voters),
        format_nodes(&quorum, &quorum.observers),
    ));
    Ok(())
}

fn format_nodes(quorum: &QuorumDescription, replicas: &[QuorumReplica]) -> String {
    let node = |replica: &QuorumReplica| {
        let mut text = format!("{{\"id\": {}", replica.id);
        if !replica.directory.is_zero() {
            text += &format!(", \"directoryId\": \"{}\"", replica.directory);
        }
        let endpoints = quorum.endpoints.iter().filter(|(id, ..)| *id == replica.id);
        let endpoints =
            endpoints.map(|(_, listener, address)| format!("\"{listener}://{address}\""));
        let endpoints = endpoints.collect::<Vec<_>>().join(", ");
        if !endpoints.is_empty() {
            text += &format!(", \"endpoints\": [{endpoints}]");
        }
        text + "}"
    };
    format!("[{}]", replicas.iter().map(node).collect::<Vec<_>>().join(", "))
}

async fn print_replication(
    admin: &Admin,
    use_controllers: bool,
    human_readable: bool,
) -> ToolResult<()> {
    let (_, quorum) = describe_quorum(admin, use_controllers).await?;
    let leader = quorum_leader(&quorum)?;

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    let time = |time: Option<Timestamp>| match time {
        None => "-1".to_owned(),
        Some(Timestamp(time)) if human_readable => format!("{} ms ago", (now - time).max(0)),
        Some(Timestamp(time)) => time.to_string(),
    };
    let row = |replica: &QuorumReplica, status: &str| {
        [
            replica.id.to_string(),
            replica.directory.to_string(),
            log_end_offset(replica).to_string(),
            (log_end_offset(leader) - log_end_offset(replica)).to_string(),
            time(replica.last_fetch),
            time(replica.last_caught_up),
            status.to_owned(),
        ]
    };

    let header = [
        "NodeId",
        "DirectoryId",
        "LogEndOffset",
        "Lag",
        "LastFetchTimestamp",
        "LastCaughtUpTimestamp",
        "Status",
    ];

    let mut rows = vec![row(leader, "Leader")];
    let followers = quorum.voters.iter().filter(|voter| voter.id != leader.id);
    rows.extend(followers.map(|voter| row(voter, "Follower")));
    rows.extend(quorum.observers.iter().map(|observer| row(observer, "Observer")));

    print_tabbed(header, rows);
    Ok(())
}

async fn add_controller(
    admin: &Admin,
    controllers: bool,
    properties: &Properties,
    dry_run: bool,
) -> ToolResult<()> {
    let file = ControllerFile::from_settings(&|key| properties.get(key).map(str::to_owned));
    let file = file.map_err(EarlyExit::fail_with_stderr)?;

    if !dry_run {
        describe_cluster(admin, controllers)
            .await
            .map_err(EarlyExit::wrap_in_execution_exception)?;
        let added = admin.add_voter(file.id, file.directory, &file.endpoints).await;
        added.map_err(EarlyExit::execution_exception)?;
    }

    let action = if dry_run { "DRY RUN of adding" } else { "Added" };
    let endpoints = file.endpoints.iter().map(|(name, address)| format!("{name}://{address}"));
    print_line(&format!(
        "{action} controller {} with directory id {} and endpoints: {}",
        file.id,
        file.directory,
        endpoints.collect::<Vec<_>>().join(", ")
    ));
    Ok(())
}

/// Parses a base64 UUID, with the error messages of Kafka's `Uuid.fromString`.
fn parse_uuid(text: &str) -> Result<Uuid, String> {
    if text.len() > 24
        && let Some(start) = text.get(..24)
    {
        return Err(format!(
            "Input string with prefix `{start}` is too long to be decoded as a base64 UUID"
        ));
    }

    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "-_=".contains(c);
    if let Some(illegal) = text.chars().find(|c| !is_base64(*c)) {
        return Err(format!("Illegal base64 character {:x}", u32::from(illegal)));
    }

    text.parse().map_err(|_| {
        let bytes = text.trim_end_matches('=').len() * 6 / 8;
        format!(
            "Input string `{text}` decoded as {bytes} bytes, which is not equal to the expected 16 \
             bytes of a base64-encoded UUID"
        )
    })
}

async fn remove_controller(
    admin: &Admin,
    use_controllers: bool,
    args: &ParsedArgs,
) -> ToolResult<()> {
    let raw_id = args.number("controller-id").unwrap_or_default();
    let id = NodeId::from_wire(raw_id);
    let id = id.ok_or_else(|| {
        EarlyExit::fail_with_stderr(format!("Invalid negative --controller-id: {raw_id}"))
    })?;

    let text = args.value("controller-directory-id").unwrap_or_default();
    let directory = parse_uuid(text).map_err(|reason| {
        EarlyExit::fail_with_stderr(format!("Failed to parse --controller-directory-id: {reason}"))
    })?;

    let dry_run = args.has("dry-run");
    if !dry_run {
        describe_cluster(admin, use_controllers)
            .await
            .map_err(EarlyExit::wrap_in_execution_exception)?;
        admin.remove_voter(id, directory).await.map_err(EarlyExit::execution_exception)?;
    }

    // The trailing space gives two spaces in the output, as in Kafka's tool.
    let action = if dry_run { "DRY RUN of removing " } else { "Removed " };
    print_line(&format!("{action} KRaft controller {id} with directory id {directory}"));

    if args.has("unregister") {
        if !dry_run {
            admin.unregister_controller(id).await.map_err(|error| {
                EarlyExit::fail_with_stderr(format!(
                    "Failed to unregister controller {id}: {error}. Retry with `kafka-cluster.sh \
                     unregister-controller --id {id}`."
                ))
            })?;
        }
        let action = if dry_run { "DRY RUN of unregistering" } else { "Unregistered" };
        print_line(&format!("{action} KRaft controller {id}"));
    }
    Ok(())
}
