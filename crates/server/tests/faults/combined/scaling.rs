//! The operator of a run with `--scale`, who grows and shrinks the cluster with `ottla` commands during the faults.
//!
//! A command may fail under a fault, and some are killed. As the manual says, the operator then runs it again.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_client::{ConfigResource, ResourceType};
use ottla_testkit::Process;

use super::context::Context;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
const PANIC_EXIT_CODE: i32 = 101;

pub(super) const THROTTLE: &str = "--throttle 20000000";

/// A command that is repeated until it succeeds.
pub(super) struct OperatorCommand {
    line: String,
    log: PathBuf,
    process: Option<Process>,
    next_attempt: Instant,
}

impl OperatorCommand {
    pub(super) fn new(line: String, log: PathBuf) -> Self {
        Self { line, log, process: None, next_attempt: Instant::now() }
    }

    /// Returns whether the command has succeeded.
    pub(super) fn poll(&mut self, context: &Context) -> Result<bool> {
        let Some(process) = &mut self.process else {
            if self.next_attempt <= Instant::now() {
                context.log(format!("ottla {}", self.line));
                context.add_to_counter("scaling_commands", 1);
                let brokers = Vec::from_iter(
                    context.members().iter().map(|id| context.brokers[id].to_string()),
                );
                let mut command = Command::new(crate::binary_under_test());
                command.args(["-b", &brokers.join(",")]).args(self.line.split(' '));
                std::fs::write(&self.log, "")?;
                self.process = Some(Process::start(&mut command, &self.log)?);
            }
            return Ok(false);
        };
        let Some(status) = process.exit_status() else { return Ok(false) };
        context.log(format!("ottla {} ended with {status}:\n{}", self.line, process.output()));
        ensure!(
            status.code() != Some(PANIC_EXIT_CODE),
            "the command panicked: {}",
            process.output_tail()
        );
        (self.process, self.next_attempt) = (None, Instant::now() + RETRY_BACKOFF);
        Ok(status.success())
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.process.as_mut().map_or(Ok(()), Process::kill9)
    }

    pub(super) fn describe(&self) -> String {
        format!("ottla {}: {}", self.line, std::fs::read_to_string(&self.log).unwrap_or_default())
    }
}

/// Succeeds if every broker is unfenced and every replica is in sync, so that balancing leaves nothing out.
pub(super) async fn ensure_healthy(context: &Context) -> Result<()> {
    let metadata = context.client().metadata(None, false).await?;
    ensure!(metadata.brokers.len() == context.members().len(), "a broker is fenced");
    for topic in &metadata.topics {
        ensure!(
            topic.partitions.iter().all(|it| it.isr.len() == it.replicas.len()),
            "{} is not in sync",
            topic.name
        );
    }
    Ok(())
}

/// Succeeds if exactly the members share the replicas, no replication factor has changed, and no throttle is left.
pub(super) async fn ensure_scaled(context: &Context) -> Result<()> {
    let (admin, members) = (context.admin(), context.members());
    let mut resources = vec![ConfigResource::new(ResourceType::Broker, "")];
    let mut replicas = Vec::new();
    for topic in admin.client().metadata(None, false).await?.topics {
        let factor = context.plan.topic(&topic.name).map_or(3, |it| it.replication_factor.into());
        for partition in topic.partitions {
            let is_valid = partition.replicas.len() == factor
                && partition.replicas.iter().all(|it| members.contains(it));
            ensure!(is_valid, "{}-{} is on {:?}", topic.name, partition.index, partition.replicas);
            replicas.extend(partition.replicas);
        }
        resources.push(ConfigResource::new(ResourceType::Topic, topic.name));
    }
    for member in &members {
        // Half of an even share, because topics keep changing.
        let count = replicas.iter().filter(|it| *it == member).count();
        ensure!(
            replicas.len() / members.len() <= 2 * count,
            "broker {member} has {count} of {} replicas",
            replicas.len()
        );
    }
    for resource in resources {
        for entry in admin.describe_configs(&resource, None, false).await? {
            let is_set = entry.value.is_some_and(|value| !value.is_empty());
            ensure!(
                !is_set || !entry.name.contains("throttle"),
                "{} is left on {resource}",
                entry.name
            );
        }
    }
    Ok(())
}
