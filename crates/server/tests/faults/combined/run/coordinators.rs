//! Checks of the groups and transactions of a cluster that has recovered.

use anyhow::Result;
use tokio::task::JoinSet;

use super::Run;
use crate::combined::broker_client::Assignment;
use crate::combined::feature::Feature;
use crate::combined::plan::TOPICS;
use crate::combined::recovery;
use crate::combined::workload::{dead_letters, entries, exactly_once, share, streams};

impl Run {
    pub(super) fn assign_streams_tasks(&mut self, assignments: &[Assignment]) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::StreamsGroups) {
            return Ok(());
        }

        let tasks = assignments.iter().filter(|it| it.partition.topic == TOPICS[0]).count();
        let mut application = streams::Application::new(&mut self.random);
        self.retry("assigning streams tasks", async || {
            application.ensure_assigned(&context, tasks).await
        })
    }

    pub(super) fn check_coordinators(&mut self) -> Result<()> {
        let context = self.context.clone();

        if context.plan.has(Feature::StoredEntries) {
            self.retry("reading the stored entries", async || entries::verify(&context).await)?;
        }
        self.advance_counters()
    }

    pub(super) fn advance_counters(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::ExactlyOnce) {
            return Ok(());
        }

        self.retry("incrementing the counters", async || {
            exactly_once::increment_all(&context).await
        })?;
        self.retry("reading the counters", async || exactly_once::verify(&context).await)
    }

    pub(super) fn drain_share_group(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has(Feature::ShareConsumers) {
            return Ok(());
        }
        let mut members = JoinSet::new();
        {
            let _entered = self.runtime.enter();
            share::spawn(&context, &mut members, &mut self.random);
        }
        self.retry("draining the share group", async || {
            recovery::ensure_delivered(&context).await
        })?;
        if context.plan.has(Feature::DeadLetters) {
            self.retry("reading the dead letters", async || dead_letters::verify(&context).await)?;
        }

        self.stop_clients(members)
    }
}
