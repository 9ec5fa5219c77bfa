//! The plan of a load test. Files are fully validated here, before anything is sent.

mod backlog;
mod file;
mod nesting;
mod omb;
mod overrides;
mod scenario;
mod tree;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_client::NewTopic;

use crate::aggregate::Stat;
use crate::check::Check;
use crate::error::LoadError;
use crate::faults::Fault;
use crate::measurements::Tags;
use crate::metric::Metric;
use crate::pacer::Executor;
use crate::payload::{KeySpace, ValueSource};
use crate::threshold::Threshold;
use backlog::BacklogCycle;
pub(crate) use backlog::BacklogPhase;
pub use overrides::Overrides;

/// Scenarios with their topics and thresholds. Does not implement `Debug`, because client configs may contain
/// passwords.
pub struct Plan {
    pub(crate) name: String,
    pub(crate) driver: String,
    brokers: Option<String>,
    pub(crate) topics: Vec<NewTopic>,
    pub(crate) deletes_topics: bool,
    pub(crate) setup_timeout: Duration,
    pub(crate) teardown_timeout: Duration,
    /// Measurements from this initial period are excluded from the totals.
    pub(crate) warmup: Duration,
    /// Kafka client configs.
    pub(crate) client: BTreeMap<String, String>,
    pub(crate) scenarios: Vec<Scenario>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) thresholds: Vec<Threshold>,
    pub(crate) trend_stats: Vec<Stat>,
    pub(crate) warnings: Vec<String>,
    /// The files that the plan was read from.
    pub(crate) files: Vec<PathBuf>,
}

