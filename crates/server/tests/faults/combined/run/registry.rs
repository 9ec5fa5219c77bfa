//! Sets up the schema registry, and checks it on a cluster that has recovered.

mod scenarios;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_client::ResourceType;
use ottla_types::NodeId;
use serde_json::json;

use super::Run;
use crate::combined::broker_client::{BrokerClient, assignments};
use crate::combined::checker::registry::{
    Deletion, Request, Response, SchemaKind, Version, check_record, context_of,
};
use crate::combined::checker::{Isolation, PartitionRead};
use crate::combined::context::Context;
use crate::combined::feature::Feature;
use crate::combined::violation::ViolationKind::{LostSchema, ReplicaMismatch};
use crate::combined::workload::registry::{
    FINAL_SUBJECT, IMPORTED_SUBJECT, SUBJECTS, TOPIC, client, validated,
};
use crate::combined::workload::{admin, consumer};

/// Compaction removes a record and its tombstone within one outage.
const COMPACTION_CONFIGS: [(&str, &str); 3] =
    [("segment.ms", "500"), ("min.cleanable.dirty.ratio", "0.01"), ("delete.retention.ms", "1000")];

impl Run {
    pub(super) fn set_up_registry(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::SchemaRegistry) {
            return Ok(());
        }

        // The first write creates the topic.
        self.await_readiness()?;
        let broker = context.members()[0];
        self.register(broker, validated::SUBJECT, SchemaKind::Long)?;

        let min_isr = context.plan.min_isr.to_string();
        let mut configs = vec![("min.insync.replicas", min_isr.as_str())];
        configs.extend(COMPACTION_CONFIGS);

        self.retry("configuring the schema registry", async || {
            admin::set_configs(&context, ResourceType::Topic, TOPIC, &configs).await?;
            validated::create_topic(&context).await?;

            let path = format!("/mode/{IMPORTED_SUBJECT}?force=true");
            client::put(&context, broker, &path, json!({"mode": "IMPORT"})).await
        })?;
        self.register(broker, IMPORTED_SUBJECT, SchemaKind::Unparsable).map(drop)
    }

    pub(super) fn check_registry(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::SchemaRegistry) {
            return Ok(());
        }

        // Brokers may differ while the write of a stopped client is still in progress.
        let agreement = self
            .retry("comparing the schema registries", async || ensure_agreement(&context).await);
        context.checker().registry.check()?;
        agreement?;

        let broker = context.members()[0];
        let read =
            self.retry("reading _schemas", async || read_topic(&context, broker, TOPIC).await)?;
        for (_, record) in &read.records {
            check_record(record.key.as_deref().unwrap_or_default(), record.value.as_deref())?;
        }

        self.retry("reading the validated topic", async || verify_validated(&context).await)
    }

    /// Restarts the brokers after compaction has removed the schema with the highest id, which must not be used again.
    pub(super) fn replay_compacted_schemas(&mut self) -> Result<()> {
        if !self.context.plan.has(Feature::SchemaRegistry) {
            return Ok(());
        }

        let brokers = self.context.members();
        let version = self.register(brokers[0], FINAL_SUBJECT, SchemaKind::Long)?;
        self.delete_and_compact(brokers[0], version)?;

        self.context.log("restarting the brokers, which replay the compacted schemas");
        self.shut_down(&brokers)?;
        self.start(&brokers)?;
        self.recover()?;

        self.register(brokers[0], FINAL_SUBJECT, SchemaKind::Long)?;
        self.check_registry()
    }

    /// Registers a new schema.
    fn register(
        &mut self,
        broker: NodeId,
        subject: &'static str,
        kind: SchemaKind,
    ) -> Result<Version> {
        let context = self.context.clone();
        let request = Request::Register(subject, context.checker().registry.new_schema(kind));

        self.retry("registering a schema", async || {
            match client::call(&context, broker, request).await {
                Response::Version(version) => Ok(version),
                other => bail!("{request:?}: {other:?}"),
            }
        })
    }

    /// Deletes a version permanently, and waits until the leader's log has neither its record nor its tombstone.
    fn delete_and_compact(&mut self, broker: NodeId, version: Version) -> Result<()> {
        let context = self.context.clone();
        let Version { subject, number, .. } = version;

        for is_permanent in [false, true] {
            let request = Request::Delete(Deletion { subject, number: Some(number), is_permanent });
            self.retry("deleting a schema", async || {
                match client::call(&context, broker, request).await {
                    Response::Deleted | Response::NotFound => Ok(()),
                    other => bail!("{request:?}: {other:?}"),
                }
            })?;
        }

        let key =
            format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{number},"magic":1}}"#);
        let mut levels = ["FULL", "BACKWARD"].into_iter().cycle();
        self.retry("compacting _schemas", async || {
            // Only a write rolls the active segment. Both levels give the workload's schemas the same verdicts.
            let path = format!("/config/{}", SUBJECTS[1]);
            client::put(&context, broker, &path, json!({"compatibility": levels.next()})).await?;

            let records = read_topic(&context, broker, TOPIC).await?.records;
            ensure!(records.iter().all(|it| it.1.key != Some(key.clone().into())), "{key} is left");
            Ok(())
        })
    }
}

/// Succeeds if all brokers list the same versions, and serve the imported schema.
async fn ensure_agreement(context: &Context) -> Result<()> {
    let imported =
        context.checker().registry.registered().find(|it| it.subject == IMPORTED_SUBJECT);
    let imported = imported.context("no schema was imported")?;
    let mut agreed = None;

    for broker in context.members() {
        let listing = client::call(context, broker, Request::List).await;
        ensure!(matches!(listing, Response::Listing(_)), "broker {broker} responds {listing:?}");

        let detail = format!("broker {broker} lists other schemas than the first one");
        ensure!(
            *agreed.get_or_insert_with(|| listing.clone()) == listing,
            ReplicaMismatch.with_detail(detail)
        );

        let request = Request::ReadId(context_of(IMPORTED_SUBJECT), imported.id);
        let response = client::call(context, broker, request).await;
        let detail = format!("broker {broker} responds {response:?} for {imported:?}");
        ensure!(response == Response::Schema(imported.schema), LostSchema.with_detail(detail));
    }
    Ok(())
}

async fn verify_validated(context: &Context) -> Result<()> {
    let expected = context.checker().validated.clone();
    let read = read_topic(context, context.members()[0], validated::TOPIC).await?;

    let values =
        read.records.into_iter().map(|(offset, it)| (offset, it.value.unwrap_or_default()));
    Ok(expected.check(&BTreeMap::from_iter(values))?)
}

/// Reads a topic's only partition from its leader, which `broker` names.
async fn read_topic(
    context: &Context,
    broker: NodeId,
    topic: &'static str,
) -> Result<PartitionRead> {
    let metadata = BrokerClient::new(context, broker).metadata().await?;
    let assignment = assignments(&metadata, &[topic]).pop().context("the topic is missing")?;

    let leader = &mut BrokerClient::new(context, assignment.leader.context("no leader")?);
    consumer::read_to_end(context, leader, assignment.partition, Isolation::ReadUncommitted).await
}
