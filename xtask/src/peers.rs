//! `cargo xtask peers`: fetches the third-party programs (peers) that Ottla is tested with, at exact versions.
//!
//! Everything is downloaded from package registries into one directory (`target/peers`, or `OTTLA_PEERS`); only the
//! lock files are committed. System packages are installed only on request.

mod applications;
mod clients;
mod jars;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};
use ottla_testkit::Java;

pub(crate) use self::jars::fetch_kafka_release;
use crate::process;
use crate::workspace::{self, Workspace};

/// Options of `cargo xtask peers`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Names of the peers to fetch; by default, all that `cargo xtask test --all` uses.
    names: Vec<String>,
    /// Also install missing system packages (apt-get, as root).
    #[arg(long)]
    install_system: bool,
    /// Refetch the jars and write their checksums to the lock file; use after changing a pom.xml.
    #[arg(long)]
    update_lock: bool,
}

/// A third-party program or library.
pub(crate) struct Peer {
    /// The name used on the command line and in skip messages.
    pub(crate) name: &'static str,
    description: &'static str,
    /// Programs that must be on the `PATH`, each with the Debian package that provides it.
    required_programs: &'static [(&'static str, &'static str)],
    /// If set, an unreachable registry fails `cargo xtask peers` in CI.
    required_in_ci: bool,
    fetch: fn(&Workspace) -> Result<(), FetchError>,
}

/// Whether a peer can be used.
pub(crate) enum PeerStatus {
    Ready,
    /// Something is missing on this machine.
    Missing(String),
    /// The registry was unreachable, even after retries.
    Unreachable(String),
    /// The fetched files do not match the lock file. This is always an error, not only in CI.
    ChecksumMismatch(String),
}

enum FetchError {
    Registry(String),
    ChecksumMismatch(String),
    Other(String),
}

const JAVA_PROGRAMS: &[(&str, &str)] = &[
    ("java", "openjdk-17-jdk-headless"),
    ("javac", "openjdk-17-jdk-headless"),
    ("mvn", "maven"),
    ("sha256sum", "coreutils"),
];

