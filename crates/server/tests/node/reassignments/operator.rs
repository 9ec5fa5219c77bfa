//! Runs commands against one broker, so that each command sees the effect of the previous one.

use anyhow::{Context as _, Result};
use ottla_testkit::{ProgramOutput, wait_until};
use serde_json::Value;

use super::{TIMEOUT, stderr_of};
use crate::support::{run_json, run_ok, run_ottla};

pub(super) struct Operator<'a>(pub(super) &'a str);

impl Operator<'_> {
    pub(super) fn arguments<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        ["-b", self.0].into_iter().chain(line.split(' ')).collect()
    }

    /// Runs a command that must succeed, and returns its standard error.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        stderr_of(self.0, &Vec::from_iter(line.split(' ')))
    }

    pub(super) fn attempt(&self, line: &str) -> Result<ProgramOutput> {
        run_ottla(&self.arguments(line))
    }

    pub(super) fn rows(&self, line: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(run_json(&self.arguments(line))?)?)
    }

    /// Writes records of 1,000 bytes to a partition of topic `t`.
    pub(super) fn produce(&self, partition: u32, records: usize) -> Result<()> {
        let input = ("x".repeat(1000) + "\n").repeat(records);
        run_ok(&self.arguments(&format!("produce t -p {partition}")), &input).map(drop)
    }

    pub(super) fn count_records(&self) -> Result<usize> {
        Ok(run_ok(&self.arguments("consume t --from-beginning --exit-at-end"), "")?.lines().count())
    }

    /// Waits until one field of a command's rows has these values. A list counts as its length.
    pub(super) fn expect(&self, line: &str, field: &str, expected: Value) -> Result<()> {
        let cell = |row: &Value| {
            row[field].as_array().map_or_else(|| row[field].clone(), |list| list.len().into())
        };
        let mut last = None;
        wait_until(&format!("{field} of `{line}` to be {expected}"), TIMEOUT, || {
            let column = self.rows(line).map(|rows| Value::from_iter(rows.iter().map(cell)));
            last.insert(column).as_ref().is_ok_and(|column| *column == expected)
        })
        .with_context(|| format!("last seen: {last:?}"))
    }

    /// The advisories of a healthy cluster.
    pub(super) fn advisories(&self) -> Result<String> {
        let health = run_json(&self.arguments("cluster health"))?;
        let advisories = health["advisories"].as_array().context("no advisories")?;
        Ok(Vec::from_iter(advisories.iter().filter_map(|it| it["problem"].as_str())).join(","))
    }

    /// Waits until the throttle configs of the cluster and of topic `t` have exactly these values.
    pub(super) fn expect_throttles(&self, expected: &[&str]) -> Result<()> {
        let mut text = String::new();
        wait_until(&format!("throttles {expected:?}"), TIMEOUT, || {
            let outputs = ["config describe broker", "config describe topic t"]
                .map(|it| run_ok(&self.arguments(it), ""));
            let [Ok(cluster), Ok(topic)] = outputs else { return false };
            text = cluster + &topic;
            let lines = text
                .lines()
                .filter(|line| line.contains("throttle") || line.contains("alter.log.dirs"));
            lines.filter_map(|line| line.split_whitespace().nth(1)).eq(expected.iter().copied())
        })
        .with_context(|| text.clone())
    }
}
