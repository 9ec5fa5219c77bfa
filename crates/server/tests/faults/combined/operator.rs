//! Runs `ottla` commands. One may fail under a fault, and some are killed. As the manual says, the operator then runs it
//! again.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use ottla_testkit::{Process, Random, run_with_timeout};

use super::context::Context;
use super::feature::Feature;
use super::nodes::Nodes;
use super::scaling::THROTTLE;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const USAGE_EXIT_CODE: i32 = 2;
const PANIC_EXIT_CODE: i32 = 101;
const SIGKILL: i32 = 9;

pub(super) const UPGRADE_QUORUM: &str = "cluster features --upgrade kraft.version=1";

/// They may fail under faults, but must crash neither themselves nor a node.
const INSPECTIONS: [&str; 10] = [
    "cluster health",
    "cluster log-dirs",
    "doctor",
    "group describe readers workers",
    "group list",
    "partition list",
    "quorum describe",
    "tier status",
    "txn list",
    "txn open",
];

const TRANSACTION_VERSION_CHANGES: [&str; 2] = [
    "cluster features --downgrade transaction.version=1",
    "cluster features --upgrade transaction.version=2",
];

/// The options of `storage format` for the oldest release with a dynamic quorum, and all kinds of groups.
pub(super) const OLD_FEATURE_LEVELS: &str =
    "-r 3.9 -f group.version=1 -f share.version=1 -f streams.version=1";

/// Most fail in a given state, so that a run spends time at several levels.
const FEATURE_CHANGES: [&str; 6] = [
    "cluster features --downgrade eligible.leader.replicas.version=0",
    "cluster features --upgrade eligible.leader.replicas.version=1",
    "cluster features --upgrade metadata.version=25",
    "cluster features --upgrade transaction.version=2",
    "cluster upgrade finalize --to 4.4 --yes",
    "cluster upgrade status",
];

/// Runs a command that needs no running node, and returns its output.
pub(super) fn run_offline(line: &str) -> Result<String> {
    try_offline(line)?.map_err(|output| anyhow!("ottla {line} failed: {output}"))
}

/// The outer result fails only if the command crashes or hangs.
pub(super) fn try_offline(line: &str) -> Result<Result<String, String>> {
    let mut command = Command::new(crate::binary_under_test());
    let result = run_with_timeout(command.args(line.split_whitespace()), "", COMMAND_TIMEOUT)?;

    match result.code {
        Some(0) => Ok(Ok(result.stdout)),
        None | Some(PANIC_EXIT_CODE) => bail!("ottla {line} crashed: {}", result.stderr),
        Some(_) => Ok(Err(result.stdout + &result.stderr)),
    }
}

/// Checks the batches, indexes and leader epochs in a log directory. Stray and deleted logs are never recovered.
pub(super) fn verify_logs(log_dir: &Path) -> Result<()> {
    let mut partitions = Vec::new();
    for entry in std::fs::read_dir(log_dir)? {
        let path = entry?.path().display().to_string();

        if path.rsplit('-').next().is_some_and(|index| index.parse::<u32>().is_ok()) {
            partitions.push(path);
        }
    }

    if !partitions.is_empty() {
        run_offline(&format!("log verify {}", partitions.join(" ")))?;
    }
    Ok(())
}

/// A command that connects to the brokers as a super user.
pub(super) fn online_command(context: &Context, nodes: &Nodes, line: &str) -> Command {
    let brokers =
        Vec::from_iter(context.members().iter().map(|id| context.brokers[id].to_string()));
    let mut command = Command::new(crate::binary_under_test());
    command.args(["-b", &brokers.join(","), "-F"]).arg(nodes.operator_config());
    command.args(line.split(' '));

    command
}

/// Draws a command that must be safe in any state of the cluster.
pub(super) fn draw_command(
    feature: Feature,
    context: &Context,
    nodes: &Nodes,
    random: &mut Random,
) -> String {
    if feature == Feature::InspectionCommands {
        return (*random.choose(&INSPECTIONS)).to_owned();
    }
    if feature == Feature::VersionUpgrades {
        return (*random.choose(&FEATURE_CHANGES)).to_owned();
    }
    if feature == Feature::TransactionVersions {
        return TRANSACTION_VERSION_CHANGES[usize::from(random.once_in(4))].to_owned();
    }

    if feature == Feature::VoterChanges {
        let controller = *random.choose(&context.plan.controller_ids());

        return match random.below(4) {
            0 if !nodes.has_dynamic_quorum => UPGRADE_QUORUM.to_owned(),
            0 | 1 => {
                format!("quorum add {}", nodes.processes.properties_file(controller).display())
            }
            _ => format!("quorum remove {controller}"),
        };
    }

    let broker = random.choose(&context.plan.broker_ids()).0;
    let topic = random.choose(&context.plan.topics).name;
    match random.below(6) {
        0 => format!("broker drain {broker} {THROTTLE}"),
        1 => format!("broker undrain {broker}"),
        2 => format!("broker maintenance {broker}"),
        3 => format!("broker maintenance {broker} --off"),
        4 => format!("partition move {topic} --cancel"),
        _ => format!("cluster balance --yes {THROTTLE}"),
    }
}

/// A command that is repeated until it succeeds. Only one may run at a time.
pub(super) struct OperatorCommand {
    line: String,
    process: Option<Process>,
    next_attempt: Instant,
    /// How many times it has failed or was killed.
    pub(super) failures: u32,
    last_output: String,
}

impl OperatorCommand {
    pub(super) fn new(line: String) -> Self {
        Self {
            line,
            process: None,
            next_attempt: Instant::now(),
            failures: 0,
            last_output: String::new(),
        }
    }

    /// Returns whether the command has succeeded.
    pub(super) fn poll(&mut self, context: &Context, nodes: &Nodes) -> Result<bool> {
        let Some(process) = &mut self.process else {
            if self.next_attempt <= Instant::now() {
                self.start(context, nodes)?;
            }
            return Ok(false);
        };
        let Some(status) = process.exit_status() else { return Ok(false) };

        self.last_output = process.output();
        context.log_operation(format!(
            "ottla {} ended with {status}:\n{}",
            self.line, self.last_output
        ));
        ensure!(
            status.code() != Some(PANIC_EXIT_CODE)
                && status.signal().is_none_or(|it| it == SIGKILL),
            "the command crashed: {}",
            process.output_tail()
        );
        ensure!(
            status.code() != Some(USAGE_EXIT_CODE),
            "ottla {} is invalid: {}",
            self.line,
            self.last_output
        );

        self.process = None;
        self.next_attempt = Instant::now() + RETRY_BACKOFF * (1 + self.failures);
        self.failures += u32::from(!status.success());
        context.add_to_counter("commands_succeeded", status.success().into());
        if status.success() && self.line == TRANSACTION_VERSION_CHANGES[0] {
            context.add_to_counter("feature_downgrades", 1);
        }
        Ok(status.success())
    }

    fn start(&mut self, context: &Context, nodes: &Nodes) -> Result<()> {
        if self.failures == 0 {
            context.log(format!("ottla {}", self.line));
        }

        let mut command = online_command(context, nodes, &self.line);
        let log = nodes.root().join("command.log");
        std::fs::write(&log, "")?;
        self.process = Some(Process::start(&mut command, &log)?);
        Ok(())
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.process.as_mut().map_or(Ok(()), Process::kill9)
    }

    pub(super) fn describe(&self) -> String {
        let output = self.process.as_ref().map(Process::output).unwrap_or_default();
        format!("ottla {}: {}{output}", self.line, self.last_output)
    }
}
