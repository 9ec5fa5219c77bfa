//! `kafka-run-class`: runs the built-in tool that replaces a main class of Kafka.

use crate::early_exit::{EarlyExit, ToolResult};
use crate::{PerfTool, Tool};

/// Returns the tool for the class on the command line, and the tool's arguments.
pub(super) fn resolve(arguments: &[String]) -> ToolResult<(Tool, Vec<String>)> {
    let mut remaining = arguments.iter();
    let mut is_daemon = false;
    let class = loop {
        match remaining.next().map(String::as_str) {
            None => return Err(EarlyExit::fail_with_stdout(USAGE)),
            Some("-daemon") => is_daemon = true,
            // The service name only names the JVM's log files.
            Some("-name") => _ = remaining.next(),
            // Options that only tune or log the JVM.
            Some(option) if option == "-loggc" || option.starts_with("-X") => {}
            Some(option) if option.starts_with('-') => {
                // The value of a system property may be a password.
                let name = option.split('=').next().unwrap_or(option);
                return Err(EarlyExit::fail_with_stderr(format!(
                    "Error: the JVM option {name} is not supported, because ottla runs no JVM. Put system properties in KAFKA_OPTS."
                )));
            }
            Some(class) => break class,
        }
    };

    let (_, tool) =
        CLASSES.iter().find(|(name, _)| *name == class).ok_or_else(|| unknown_class(class))?;
    if is_daemon && *tool != Tool::ServerStart {
        return Err(EarlyExit::fail_with_stderr(
            "Error: -daemon is supported only for kafka.Kafka. Run other tools with nohup.",
        ));
    }

    let daemon = is_daemon.then(|| "-daemon".to_owned());
    Ok((*tool, daemon.into_iter().chain(remaining.cloned()).collect()))
}

/// Many classes have changed their package over Kafka's releases, so suggest one with the same simple name.
fn unknown_class(class: &str) -> EarlyExit {
    let moved =
        CLASSES.iter().find(|(name, _)| name.rsplit('.').next() == class.rsplit('.').next());
    let hint = match moved {
        Some((name, _)) => format!("did you mean {name}?"),
        None => "ottla runs no JVM, and has only the main classes of its built-in Kafka tools."
            .to_owned(),
    };
    EarlyExit::fail_with_stderr(format!(
        "Error: Could not find or load main class {class}\nHint: {hint}"
    ))
}

const USAGE: &str =
    "USAGE: kafka-run-class.sh [-daemon] [-name servicename] [-loggc] classname [opts]";

/// The main classes of Kafka 4.3, and the new name that `ConfigCommand` has in later releases.
const CLASSES: &[(&str, Tool)] = &[
    ("kafka.Kafka", Tool::ServerStart),
    ("kafka.admin.ConfigCommand", Tool::Configs),
    ("kafka.tools.StorageTool", Tool::Storage),
    ("org.apache.kafka.shell.MetadataShell", Tool::MetadataShell),
    ("org.apache.kafka.tools.AclCommand", Tool::Acls),
    ("org.apache.kafka.tools.BrokerApiVersionsCommand", Tool::BrokerApiVersions),
    ("org.apache.kafka.tools.ClientMetricsCommand", Tool::ClientMetrics),
    ("org.apache.kafka.tools.ClusterTool", Tool::Cluster),
    ("org.apache.kafka.tools.ConfigCommand", Tool::Configs),
    ("org.apache.kafka.tools.ConsoleProducer", Tool::ConsoleProducer),
    ("org.apache.kafka.tools.ConsumerPerformance", Tool::PerfTool(PerfTool::Consumer)),
    ("org.apache.kafka.tools.DelegationTokenCommand", Tool::DelegationTokens),
    ("org.apache.kafka.tools.DeleteRecordsCommand", Tool::DeleteRecords),
    ("org.apache.kafka.tools.DumpLogSegments", Tool::DumpLog),
    ("org.apache.kafka.tools.EndToEndLatency", Tool::PerfTool(PerfTool::EndToEnd)),
    ("org.apache.kafka.tools.FeatureCommand", Tool::Features),
    ("org.apache.kafka.tools.GetOffsetShell", Tool::GetOffsets),
    ("org.apache.kafka.tools.GroupsCommand", Tool::Groups),
    ("org.apache.kafka.tools.JmxTool", Tool::Jmx),
    ("org.apache.kafka.tools.LeaderElectionCommand", Tool::LeaderElection),
    ("org.apache.kafka.tools.LogDirsCommand", Tool::LogDirs),
    ("org.apache.kafka.tools.MetadataQuorumCommand", Tool::MetadataQuorum),
    ("org.apache.kafka.tools.ProducerPerformance", Tool::PerfTool(PerfTool::Producer)),
    ("org.apache.kafka.tools.ReplicaVerificationTool", Tool::ReplicaVerification),
    ("org.apache.kafka.tools.ShareConsumerPerformance", Tool::ShareConsumerPerf),
    ("org.apache.kafka.tools.StreamsResetter", Tool::StreamsApplicationReset),
    ("org.apache.kafka.tools.TopicCommand", Tool::Topics),
    ("org.apache.kafka.tools.TransactionsCommand", Tool::Transactions),
    ("org.apache.kafka.tools.VerifiableConsumer", Tool::VerifiableConsumer),
    ("org.apache.kafka.tools.VerifiableProducer", Tool::VerifiableProducer),
    ("org.apache.kafka.tools.VerifiableShareConsumer", Tool::VerifiableShareConsumer),
    ("org.apache.kafka.tools.consumer.ConsoleConsumer", Tool::ConsoleConsumer),
    ("org.apache.kafka.tools.consumer.ConsoleShareConsumer", Tool::ConsoleShareConsumer),
    ("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", Tool::ConsumerGroups),
    ("org.apache.kafka.tools.consumer.group.ShareGroupCommand", Tool::ShareGroups),
    ("org.apache.kafka.tools.reassign.ReassignPartitionsCommand", Tool::ReassignPartitions),
    ("org.apache.kafka.tools.streams.StreamsGroupCommand", Tool::StreamsGroups),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tool_with_a_main_class_is_listed() {
        let missing =
            crate::TOOLS.iter().filter(|(_, tool)| CLASSES.iter().all(|(_, it)| it != tool));
        assert_eq!(
            Vec::from_iter(missing.map(|(name, _)| *name)),
            ["kafka-run-class", "kafka-server-stop"]
        );
    }

    #[test]
    fn command_lines_resolve_to_tools() {
        for (line, expected) in [
            ("", "USAGE: "),
            ("-name", "USAGE: "),
            (
                "-Xmx1G org.apache.kafka.tools.TopicCommand -daemon -X",
                r#"(Topics, ["-daemon", "-X"])"#,
            ),
            (
                "-daemon -name kafkaServer -loggc kafka.Kafka a",
                r#"(ServerStart, ["-daemon", "a"])"#,
            ),
            ("-daemon kafka.tools.StorageTool", "only for kafka.Kafka"),
            ("-Dpassword=secret kafka.Kafka", "option -Dpassword is not"),
            ("kafka.tools.GetOffsetShell", "did you mean org.apache.kafka.tools.GetOffsetShell?"),
            ("com.example.Main", "main class com.example.Main\nHint: ottla runs no JVM"),
        ] {
            let arguments = Vec::from_iter(line.split_whitespace().map(str::to_owned));
            let found =
                resolve(&arguments).map_or_else(EarlyExit::into_message, |it| format!("{it:?}"));
            assert!(found.contains(expected), "{line}: {found}");
        }
    }
}
