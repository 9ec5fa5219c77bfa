//! Fetches jars from Maven at exact versions, and accepts them only if their checksums match `jars.lock`.
//!
//! The lock file is in sha256sum format, so `sha256sum -c` can verify it. Mismatching jars are moved off the classpath
//! and kept for inspection.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::FetchError;
use crate::process;
use crate::workspace::{self, Workspace};

/// Apache Kafka itself: broker, tools, clients, Connect.
pub(super) const KAFKA: JarSet = JarSet {
    name: "java",
    pom: "crates/conformance/java/peers/pom.xml",
    lock: "crates/conformance/java/peers/jars.lock",
    versions: &[],
};

/// Apache Kafka 4.4, without Connect.
pub(super) const KAFKA_4_4: JarSet = JarSet {
    name: "kafka-4.4",
    pom: "crates/conformance/java/kafka-4.4/pom.xml",
    lock: "crates/conformance/java/kafka-4.4/jars.lock",
    versions: &[],
};

/// Brokers that run with ZooKeeper: the oldest source of a mirror, and the last such release.
pub(super) const KAFKA_ZOOKEEPER: JarSet = JarSet {
    name: "kafka-zk",
    pom: "crates/conformance/java/kafka-zk/pom.xml",
    lock: "crates/conformance/java/kafka-zk/jars.lock",
    versions: &["2.1.1", "3.9.2"],
};

/// Only the client library, in the versions of the client matrix.
pub(super) const CLIENTS: JarSet = JarSet {
    name: "kafka-clients",
    pom: "crates/conformance/clients/java/pom.xml",
    lock: "crates/conformance/clients/java/jars.lock",
    versions: &["2.1.1", "3.9.2", "4.3.1"],
};

/// Debezium's PostgreSQL connector, which runs in the Connect of [`KAFKA`].
pub(super) const DEBEZIUM: JarSet = JarSet {
    name: "debezium",
    pom: "crates/conformance/clients/debezium/pom.xml",
    lock: "crates/conformance/clients/debezium/jars.lock",
    versions: &[],
};

/// Apache Flink and its Kafka connector.
pub(super) const FLINK: JarSet = JarSet {
    name: "flink",
    pom: "crates/conformance/clients/flink/pom.xml",
    lock: "crates/conformance/clients/flink/jars.lock",
    versions: &[],
};

/// Apache Spark SQL and its Kafka connector.
pub(super) const SPARK: JarSet = JarSet {
    name: "spark",
    pom: "crates/conformance/clients/spark/pom.xml",
    lock: "crates/conformance/clients/spark/jars.lock",
    versions: &[],
};

/// Spring for Apache Kafka.
pub(super) const SPRING: JarSet = JarSet {
    name: "spring",
    pom: "crates/conformance/clients/spring/pom.xml",
    lock: "crates/conformance/clients/spring/jars.lock",
    versions: &[],
};

/// Aiven's tiered storage plugin, which runs in the broker of [`KAFKA`].
pub(super) const AIVEN: JarSet = JarSet {
    name: "aiven",
    pom: "crates/conformance/clients/aiven/pom.xml",
    lock: "crates/conformance/clients/aiven/jars.lock",
    versions: &[],
};

/// Confluent's schema registry client.
pub(super) const REGISTRY_CLIENT: JarSet = JarSet {
    name: "sr-java",
    pom: "crates/conformance/clients/sr-java/pom.xml",
    lock: "crates/conformance/clients/sr-java/jars.lock",
    versions: &[],
};

/// Every jar set that has a lock file.
pub(super) const ALL: [JarSet; 10] = [
    KAFKA,
    KAFKA_4_4,
    KAFKA_ZOOKEEPER,
    CLIENTS,
    AIVEN,
    REGISTRY_CLIENT,
    DEBEZIUM,
    FLINK,
    SPARK,
    SPRING,
];

const ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);

/// A set of jars that is fetched together.
pub(super) struct JarSet {
    /// The subdirectory of the peers directory.
    pub(super) name: &'static str,
    pom: &'static str,
    lock: &'static str,
    /// Values for the pom's `kafka.version`, each fetched into its own directory; empty if the pom has a fixed version.
    versions: &'static [&'static str],
}

/// The paths of a jar set's directories and marker files.
struct JarPaths {
    libs: PathBuf,
    rejected: PathBuf,
    /// A copy of the pom that the jars were fetched with.
    fetched_pom: PathBuf,
    /// A copy of the lock file that the jars were verified against.
    checked_lock: PathBuf,
}

impl JarSet {
    fn paths(&self, workspace: &Workspace) -> JarPaths {
        let dir = workspace::peers_dir(workspace).join(self.name);
        JarPaths {
            libs: dir.join("libs"),
            rejected: dir.join("libs-rejected"),
            fetched_pom: dir.join("fetched-pom.xml"),
            checked_lock: dir.join("checked-jars.lock"),
        }
    }

