//! Helpers for the group members that the driver runs: reading assignments and waiting for a rebalance to complete.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::wait_until;
use serde_json::{Value, json};

use crate::NodeFixture;

/// The timeout for a group to stabilize.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

impl NodeFixture {
    /// Returns the partitions assigned to a member. Panics if the member has failed.
    pub fn assignment(&mut self, member: &str) -> Vec<String> {
        let state =
            self.driver.call(&json!({"do": "member.state", "member": member})).unwrap_or_default();
        assert_eq!(state["error"], Value::Null, "{member}");
        let list = state["assigned"].as_array().cloned().unwrap_or_default();
        list.iter().map(|p| p.as_str().unwrap_or_default().to_string()).collect()
    }

    /// Waits until `partitions` partitions are distributed across these members and each member has at least one.
    pub fn wait_for_balance(&mut self, members: &[&str], partitions: usize) -> Result<()> {
        let mut last = Vec::new();
        let balanced = wait_until("a balanced group", REBALANCE_TIMEOUT, || {
            last = members.iter().map(|member| self.assignment(member)).collect();
            let mut all: Vec<&String> = last.iter().flatten().collect();
            all.sort();
            let total = all.len();
            all.dedup();
            last.iter().all(|owned| !owned.is_empty())
                && all.len() == partitions
                && total == partitions
        });
        balanced.map_err(|e| e.context(format!("{last:?}\n{}", self.node.output_tail())))
    }

    /// Stops a member. Fails if the member had an error.
    pub fn stop_member(&mut self, member: &str) -> Result<()> {
        let state = self.call(json!({"do": "member.stop", "member": member}))?;
        ensure!(state["error"] == Value::Null, "{member}: {state}");
        Ok(())
    }

    /// Waits until a member fails with an error that starts with `error`.
    pub fn wait_for_member_error(&mut self, member: &str, error: &str) -> Result<()> {
        let mut last = Value::Null;
        let result = wait_until("the member to fail", REBALANCE_TIMEOUT, || {
            let state = self.driver.call(&json!({"do": "member.state", "member": member}));
            last = state.unwrap_or_default();
            last["error"].as_str().is_some_and(|e| e.starts_with(error))
        });
        result.map_err(|e| e.context(format!("{error}: {last}\n{}", self.node.output_tail())))
    }
}
