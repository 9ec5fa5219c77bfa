//! The options of `cargo xtask faults`, passed as environment variables.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::feature::{self, Feature, Features};
use crate::random::env_number;

/// Constraints on the random plans, and how many seeds to run.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    pub(super) first_seed: u64,
    /// Fixed numbers of brokers and dedicated controllers, instead of random numbers.
    pub(super) shape: Option<(u32, u32)>,
    /// Exactly these operations and faults, instead of a random subset.
    pub(super) only: Option<Features>,
    pub(super) without: Features,
    pub(super) phases: Option<u64>,
    /// The number of steps drawn per phase, not counting those that heal the remaining faults.
    pub(super) steps: Option<u64>,
    /// Whether the cluster starts with half of its brokers, and the phases grow and shrink it in turn.
    pub(super) scales: bool,
    /// Whether the faults wait until a log directory has a journal, which a light load never creates.
    pub(super) awaits_journal: bool,
    /// How long the campaign keeps starting new seeds; zero runs one seed.
    pub(super) duration: Duration,
    /// The campaign runs at least this many seeds.
    pub(super) seeds: u64,
    /// The campaign stops at the failure after this many.
    pub(super) tolerated_failures: u64,
    /// Whether a run that passes also saves its evidence.
    pub(super) saves: bool,
    pub(super) is_simulated: bool,
    pub(super) binary: Option<PathBuf>,
    pub(super) record: Option<PathBuf>,
}

impl Options {
    /// `None` unless `cargo xtask faults` or `cargo xtask sim` runs this test.
    pub(super) fn from_environment() -> Result<Option<Self>> {
        let Some(minutes) = env_number("OTTLA_MINUTES")? else { return Ok(None) };
        let list = |name| std::env::var(name).ok().map(|text| feature::parse(&text)).transpose();
        let scales = std::env::var_os("OTTLA_SCALE").is_some();
        let shape = match (env_number("OTTLA_BROKERS")?, env_number("OTTLA_CONTROLLERS")?) {
            (None, None) => None,
            (brokers, controllers) if scales => {
                Some((brokers.unwrap_or(6).try_into()?, controllers.unwrap_or(1).try_into()?))
            }
            (brokers, controllers) => {
                Some((brokers.unwrap_or(3).try_into()?, controllers.unwrap_or(0).try_into()?))
            }
        };
        ensure!(
            shape.is_none_or(|(brokers, _)| 0 < brokers),
            "a cluster needs at least one broker"
        );
        Ok(Some(Self {
            first_seed: ottla_testkit::seed(1),
            shape,
            scales,
            awaits_journal: false,
            only: list("OTTLA_ONLY")?,
            without: list("OTTLA_WITHOUT")?.unwrap_or_default(),
            phases: env_number("OTTLA_PHASES")?,
            steps: env_number("OTTLA_STEPS")?,
            duration: Duration::from_secs(60 * minutes),
            seeds: env_number("OTTLA_SEEDS")?.unwrap_or(1),
            is_simulated: false,
            tolerated_failures: env_number("OTTLA_FAILURES")?.unwrap_or(1).saturating_sub(1),
            saves: env_number("OTTLA_SAVE")? == Some(1),
            binary: std::env::var_os(crate::BINARY_VARIABLE).map(PathBuf::from),
            record: std::env::var_os("OTTLA_RECORD").map(PathBuf::from),
        }))
    }

    /// Whether `--without` names the feature, or a store that it needs.
    pub(super) fn excludes(&self, feature: Feature) -> bool {
        self.without.contains(&feature)
            || (feature.needs_store() && self.without.contains(&Feature::TieredStorage))
            || (feature.needs_s3() && self.without.contains(&Feature::S3))
    }

    /// The names and values of the command-line options that affect the plan of a seed.
    fn plan_options(&self) -> Vec<(&'static str, String)> {
        let options = [
            ("brokers", self.shape.map(|(brokers, _)| brokers.to_string())),
            ("controllers", self.shape.map(|(_, controllers)| controllers.to_string())),
            ("only", self.only.as_ref().map(feature::join)),
            ("without", (!self.without.is_empty()).then(|| feature::join(&self.without))),
            ("scale", self.scales.then(String::new)),
            ("phases", self.phases.map(|phases| phases.to_string())),
            ("steps", self.steps.map(|steps| steps.to_string())),
        ];

        options.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// The environment from which a simulation's guest draws the same plan.
    pub(super) fn guest_environment(&self) -> impl Iterator<Item = (String, String)> {
        // Always set, so that the guest has the same memory layout with and without `--save`.
        let fixed = [("minutes", "0".to_owned()), ("save", u8::from(self.saves).to_string())];

        let options = self.plan_options().into_iter().chain(fixed);
        options.map(|(name, value)| (format!("OTTLA_{}", name.to_uppercase()), value))
    }

    /// The command that reruns the plan of one seed.
    pub(super) fn repeat_command(&self, seed: u64) -> String {
        let mut options = self.plan_options();
        options.extend(std::env::var_os("OTTLA_OPTIMIZED").map(|_| ("optimized", String::new())));
        options.extend(self.binary.as_ref().map(|path| ("binary", path.display().to_string())));

        let task = if self.is_simulated { "sim" } else { "faults" };
        let mut command = format!("cargo xtask {task} --seed {seed}");
        for (name, value) in options {
            command += format!(" --{name} {value}").trim_end();
        }
        command
    }
}
