//! `kafka-metadata-quorum`.

use std::time::{SystemTime, UNIX_EPOCH};

use ottla_client::{Admin, QuorumDescription, QuorumReplica};
use ottla_console::ControllerFile;
use ottla_types::{NodeId, Offset, Timestamp, Uuid};

use crate::argparse4j::{Argument, Grammar, Level, Words, flag, number, required, text};
use crate::connect::{Properties, admin, described};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::{print_line, print_tabbed};

const DRY_RUN: Argument = flag(&["--dry-run"], "Show what would be done without doing it.");

const fn command(name: &'static str, about: &'static str, arguments: &'static [Argument]) -> Level {
    Level { name, about, arguments, exclusive: &[], one_required: false }
}

const GRAMMAR: Grammar = Grammar {
    tool: Level {
        name: "kafka-metadata-quorum",
        about: "This tool describes kraft metadata quorum status.",
        arguments: &[
            text(&["--bootstrap-server"], "The brokers to connect to."),
            text(&["--bootstrap-controller"], "The controllers to connect to."),
            text(
                &["--command-config"],
                "A properties file with admin client configs; for add-controller, the new controller's config file.",
            ),
        ],
        exclusive: &["bootstrap-server", "bootstrap-controller"],
        one_required: true,
    },
    commands: &[
        command(
            "describe",
            "Describe the metadata quorum.",
            &[
                flag(&["--status"], "Show a summary of the quorum's status."),
                flag(&["--replication"], "Show each node's replication progress."),
                flag(&["--human-readable"], "Show timestamps as elapsed time."),
            ],
        ),
        command("add-controller", "Add a controller as a voter.", &[DRY_RUN]),
        command(
            "remove-controller",
            "Remove a controller from the voters.",
            &[
                // In the order in which Kafka's tool reports missing arguments.
                required(text(
                    &["--controller-directory-id", "-d"],
                    "The controller's directory id.",
                )),
                required(number(&["--controller-id", "-i"], "The controller's node id.")),
                DRY_RUN,
            ],
        ),
    ],
};

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let words = GRAMMAR.parse(arguments).map_err(|refused| GRAMMAR.exit(refused))?;
    let file = words.one("command-config");
    if let Some(path) = file.filter(|path| !std::path::Path::new(path).exists()) {
        return Err(EarlyExit::stderr(format!("Properties file {path} does not exists!")));
    }
    let properties = Properties::of_file(file)?;
    let controllers = words.has("bootstrap-controller");
    let bootstrap = words.one("bootstrap-server").or_else(|| words.one("bootstrap-controller"));
    let admin = admin(bootstrap.unwrap_or_default(), &properties, "adminclient-1")?;
    match words.command {
        "describe" => match (words.has("status"), words.has("replication")) {
            (true, true) => Err(EarlyExit::stderr(
                "Only one of --status or --replication should be specified with describe \
                 sub-command",
            )),
            (_, true) => replication(&admin, controllers, words.has("human-readable")).await,
            (true, _) if words.has("human-readable") => Err(EarlyExit::stderr(
                "The option --human-readable is only supported along with --replication",
            )),
            (true, _) => status(&admin, controllers).await,
            _ => Err(EarlyExit::stderr(
                "One of --status or --replication must be specified with describe sub-command",
            )),
        },
        "add-controller" => {
            if file.is_none() {
                return Err(EarlyExit::stderr(
                    "You must supply the configuration file of the controller you are adding when \
                     using add-controller.",
                ));
            }
            add(&admin, controllers, &properties, words.has("dry-run")).await
        }
        _ => remove(&admin, controllers, &words).await,
    }
}

/// Describes the quorum. Like Kafka's client, it describes the cluster first.
async fn asked(admin: &Admin, controllers: bool) -> ToolResult<(String, QuorumDescription)> {
    let cluster = described(admin, controllers).await.map_err(EarlyExit::in_future)?;
    let quorum = admin.describe_quorum().await.map_err(EarlyExit::of_future)?;
    Ok((cluster.id, quorum))
}

fn leader(quorum: &QuorumDescription) -> ToolResult<&QuorumReplica> {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    leader.ok_or_else(|| EarlyExit::Exception {
        class: "java.util.NoSuchElementException".to_owned(),
        message: "No value present".to_owned(),
    })
}

fn end(replica: &QuorumReplica) -> i64 {
    Offset::option_to_wire(replica.log_end)
}