    /// Downloads the jars if the pom has changed, and verifies them against the lock file.
    pub(super) fn fetch(&self, workspace: &Workspace) -> Result<(), FetchError> {
        self.fetch_unchecked(workspace)?;
        self.check_fetched(workspace)
    }

    /// Fetches the jars and writes their checksums to the lock file. Used after the pom has changed.
    pub(super) fn update_lock(&self, workspace: &Workspace) -> Result<()> {
        let paths = self.paths(workspace);
        // Force a new download, so that the lock file is not written from stale or tampered jars.
        std::fs::remove_file(&paths.fetched_pom).ok();
        self.fetch_unchecked(workspace)
            .map_err(FetchError::into_error)
            .context("failed to fetch the jars")?;
        let (checksums, lock) = (self.checksums(&paths.libs)?, self.lock);
        std::fs::write(workspace.root.join(lock), &checksums)?;
        std::fs::write(&paths.checked_lock, &checksums)?;
        let count = checksums.lines().count();
        println!(
            "wrote the checksums of {count} jars to {lock}; review the diff before committing it"
        );
        Ok(())
    }

    fn fetch_unchecked(&self, workspace: &Workspace) -> Result<(), FetchError> {
        let other = |e: std::io::Error| FetchError::Other(e.to_string());
        let (paths, pom) = (self.paths(workspace), workspace.root.join(self.pom));
        let current_pom = std::fs::read_to_string(&pom).map_err(other)? + &self.versions.join(" ");
        if std::fs::read_to_string(&paths.fetched_pom).is_ok_and(|old| old == current_pom) {
            return Ok(());
        }
        // Old versions must not stay on the classpath.
        if paths.libs.is_dir() {
            std::fs::remove_dir_all(&paths.libs).map_err(other)?;
        }
        std::fs::remove_file(&paths.checked_lock).ok();
        std::fs::create_dir_all(&paths.libs).map_err(other)?;
        let mut last_error = String::new();
        for attempt in 1..=ATTEMPTS {
            eprintln!("fetching {} from Maven, attempt {attempt} of {ATTEMPTS}", self.name);
            match self.fetch_versions(&pom, &paths.libs) {
                Ok(()) => return std::fs::write(&paths.fetched_pom, &current_pom).map_err(other),
                Err(error) => last_error = format!("{error:#}"),
            }
        }
        Err(FetchError::Registry(last_error))
    }

    fn fetch_versions(&self, pom: &Path, libs: &Path) -> Result<()> {
        if self.versions.is_empty() {
            return run_maven(pom, libs, None);
        }
        let mut versions = self.versions.iter();
        versions.try_for_each(|version| run_maven(pom, &libs.join(version), Some(version)))
    }

    fn check_fetched(&self, workspace: &Workspace) -> Result<(), FetchError> {
        let (paths, lock_path) = (self.paths(workspace), self.lock);
        let other = |error: anyhow::Error| FetchError::Other(format!("{error:#}"));
        let lock = std::fs::read_to_string(workspace.root.join(lock_path));
        let lock = lock.context(lock_path).map_err(other)?;
        if std::fs::read_to_string(&paths.checked_lock).is_ok_and(|old| old == lock) {
            return Ok(());
        }
        let differences = differences(&lock, &self.checksums(&paths.libs).map_err(other)?);
        if differences.is_empty() {
            return std::fs::write(&paths.checked_lock, &lock).map_err(|e| other(e.into()));
        }
        std::fs::remove_file(&paths.fetched_pom).ok();
        std::fs::remove_dir_all(&paths.rejected).ok();
        std::fs::rename(&paths.libs, &paths.rejected).map_err(|e| other(e.into()))?;
        Err(FetchError::ChecksumMismatch(format!(
            "the jars from Maven do not match {lock_path} ({}) and were moved to {}. If pom.xml was changed on \
             purpose, regenerate the lock file with `cargo xtask peers {} --update-lock` and review the diff. \
             Otherwise do not use the jars: empty ~/.m2/repository and fetch again, from another network if the \
             mismatch persists",
            differences.join("; "),
            paths.rejected.display(),
            self.name
        )))
    }

