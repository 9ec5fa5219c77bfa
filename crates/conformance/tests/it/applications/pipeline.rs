//! A node and an application that writes its input to the topic `output`.
//!
//! The input for each key is the sequence 1, 2, 3 and so on, so a lost, duplicated, reordered or changed record shows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use ottla_testkit::{Node, NodeOptions, Process, Signal, TempDir, ottla_binary, wait_for};

use super::postgresql::Database;
use super::{TIMEOUT, run};

const KEYS: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// The number of records per key that [`Pipeline::write_input`] adds.
const ROUND: u32 = 5;

/// The values of each key, in the order of their offsets.
type Output = BTreeMap<String, Vec<u32>>;

/// Where the application reads its input.
pub(super) enum Input {
    /// The topic `input`.
    Topic,
    /// The table `input`.
    Table(Database),
}

/// What an application promises about its output.
#[derive(Clone, Copy)]
pub(super) enum Guarantee {
    /// Each record once, in order.
    ExactlyOnce,
    /// Each record once or more, in any order.
    AtLeastOnce,
}

pub(super) struct Pipeline {
    // Declared first, so that it is killed before its input and directory disappear.
    application: Option<Process>,
    input: Input,
    node: Node,
    dir: TempDir,
    /// The last value that has been written for every key.
    last_value: u32,
}

impl Pipeline {
    /// Starts the node and writes the first input.
    pub(super) fn start(input: Input) -> Result<Self> {
        let (node, dir) = (Node::start_target(NodeOptions::default())?, TempDir::new("pipeline")?);
        let mut pipeline = Self { application: None, input, node, dir, last_value: 0 };
        pipeline.run_ottla(&["topic", "create", "input", "output", "--partitions", "3"], "")?;
        pipeline.write_input()?;
        Ok(pipeline)
    }

    pub(super) fn bootstrap(&self) -> &str {
        self.node.bootstrap()
    }

    /// A directory for the application's files.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts the application. If it is already running or paused, it is first killed with SIGKILL.
    pub(super) fn start_application(&mut self, command: &mut Command) -> Result<()> {
        self.application = None;
        self.application = Some(Process::start(command, &self.dir().join("log"))?);
        Ok(())
    }

    fn application(&mut self) -> Result<&mut Process> {
        self.application.as_mut().context("the application has not been started")
    }

    /// Checks that the failure that is built into the application has happened.
    pub(super) fn check_failure_happened(&mut self) -> Result<()> {
        let log = self.application()?.output();
        ensure!(log.contains("deliberate failure"), "the application never failed\n{log}");
        Ok(())
    }

    /// Writes input until `is_busy` holds, and leaves the application paused in that state.
    ///
    /// The condition is checked while the application is paused, so it still holds when the caller kills a process.
    pub(super) fn pause_when(&mut self, is_busy: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        self.wait_until("the application to be busy", |pipeline| {
            pipeline.application()?.signal(Signal::CONT)?;
            pipeline.write_input()?;
            pipeline.application()?.signal(Signal::STOP)?;
            is_busy(pipeline)
        })
    }

    pub(super) fn has_open_transaction(&self) -> Result<bool> {
        let open = self.run_ottla(&["txn", "open", "output", "--json"], "")?;
        Ok(!serde_json::from_str::<Vec<serde_json::Value>>(&open)?.is_empty())
    }

    /// Kills the node with SIGKILL, resumes the paused application, and restarts the node.
    pub(super) fn kill_node(&mut self) -> Result<()> {
        self.node.kill9()?;
        self.application()?.signal(Signal::CONT)?;
        self.node.restart()?;
        self.wait_until("the output to be readable", |it| Ok(it.read_output().is_ok()))
    }

    /// Waits until the output has caught up with the input, and checks it.
    pub(super) fn check_output(&mut self, guarantee: Guarantee) -> Result<()> {
        let mut output = Output::new();
        let caught_up = self.wait_until("the last value of each key", |pipeline| {
            output = pipeline.read_output()?;
            let is_done = |key| output.get(key).is_some_and(|it| it.contains(&pipeline.last_value));
            Ok(KEYS.into_iter().all(is_done))
        });
        let checked = caught_up.and_then(|()| {
            compare(&output, 1..=self.last_value, guarantee).with_context(|| self.logs())
        });
        checked.with_context(|| format!("expected 1 to {}, found {output:?}", self.last_value))
    }

