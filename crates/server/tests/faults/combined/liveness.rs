//! Checks that a cluster serves its clients while one node has a fault.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_protocol::IncrementalAlterConfigsRequest;
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_testkit::Random;
use ottla_types::NodeId;

use super::broker_client::{Assignment, BrokerClient, error_code};
use super::checker::PartitionId;
use super::context::Context;
use super::feature::Feature;
use super::plan::TOPICS;
use super::schedule::Fault;
use super::workload::{groups, transactions, writer};

/// Three session timeouts. Probes start only then, because an earlier success could precede the fault's effects.
pub(super) const FAILOVER_TIME: Duration = Duration::from_millis(7500);

/// A probe can be the first write to a faulty disk, and start the failover itself.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// The resource type in config requests.
const TOPIC_RESOURCE: i8 = 2;

pub(super) struct Probe<'a> {
    context: &'a Arc<Context>,
    healthy_brokers: Vec<NodeId>,
    has_quorum: bool,
    /// Kept across attempts, because reassignments keep changing leaders.
    written: BTreeSet<PartitionId>,
}

impl<'a> Probe<'a> {
    pub(super) fn new(context: &'a Arc<Context>, fault: &Fault) -> Self {
        let mut healthy_brokers = context.members();
        healthy_brokers.retain(|broker| Some(*broker) != fault.node());

        let has_quorum =
            context.plan.controllers != 1 || fault.node() <= Some(NodeId(context.plan.brokers));
        Self { context, has_quorum, healthy_brokers, written: BTreeSet::new() }
    }

    /// Succeeds once a group has formed, the controller has committed a change, and each partition with a spare replica
    /// has committed a write.
    pub(super) async fn attempt(&mut self, random: &mut Random) -> Result<()> {
        if self.context.plan.has(Feature::ConsumerGroups) {
            groups::ensure_joinable(self.context, random).await.context("joining a group")?;
        }

        // The last changes of partitions may have reached only some brokers.
        if !self.has_quorum {
            return Ok(());
        }

        let client = &mut BrokerClient::new(self.context, *random.choose(&self.healthy_brokers));
        change_a_config(client, random).await?;

        for Assignment { partition, leader, .. } in client.assignments().await? {
            let topic = self.context.plan.topic(partition.topic).context("unknown topic")?;
            if u32::from(topic.replication_factor) <= self.context.plan.min_isr
                || topic.is_recreated
                || self.written.contains(&partition)
            {
                continue;
            }

            let leader = leader.with_context(|| format!("{partition} has no leader"))?;
            let client = &mut BrokerClient::new(self.context, leader);
            match writer::write(self.context, client, &[partition], writer::Acks::All, random)
                .await
                .as_deref()
            {
                Ok([]) => self.written.insert(partition),
                Ok([(_, code), ..]) => {
                    bail!("broker {leader} returns {} for {partition}", code.name())
                }
                Err(error) => bail!("writing to {partition} on broker {leader}: {error:#}"),
            };
        }

        ensure!(
            !self.written.is_empty() || self.context.plan.brokers <= self.context.plan.min_isr,
            "the metadata has no partition with a spare replica"
        );

        if self.context.plan.has(Feature::Transactions) {
            transactions::ensure_committable(self.context, random)
                .await
                .context("committing a transaction")?;
        }
        Ok(())
    }
}

async fn change_a_config(client: &mut BrokerClient, random: &mut Random) -> Result<()> {
    let value = (2_000_000 + random.below(1_000_000)).to_string();
    let config = AlterableConfig {
        name: "max.message.bytes".into(),
        config_operation: 0,
        value: Some(value.as_str().into()),
    };
    let resource = AlterConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: TOPICS[0].into(),
        configs: vec![config],
    };

    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let response = client.send(&request).await.context("changing a config")?;

    let code = error_code(response.responses.first().context("empty response")?.error_code);
    ensure!(code.is_none(), "changing a config: {}", code.name());
    Ok(())
}