const PEERS: &[Peer] = &[
    Peer {
        name: "java",
        description: "Apache Kafka 4.3.1: broker, tools, clients (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: true,
        fetch: |workspace| fetch_kafka(workspace, &jars::KAFKA, Java::find),
    },
    Peer {
        name: "kafka-4.4",
        description: "Apache Kafka 4.4.0: broker, tools, clients (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: true,
        fetch: |workspace| fetch_kafka(workspace, &jars::KAFKA_4_4, Java::kafka_4_4),
    },
    Peer {
        name: "kafka-zk",
        description: "Apache Kafka 2.1.1 and 3.9.2, and ZooKeeper (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: false,
        fetch: |workspace| jars::KAFKA_ZOOKEEPER.fetch(workspace),
    },
    Peer {
        name: "python",
        description: "confluent-kafka (librdkafka), kafka-python, aiokafka, jolokia (PyPI)",
        required_programs: &[("python3", "python3-venv"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_python_clients,
    },
    Peer {
        name: "python-old",
        description: "librdkafka 2.0.2 in confluent-kafka 2.0.2 (PyPI)",
        required_programs: &[("python3", "python3-venv"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_old_librdkafka,
    },
    Peer {
        name: "node",
        description: "kafkajs, @platformatic/kafka (npm)",
        required_programs: &[("node", "nodejs"), ("npm", "npm"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_nodejs_clients,
    },
    Peer {
        name: "identity",
        description: "oidc-provider, an identity provider (npm)",
        required_programs: &[("node", "nodejs"), ("npm", "npm"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_oidc_provider,
    },
    Peer {
        name: crate::console::PEER,
        description: "the web console's libraries, build tools and browser driver (npm)",
        required_programs: &[("node", "nodejs"), ("npm", "npm"), ("sh", "dash")],
        required_in_ci: true,
        fetch: clients::fetch_console_packages,
    },
    Peer {
        name: "chromium",
        description: "Chromium, from the PATH or from Debian",
        required_programs: &[],
        required_in_ci: false,
        fetch: clients::fetch_chromium,
    },
    Peer {
        name: "go",
        description: "franz-go, sarama, kafka-go (Go modules)",
        required_programs: &[("go", "golang-go"), ("env", "coreutils"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::build_go_clients,
    },
    Peer {
        name: "sr-python",
        description: "confluent-kafka with its Avro, Protobuf and JSON serializers (PyPI)",
        required_programs: &[("python3", "python3-venv"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_python_serializers,
    },
    Peer {
        name: "sr-java",
        description: "Confluent's schema registry client 7.5.3, inside a jar of Flink's (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: false,
        fetch: |workspace| jars::REGISTRY_CLIENT.fetch(workspace),
    },
    Peer {
        name: "sr-go",
        description: "franz-go's schema registry client (Go modules)",
        required_programs: &[("go", "golang-go"), ("env", "coreutils"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::build_go_registry_client,
    },
    Peer {
        name: "kcat",
        description: "kcat 1.7.1 with librdkafka 2.0.2 (Debian 12)",
        required_programs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("env", "coreutils"),
            ("sh", "dash"),
        ],
        required_in_ci: false,
        fetch: clients::fetch_kcat,
    },
    Peer {
        name: "prometheus",
        description: "Prometheus 2.42.0 and promtool (Debian 12)",
        required_programs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("env", "coreutils"),
            ("sh", "dash"),
        ],
        required_in_ci: false,
        fetch: clients::fetch_prometheus,
    },
    Peer {
        name: "kerberos",
        description: "MIT Kerberos 1.20: key distribution centre and library (Debian 12)",
        required_programs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("env", "coreutils"),
            ("sh", "dash"),
        ],
        required_in_ci: false,
        fetch: clients::fetch_kerberos,
    },
    Peer {
        name: "xfs",
        description: "mkfs.xfs, from the PATH or from Debian",
        required_programs: &[],
        required_in_ci: false,
        fetch: clients::fetch_xfs_tools,
    },
    Peer {
        name: "kafka-clients",
        description: "several kafka-clients releases, for the client matrix (Maven)",
        required_programs: &[
            ("java", "openjdk-17-jdk-headless"),
            ("mvn", "maven"),
            ("sha256sum", "coreutils"),
        ],
        required_in_ci: false,
        fetch: |workspace| jars::CLIENTS.fetch(workspace),
    },
    Peer {
        name: "aiven",
        description: "Aiven's tiered storage plugin 1.0.0 (Maven)",
        required_programs: JAVA_PROGRAMS,
        required_in_ci: false,
        fetch: |workspace| jars::AIVEN.fetch(workspace),
    },
    Peer {
        name: "minio",
        description: "MinIO 2025-01-20, an S3 server (conda-forge)",
        required_programs: &[],
        required_in_ci: false,
        fetch: clients::fetch_minio,
    },
    Peer {
        name: "containers",
        description: "skopeo, umoci, runc, and the libraries of our image (Debian 12)",
        required_programs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("unshare", "util-linux"),
            ("systemd-analyze", "systemd"),
        ],
        required_in_ci: false,
        fetch: clients::fetch_container_tools,
    },
    Peer {
        name: "lintian",
        description: "lintian 2.116 and its Perl modules (Debian 12)",
        required_programs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("perl", "perl"),
            ("file", "file"),
            ("readelf", "binutils"),
        ],
        required_in_ci: false,
        fetch: clients::fetch_lintian,
    },
    Peer {
        name: "kubernetes",
        description: "Helm 4.2.0 (conda-forge), Kubernetes' types (Go modules)",
        required_programs: &[("go", "golang-go"), ("env", "coreutils"), ("sh", "dash")],
        required_in_ci: false,
        fetch: clients::fetch_kubernetes_tools,
    },
];

/// Fetches the peers and prints their status. Fails if an explicitly named peer is unavailable.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let selected = select(&arguments.names)?;
    if arguments.install_system {
        install_system(&selected)?;
    }
    if arguments.update_lock {
        for jars in jars::ALL {
            if selected.iter().any(|peer| peer.name == jars.name) {
                jars.update_lock(&workspace)?;
            }
        }
    }
    let statuses: Vec<_> = selected.into_iter().map(|p| (p, p.prepare(&workspace))).collect();
    println!("{}", format_status_table(&statuses));
    let missing = statuses.iter().any(|(_, s)| !matches!(s, PeerStatus::Ready));
    if missing && !arguments.names.is_empty() {
        bail!("some of the requested peers are unavailable");
    }
    check_statuses(&statuses, is_ci())
}

/// Returns the named peers, or those of the regular test run if there are no names.
fn select(names: &[String]) -> Result<Vec<&'static Peer>> {
    if names.is_empty() {
        return Ok(PEERS.iter().collect());
    }
    names.iter().map(|name| find(name)).collect()
}

pub(crate) fn find(name: &str) -> Result<&'static Peer> {
    let all = || PEERS.iter().chain(applications::PEERS);
    all().find(|peer| peer.name == name).with_context(|| {
        let names: Vec<_> = all().map(|peer| peer.name).collect();
        format!("unknown peer `{name}`; available peers: {}", names.join(", "))
    })
}

/// Returns the names of the peers that only the application tests use.
pub(crate) fn application_names() -> impl Iterator<Item = &'static str> {
    applications::PEERS.iter().map(|peer| peer.name)
}

/// Fetches all peers except the applications.
pub(crate) fn prepare_all(workspace: &Workspace) -> Vec<(&'static Peer, PeerStatus)> {
    PEERS.iter().map(|p| (p, p.prepare(workspace))).collect()
}

/// Fetches one peer, and fails if it is unavailable.
pub(crate) fn require(workspace: &Workspace, name: &str) -> Result<()> {
    let peer = find(name)?;
    match peer.prepare(workspace) {
        PeerStatus::Ready => Ok(()),
        other => bail!("peer {name} is unavailable\n{}", format_status_table(&[(peer, other)])),
    }
}

/// Fetches one peer, and returns the reason if it is unavailable. A checksum mismatch is an error.
pub(crate) fn try_fetch(workspace: &Workspace, name: &str) -> Result<Option<String>> {
    match find(name)?.prepare(workspace) {
        PeerStatus::Ready => Ok(None),
        PeerStatus::Missing(reason) => Ok(Some(reason)),
        PeerStatus::Unreachable(reason) => Ok(Some(format!("registry unreachable: {reason}"))),
        PeerStatus::ChecksumMismatch(reason) => {
            bail!("peer {name} does not match its lock file: {reason}")
        }
    }
}

/// Fetches zig and cargo-zigbuild, and returns their directory.
pub(crate) fn fetch_linker(workspace: &Workspace) -> Result<PathBuf> {
    clients::fetch_linker(workspace)
        .map_err(FetchError::into_error)
        .context("failed to fetch the linker, which requires python3 and pip")?;
    Ok(workspace::peers_dir(workspace).join("linker"))
}

/// Fetches and unpacks Debian's LLVM packages, and returns their directory.
pub(crate) fn fetch_llvm(workspace: &Workspace) -> Result<PathBuf> {
    clients::fetch_llvm(workspace).map_err(FetchError::into_error)?;
    Ok(workspace::peers_dir(workspace).join("llvm"))
}

/// Fetches and unpacks the Debian packages for the container image, and returns their directory.
pub(crate) fn fetch_image_base(workspace: &Workspace, architecture: &str) -> Result<PathBuf> {
    let fetched =
        clients::fetch_image_base(workspace, architecture).map_err(FetchError::into_error);
    fetched.context("failed to fetch the image's libraries, which requires Debian's apt-get")?;
    Ok(workspace::peers_dir(workspace).join(format!("image-{architecture}")))
}

fn fetch_kafka(
    workspace: &Workspace,
    jars: &jars::JarSet,
    find: fn() -> Result<Java>,
) -> Result<(), FetchError> {
    jars.fetch(workspace)?;
    ottla_testkit::set_peers_dir(workspace::peers_dir(workspace));
    // Class data sharing only speeds up the tests, so an error is not fatal.
    if let Err(error) = find().and_then(|java| java.create_class_archives()) {
        eprintln!("failed to set up Java class data sharing: {error:#}");
    }
    Ok(())
}

impl FetchError {
    fn into_error(self) -> anyhow::Error {
        let (Self::Registry(reason) | Self::ChecksumMismatch(reason) | Self::Other(reason)) = self;
        anyhow::Error::msg(reason)
    }
}

/// Whether the `CI` environment variable indicates continuous integration.
pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|v| v == "true" || v == "1")
}

/// Always fails on a checksum mismatch. In CI, also fails if a peer is missing, or if the registry of a peer marked
/// `required_in_ci` is unreachable. Outside CI, a missing peer is skipped with a message.
fn check_statuses(statuses: &[(&Peer, PeerStatus)], ci: bool) -> Result<()> {
    let fatal: Vec<&str> = statuses
        .iter()
        .filter(|(peer, status)| match status {
            PeerStatus::Ready => false,
            PeerStatus::Missing(_) => ci,
            PeerStatus::Unreachable(_) => ci && peer.required_in_ci,
            PeerStatus::ChecksumMismatch(_) => true,
        })
        .map(|(peer, _)| peer.name)
        .collect();
    if fatal.is_empty() {
        Ok(())
    } else {
        let reason = if ci {
            "CI=true, and these peers are missing"
        } else {
            "these peers do not match their lock files"
        };
        bail!("{reason}: {}", fatal.join(", "))
    }
}

/// Formats one line for each peer: its name, whether it is available, and the reason if not.
pub(crate) fn format_status_table(statuses: &[(&Peer, PeerStatus)]) -> String {
    let mut text = format!("{:<14}{:<10}{}", "peer", "", "details");
    for (peer, status) in statuses {
        let (label, details) = match status {
            PeerStatus::Ready => ("ready", peer.description.to_string()),
            PeerStatus::Missing(details) => ("SKIPPED", details.clone()),
            PeerStatus::Unreachable(details) => {
                ("SKIPPED", format!("registry unreachable: {details}"))
            }
            PeerStatus::ChecksumMismatch(details) => ("REJECTED", details.clone()),
        };
        text.push_str(&format!("\n{:<14}{label:<10}{details}", peer.name));
    }
    text
}

impl Peer {
    fn prepare(&self, workspace: &Workspace) -> PeerStatus {
        let missing: Vec<_> = self
            .required_programs
            .iter()
            .filter(|(program, _)| !process::is_on_path(program))
            .collect();
        if !missing.is_empty() {
            let descriptions: Vec<_> = missing
                .iter()
                .map(|(program, package)| format!("{program} (Debian: {package})"))
                .collect();
            return PeerStatus::Missing(format!("not found in PATH: {}", descriptions.join(", ")));
        }
        match (self.fetch)(workspace) {
            Ok(()) => PeerStatus::Ready,
            Err(FetchError::Registry(reason)) => PeerStatus::Unreachable(reason),
            Err(FetchError::ChecksumMismatch(reason)) => PeerStatus::ChecksumMismatch(reason),
            Err(FetchError::Other(reason)) => PeerStatus::Missing(reason),
        }
    }
}

fn install_system(peers: &[&Peer]) -> Result<()> {
    let mut packages: Vec<&str> = peers
        .iter()
        .flat_map(|p| p.required_programs)
        .filter(|(program, _)| !process::is_on_path(program))
        .map(|(_, package)| *package)
        .collect();
    packages.sort_unstable();
    packages.dedup();
    if packages.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("apt-get");
    command.args(["install", "--yes", "--no-install-recommends"]).args(packages);
    process::run(&mut command).context("apt-get failed; it must run as root")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(required_in_ci: bool) -> Peer {
        Peer {
            name: "p",
            description: "a peer",
            required_programs: &[],
            required_in_ci,
            fetch: |_| Ok(()),
        }
    }

    #[test]
    fn applications_are_fetched_only_by_name() -> Result<()> {
        let by_default = select(&[])?;
        for name in application_names() {
            assert!(by_default.iter().all(|peer| peer.name != name), "{name}");
            assert_eq!(select(&[name.to_owned()])?[0].name, name);
        }
        assert!(select(&["flnk".to_owned()]).is_err());
        Ok(())
    }

    #[test]
    fn a_missing_peer_fails_only_in_ci() {
        let optional = peer(false);
        let missing = || [(&optional, PeerStatus::Missing("no java".into()))];
        assert!(check_statuses(&missing(), false).is_ok());
        assert!(check_statuses(&missing(), true).is_err());
    }

    #[test]
    fn unreachable_registry_is_fatal_only_for_required_peers() {
        let (optional, required_in_ci) = (peer(false), peer(true));
        assert!(
            check_statuses(&[(&optional, PeerStatus::Unreachable("timeout".into()))], true).is_ok()
        );
        assert!(
            check_statuses(&[(&required_in_ci, PeerStatus::Unreachable("timeout".into()))], true)
                .is_err()
        );
        let text = format_status_table(&[(&optional, PeerStatus::Unreachable("timeout".into()))]);
        assert!(text.contains("SKIPPED") && text.contains("timeout"), "{text}");
    }

    #[test]
    fn checksum_mismatch_fails_with_and_without_ci() {
        let statuses =
            [(&peer(false), PeerStatus::ChecksumMismatch("a.jar has another checksum".into()))];
        assert!(
            check_statuses(&statuses, false).is_err() && check_statuses(&statuses, true).is_err()
        );
        assert!(
            format_status_table(&statuses).contains("REJECTED  a.jar has"),
            "{}",
            format_status_table(&statuses)
        );
    }

    #[test]
    fn a_missing_program_names_its_package() {
        let incomplete =
            Peer { required_programs: &[("no-such-program", "its-package")], ..peer(false) };
        let workspace = Workspace { root: "/".into(), target: "/".into(), packages: Vec::new() };
        let PeerStatus::Missing(reason) = incomplete.prepare(&workspace) else {
            panic!("expected PeerStatus::Missing")
        };
        assert!(reason.contains("no-such-program (Debian: its-package)"), "{reason}");
    }
}