#[derive(Clone)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) executor: Executor,
    pub(crate) start: Duration,
    pub(crate) grace: Duration,
    /// Includes the `scenario` tag.
    pub(crate) tags: Tags,
    pub(crate) client: BTreeMap<String, String>,
    pub(crate) topics: Vec<String>,
    pub(crate) group: Option<String>,
    /// Whether another scenario has members in `group`.
    pub(crate) shares_group: bool,
    pub(crate) backlog_cycle: Option<BacklogCycle>,
    /// Records per iteration.
    pub(crate) records: u64,
    pub(crate) values: ValueSource,
    pub(crate) value_file: Option<PathBuf>,
    pub(crate) keys: Option<KeySpace>,
    pub(crate) is_checked: bool,
    pub(crate) action: Action,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// The `produce` action, or `e2e` if it has readers.
    Produce {
        producers: usize,
        readers: Option<ReaderSettings>,
    },
    Consume,
    /// Consumes in a share group, and releases this fraction of the first deliveries.
    Share {
        release_rate: f64,
    },
    /// If `from` is set, copies records from that topic.
    Transaction {
        abort_rate: f64,
        from: Option<String>,
    },
    Admin(AdminCall),
    Churn {
        stay: Duration,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderSettings {
    /// The number of independent sets of consumers, such as consumer groups. Each set reads every record.
    pub(crate) subscriptions: usize,
    /// Consumers per subscription, or per group if each topic has its own.
    pub(crate) consumers: usize,
    pub(crate) has_group_per_topic: bool,
    /// The consumers start once this many bytes have been acknowledged.
    pub(crate) backlog: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminCall {
    Metadata,
    ListOffsets,
    ListGroups,
    CreateAndDelete,
}

impl Plan {
    /// Reads a YAML file, or a TOML file if the name ends in `.toml`. `tags` are added to every sample.
    ///
    /// # Errors
    /// Returns [`LoadError::Invalid`], naming the file and the key, if the file is unreadable or invalid.
    pub fn read(path: &Path, tags: &BTreeMap<String, String>) -> Result<Self, LoadError> {
        Self::read_with_overrides(path, tags, &Overrides::default())
    }

    /// Like [`Self::read`], but `overrides` replace the executor of every scenario.
    ///
    /// # Errors
    /// Same as [`Self::read`].
    pub fn read_with_overrides(
        path: &Path,
        tags: &BTreeMap<String, String>,
        overrides: &Overrides,
    ) -> Result<Self, LoadError> {
        let read = tree::load(path).and_then(|mut tree| {
            let warnings = overrides.apply(&mut tree);
            let mut plan = file::parse_plan(&tree, path, tags)?;
            plan.warnings.extend(warnings);
            plan.files.push(path.to_owned());
            Ok(plan)
        });
        read.map_err(|reason| invalid_file(path, &reason))
    }

    /// Reads an OpenMessaging Benchmark workload file and driver file.
    ///
    /// # Errors
    /// Same as [`Self::read`].
    pub fn read_omb(
        workload: &Path,
        driver: &Path,
        tags: &BTreeMap<String, String>,
    ) -> Result<Self, LoadError> {
        let parsed_driver = tree::load(driver)
            .and_then(|tree| omb::Driver::read(&tree))
            .map_err(|reason| invalid_file(driver, &reason))?;
        let mut plan = tree::load(workload)
            .and_then(|tree| parsed_driver.into_plan(&tree, workload, tags))
            .map_err(|reason| invalid_file(workload, &reason))?;
        plan.files.extend([workload, driver].map(Path::to_owned));
        Ok(plan)
    }

    #[cfg(test)]
    pub(crate) fn from_yaml(text: &str) -> Self {
        let tree = serde_norway::from_str(text).unwrap();
        file::parse_plan(&tree, Path::new(""), &BTreeMap::new()).unwrap()
    }

    /// Warnings about the file. A run also reports them.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The file's `bootstrap.servers`, if set.
    pub fn bootstrap_servers(&self) -> Option<&str> {
        self.brokers.as_deref()
    }

    /// The name and description of each scenario, followed by those of the faults.
    pub fn describe(&self) -> impl Iterator<Item = (&str, String)> {
        let scenarios = self.scenarios.iter().map(|it| (it.name.as_str(), it.description.clone()));
        scenarios.chain(self.faults.iter().map(|it| (it.name.as_str(), it.description())))
    }
}

fn invalid_file(path: &Path, reason: &str) -> LoadError {
    LoadError::Invalid(format!("{}: {reason}", path.display()))
}

impl Scenario {
    pub(crate) fn produces_records(&self) -> bool {
        matches!(self.action, Action::Produce { .. } | Action::Transaction { .. })
    }

    pub(crate) fn readers(&self) -> Option<ReaderSettings> {
        if let Action::Produce { readers, .. } = self.action { readers } else { None }
    }

    /// Whether the run creates a share group for this scenario, so that its VUs must get every record of its topics.
    pub(crate) fn owns_share_group(&self) -> bool {
        matches!(self.action, Action::Share { .. }) && self.group.is_none()
    }

    /// Whether an iteration can take any time on a healthy cluster.
    pub(crate) fn waits_for_records(&self) -> bool {
        matches!(self.action, Action::Consume | Action::Share { .. } | Action::Churn { .. })
            || self.source_topic().is_some()
    }

    pub(crate) fn writes_to(&self, topic: &str) -> bool {
        matches!(self.action, Action::Produce { .. } | Action::Transaction { .. })
            && self.topics.iter().any(|it| it == topic)
    }

    /// The topic that this scenario copies from, if any.
    pub(crate) fn source_topic(&self) -> Option<&String> {
        if let Action::Transaction { from, .. } = &self.action { from.as_ref() } else { None }
    }

    pub(crate) fn checks(&self) -> &'static [Check] {
        use Check::{ExactlyOnce, NoDuplicates, NoLoss, Offsets, Order, Readable, Unchanged};
        match self.action {
            _ if !self.is_checked => &[],
            Action::Produce { .. } => {
                &[Readable, NoLoss, NoDuplicates, Unchanged, Order, Offsets, Check::CommittedOnly]
            }
            Action::Transaction { from: Some(_), .. } => &[Readable, ExactlyOnce],
            Action::Transaction { .. } => &Check::ALL,
            _ => &[],
        }
    }

    pub(crate) fn has_metric(&self, metric: Metric) -> bool {
        let reads = matches!(
            self.action,
            Action::Consume | Action::Churn { .. } | Action::Produce { readers: Some(_), .. }
        );

        match metric {
            Metric::Checks => !self.checks().is_empty(),
            Metric::Produce
            | Metric::Ack
            | Metric::ProduceFailed
            | Metric::Sent
            | Metric::SendDelay
            | Metric::DataSent => self.produces_records(),
            Metric::Lag | Metric::Fetch | Metric::Rebalances | Metric::DataReceived => {
                reads || self.source_topic().is_some()
            }
            Metric::Received => reads || self.waits_for_records(),
            Metric::EndToEnd => reads || matches!(self.action, Action::Share { .. }),
            Metric::Redeliveries => matches!(self.action, Action::Share { .. }),
            Metric::Undelivered => {
                self.readers().is_some() || (self.is_checked && self.owns_share_group())
            }
            Metric::Transaction => matches!(self.action, Action::Transaction { .. }),
            Metric::Admin => matches!(self.action, Action::Admin(_)),
            Metric::Join => matches!(self.action, Action::Churn { .. }),
            _ => true,
        }
    }
}