    /// Checks the output so far, and again after more input, which shows that the application has recovered.
    pub(super) fn check_recovery(&mut self, guarantee: Guarantee) -> Result<()> {
        self.check_output(guarantee)?;
        self.write_input()?;
        self.check_output(guarantee)
    }

    /// Waits for a condition. Fails at once if the condition fails or the application exits.
    pub(super) fn wait_until(
        &mut self,
        what: &str,
        mut condition: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let mut poll = || {
            if let Some(status) = self.application()?.exit_status() {
                bail!("the application exited with {status}");
            }
            Ok(condition(self)?.then_some(()))
        };
        wait_for(what, TIMEOUT, || poll().transpose()).flatten().with_context(|| self.logs())
    }

    fn write_input(&mut self) -> Result<()> {
        let values = self.last_value + 1..=self.last_value + ROUND;
        let lines: String =
            values.flat_map(|value| KEYS.map(|key| format!("{key},{value}\n"))).collect();
        self.last_value += ROUND;
        match &self.input {
            Input::Topic => self.run_ottla(&["produce", "input", "-K", ","], &lines).map(drop),
            Input::Table(database) => database.execute("COPY input FROM STDIN CSV", &lines),
        }
    }

    /// Reads the committed output. This waits for the end of any transaction that is open now.
    fn read_output(&self) -> Result<Output> {
        let consume = ["consume", "output", "--from-beginning", "--exit-at-end"];
        let options = ["--read-committed", "--format", "%k,%v\\n"];
        let mut output = Output::new();
        for line in self.run_ottla(&[&consume[..], &options].concat(), "")?.lines() {
            let record = line.split_once(',').and_then(|(k, v)| Some((k, v.parse().ok()?)));
            let (key, value) = record.with_context(|| format!("unexpected record {line}"))?;
            output.entry(key.to_owned()).or_default().push(value);
        }
        Ok(output)
    }

    fn run_ottla(&self, arguments: &[&str], stdin: &str) -> Result<String> {
        let mut command = Command::new(ottla_binary()?);
        run(command.args(["--brokers", self.bootstrap()]).args(arguments), stdin)
    }

    fn logs(&self) -> String {
        let application = self.application.as_ref().map(Process::output_tail);
        format!("{}\n{}", application.unwrap_or_default(), self.node.output_tail())
    }
}

fn compare(output: &Output, values: RangeInclusive<u32>, guarantee: Guarantee) -> Result<()> {
    ensure!(output.keys().eq(KEYS), "the output has the wrong keys");
    for (key, found) in output {
        let is_correct = match guarantee {
            Guarantee::ExactlyOnce => found.iter().copied().eq(values.clone()),
            Guarantee::AtLeastOnce => {
                BTreeSet::from_iter(found).into_iter().copied().eq(values.clone())
            }
        };
        ensure!(is_correct, "key {key} has the wrong values");
    }
    Ok(())
}

#[test]
fn wrong_output_is_detected() {
    for (values, exactly_once, at_least_once) in [
        (vec![1, 2, 3], true, true),
        (vec![1, 2, 2, 3], false, true),
        (vec![2, 1, 3], false, true),
        (vec![1, 3], false, false),
        (vec![1, 2, 3, 9], false, false),
    ] {
        let mut output = Output::from(KEYS.map(|key| (key.to_owned(), vec![1, 2, 3])));
        output.insert("c".to_owned(), values);
        let passes = |guarantee| compare(&output, 1..=3, guarantee).is_ok();
        let found = (passes(Guarantee::ExactlyOnce), passes(Guarantee::AtLeastOnce));
        assert_eq!(found, (exactly_once, at_least_once), "{output:?}");
    }
    assert!(compare(&Output::new(), 1..=3, Guarantee::AtLeastOnce).is_err());
}