async fn status(admin: &Admin, controllers: bool) -> ToolResult<()> {
    let (cluster, quorum) = asked(admin, controllers).await?;
    let leader = leader(&quorum)?;
    let slowest = quorum.voters.iter().min_by_key(|voter| end(voter)).unwrap_or(leader);
    let caught_up = leader.last_caught_up.zip(slowest.last_caught_up);
    let behind = match caught_up {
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
         MaxFollowerLagTimeMs:   {behind}\n\
         CurrentVoters:          {}\n\
         CurrentObservers:       {}",
        leader.id,
        Offset::option_to_wire(quorum.high_watermark),
        end(leader) - end(slowest),
        nodes(&quorum, &quorum.voters),
        nodes(&quorum, &quorum.observers),
    ));
    Ok(())
}

fn nodes(quorum: &QuorumDescription, replicas: &[QuorumReplica]) -> String {
    let node = |replica: &QuorumReplica| {
        let mut text = format!("{{\"id\": {}", replica.id);
        if !replica.directory.is_zero() {
            text += &format!(", \"directoryId\": \"{}\"", replica.directory);
        }
        let own = quorum.endpoints.iter().filter(|(id, ..)| *id == replica.id);
        let own = own.map(|(_, listener, address)| format!("\"{listener}://{address}\""));
        let own = own.collect::<Vec<_>>().join(", ");
        if !own.is_empty() {
            text += &format!(", \"endpoints\": [{own}]");
        }
        text + "}"
    };
    format!("[{}]", replicas.iter().map(node).collect::<Vec<_>>().join(", "))
}

async fn replication(admin: &Admin, controllers: bool, human: bool) -> ToolResult<()> {
    let (_, quorum) = asked(admin, controllers).await?;
    let leader = leader(&quorum)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    let time = |time: Option<Timestamp>| match time {
        None => "-1".to_owned(),
        Some(Timestamp(time)) if human => format!("{} ms ago", (now - time).max(0)),
        Some(Timestamp(time)) => time.to_string(),
    };
    let row = |replica: &QuorumReplica, status: &str| {
        [
            replica.id.to_string(),
            replica.directory.to_string(),
            end(replica).to_string(),
            (end(leader) - end(replica)).to_string(),
            time(replica.last_fetch),
            time(replica.last_caught_up),
            status.to_owned(),
        ]
    };
    let heads = [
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
    print_tabbed(heads, rows);
    Ok(())
}

async fn add(
    admin: &Admin,
    controllers: bool,
    properties: &Properties,
    dry: bool,
) -> ToolResult<()> {
    let file = ControllerFile::of(&|key| properties.get(key).map(str::to_owned));
    let file = file.map_err(EarlyExit::stderr)?;
    if !dry {
        described(admin, controllers).await.map_err(EarlyExit::in_future)?;
        let added = admin.add_voter(file.id, file.directory, &file.endpoints).await;
        added.map_err(EarlyExit::of_future)?;
    }
    let done = if dry { "DRY RUN of adding" } else { "Added" };
    let endpoints = file.endpoints.iter().map(|(name, address)| format!("{name}://{address}"));
    print_line(&format!(
        "{done} controller {} with directory id {} and endpoints: {}",
        file.id,
        file.directory,
        endpoints.collect::<Vec<_>>().join(", ")
    ));
    Ok(())
}

/// `Uuid.fromString`.
fn uuid(text: &str) -> Result<Uuid, String> {
    if let Some(start) = text.get(..24).filter(|_| text.len() > 24) {
        return Err(format!(
            "Input string with prefix `{start}` is too long to be decoded as a base64 UUID"
        ));
    }
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "-_=".contains(c);
    if let Some(odd) = text.chars().find(|c| !is_base64(*c)) {
        return Err(format!("Illegal base64 character {:x}", u32::from(odd)));
    }
    text.parse().map_err(|_| {
        let bytes = text.trim_end_matches('=').len() * 6 / 8;
        format!(
            "Input string `{text}` decoded as {bytes} bytes, which is not equal to the expected 16 \
             bytes of a base64-encoded UUID"
        )
    })
}

async fn remove(admin: &Admin, controllers: bool, words: &Words) -> ToolResult<()> {
    let raw = words.number("controller-id").unwrap_or_default();
    let id = NodeId::from_wire(raw);
    let id =
        id.ok_or_else(|| EarlyExit::stderr(format!("Invalid negative --controller-id: {raw}")))?;
    let text = words.one("controller-directory-id").unwrap_or_default();
    let directory = uuid(text).map_err(|why| {
        EarlyExit::stderr(format!("Failed to parse --controller-directory-id: {why}"))
    })?;
    let dry = words.has("dry-run");
    if !dry {
        described(admin, controllers).await.map_err(EarlyExit::in_future)?;
        admin.remove_voter(id, directory).await.map_err(EarlyExit::of_future)?;
    }
    // The trailing space gives two spaces in the output, as in Kafka's tool.
    let done = if dry { "DRY RUN of removing " } else { "Removed " };
    print_line(&format!("{done} KRaft controller {id} with directory id {directory}"));
    Ok(())
}