    /// Returns one line per jar, with its SHA-256 and its versioned file name.
    fn checksums(&self, libs: &Path) -> Result<String> {
        let dirs = if self.versions.is_empty() { &[""] } else { self.versions };
        let mut names: Vec<PathBuf> = Vec::new();
        for dir in dirs {
            for entry in std::fs::read_dir(libs.join(dir))? {
                names.push(Path::new(dir).join(entry?.file_name()));
            }
        }
        names.sort();
        ensure!(!names.is_empty(), "no jars in {}", libs.display());
        let output = Command::new("sha256sum").args(names).current_dir(libs).output();
        let output = output.context("failed to start sha256sum (Debian: coreutils)")?;
        ensure!(output.status.success(), "sha256sum: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// Fetches the broker of an arbitrary Apache Kafka release, without a lock file, and returns its jar directory.
pub(crate) fn fetch_kafka_release(workspace: &Workspace, version: &str) -> Result<PathBuf> {
    let libs = workspace::peers_dir(workspace).join(format!("kafka-{version}/libs"));
    let (full_pom, pom) =
        (std::fs::read_to_string(workspace.root.join(KAFKA.pom))?, libs.with_file_name("pom.xml"));
    let is_needed = |line: &&str| !line.contains(">org.apache.kafka<") || line.contains(">kafka_");
    std::fs::create_dir_all(&libs)?;
    std::fs::write(&pom, full_pom.split_inclusive('\n').filter(is_needed).collect::<String>())?;
    run_maven(&pom, &libs, Some(version))?;
    Ok(libs)
}

/// Describes the differences between two lists of checksums.
fn differences(lock: &str, found: &str) -> Vec<String> {
    let (lock, found) = (checksums_by_name(lock), checksums_by_name(found));
    let names: BTreeSet<&str> = lock.keys().chain(found.keys()).copied().collect();
    let describe = |name: &str| match (lock.get(name), found.get(name)) {
        (Some(expected), Some(sum)) if expected == sum => None,
        (Some(expected), Some(sum)) => Some(format!("{name} has SHA-256 {sum}, not {expected}")),
        (Some(_), None) => Some(format!("{name} was not downloaded")),
        (None, _) => Some(format!("{name} is not in the lock file")),
    };
    names.into_iter().filter_map(describe).collect()
}

fn checksums_by_name(list: &str) -> BTreeMap<&str, &str> {
    let pairs = list.lines().filter_map(|line| line.split_once("  "));
    pairs.map(|(sum, name)| (name, sum)).collect()
}

fn run_maven(pom: &Path, libs: &Path, version: Option<&str>) -> Result<()> {
    let mut command = Command::new("mvn");
    command.args(["-B", "-ntp", "-f"]).arg(pom);
    command.arg("org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies");
    command.arg(format!("-DoutputDirectory={}", libs.display())).arg("-DincludeScope=runtime");
    command.args(version.map(|version| format!("-Dkafka.version={version}")));
    let mut last_error = String::new();
    let succeeded = process::run_with_time_limit(&mut command, ATTEMPT_TIMEOUT, |line| {
        if line.contains("Copying ") || line.contains("Downloading") {
            eprintln!("{line}");
        }
        if line.starts_with("[ERROR]") && last_error.is_empty() {
            last_error = line.to_string();
        }
    })?;
    if succeeded { Ok(()) } else { bail!("mvn failed: {last_error}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_differences_from_the_lock_file() {
        let lock = "aa  one-1.jar\nbb  two-2.jar\n";
        for (found, expected) in [
            (lock, vec![]),
            ("bb  two-2.jar\naa  one-1.jar\n", vec![]),
            ("aa  one-1.jar\nbc  two-2.jar\n", vec!["two-2.jar has SHA-256 bc, not bb"]),
            ("aa  one-1.jar\n", vec!["two-2.jar was not downloaded"]),
            (
                "aa  one-1.jar\nbb  two-3.jar\n",
                vec!["two-2.jar was not downloaded", "two-3.jar is not in the lock file"],
            ),
        ] {
            assert_eq!(differences(lock, found), expected, "{found}");
        }
    }

    #[test]
    fn mismatching_jars_are_moved_off_the_classpath() {
        let root = std::env::temp_dir().join(format!("ottla-jars-{}", std::process::id()));
        let workspace =
            Workspace { root: root.clone(), target: root.join("target"), packages: Vec::new() };
        let paths = KAFKA.paths(&workspace);
        // If `OTTLA_PEERS` is set, the test must not modify that directory.
        if paths.libs.starts_with(&root) {
            for dir in [&paths.libs, &root.join(KAFKA.lock).parent().unwrap().to_path_buf()] {
                std::fs::create_dir_all(dir).unwrap();
            }
            std::fs::write(paths.libs.join("one-1.jar"), "one").unwrap();
            std::fs::write(root.join(KAFKA.lock), KAFKA.checksums(&paths.libs).unwrap()).unwrap();
            assert!(KAFKA.check_fetched(&workspace).is_ok());
            std::fs::remove_file(&paths.checked_lock).unwrap();
            std::fs::write(paths.libs.join("one-1.jar"), "other").unwrap();
            let Err(FetchError::ChecksumMismatch(reason)) = KAFKA.check_fetched(&workspace) else {
                panic!("expected a checksum mismatch")
            };
            assert!(
                reason.contains("one-1.jar has") && reason.contains("peers java --update-lock"),
                "{reason}"
            );
            assert!(!paths.libs.exists() && paths.rejected.join("one-1.jar").is_file());
        }
        std::fs::remove_dir_all(&root).ok();
    }
}
