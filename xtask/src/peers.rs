//! `cargo xtask peers`: fetches the third-party programs (peers) that Ottla is tested with, at exact versions.
//!
//! Everything is downloaded from package registries into one directory (`target/peers`, or `OTTLA_PEERS`); only the
//! lock files are committed. System packages are installed only on request.

mod clients;
mod jars;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};
use ottla_testkit::Java;

pub(crate) use self::jars::kafka_release;
use crate::process;
use crate::workspace::{self, Workspace};

/// Options of `cargo xtask peers`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Names of the peers to fetch; all by default.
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
    what: &'static str,
    /// Programs that must be on the `PATH`, each with the Debian package that provides it.
    needs: &'static [(&'static str, &'static str)],
    /// Whether CI fails without this peer even if its registry is unreachable.
    always: bool,
    fetch: fn(&Workspace) -> Result<(), Unavailable>,
}

/// Whether a peer can be used.
pub(crate) enum Status {
    Ready,
    /// Something is missing on this machine.
    Missing(String),
    /// The registry was unreachable, even after retries.
    Unreachable(String),
    /// The fetched files do not match the lock file. This is always an error, not only in CI.
    Wrong(String),
}

/// Why a fetch failed.
enum Unavailable {
    Registry(String),
    Wrong(String),
    Other(String),
}

const PEERS: &[Peer] = &[
    Peer {
        name: "java",
        what: "Apache Kafka 4.3.1: broker, tools, clients (Maven)",
        needs: &[
            ("java", "openjdk-17-jdk-headless"),
            ("javac", "openjdk-17-jdk-headless"),
            ("mvn", "maven"),
            ("sha256sum", "coreutils"),
        ],
        always: true,
        fetch: |workspace| {
            jars::KAFKA.fetch(workspace)?;
            ottla_testkit::use_peers(workspace::peers_folder(workspace));
            // Class data sharing only speeds up the tests, so an error is not fatal.
            if let Err(error) = Java::find().and_then(|java| java.share_classes()) {
                eprintln!("failed to set up Java class data sharing: {error:#}");
            }
            Ok(())
        },
    },
    Peer {
        name: "python",
        what: "confluent-kafka (librdkafka), kafka-python, aiokafka, jolokia (PyPI)",
        needs: &[("python3", "python3-venv"), ("sh", "dash")],
        always: false,
        fetch: clients::python,
    },
    Peer {
        name: "python-old",
        what: "librdkafka 2.0.2 in confluent-kafka 2.0.2 (PyPI)",
        needs: &[("python3", "python3-venv"), ("sh", "dash")],
        always: false,
        fetch: clients::python_old,
    },
    Peer {
        name: "node",
        what: "kafkajs, @platformatic/kafka (npm)",
        needs: &[("node", "nodejs"), ("npm", "npm"), ("sh", "dash")],
        always: false,
        fetch: clients::node,
    },
    Peer {
        name: "identity",
        what: "oidc-provider, an identity provider (npm)",
        needs: &[("node", "nodejs"), ("npm", "npm"), ("sh", "dash")],
        always: false,
        fetch: clients::identity,
    },
    Peer {
        name: "go",
        what: "franz-go, sarama, kafka-go (Go modules)",
        needs: &[("go", "golang-go"), ("env", "coreutils"), ("sh", "dash")],
        always: false,
        fetch: clients::go,
    },
    Peer {
        name: "kcat",
        what: "kcat 1.7.1 with librdkafka 2.0.2 (Debian 12)",
        needs: &[("apt-get", "apt"), ("dpkg-deb", "dpkg"), ("env", "coreutils"), ("sh", "dash")],
        always: false,
        fetch: clients::kcat,
    },
    Peer {
        name: "prometheus",
        what: "Prometheus 2.42.0 and promtool (Debian 12)",
        needs: &[("apt-get", "apt"), ("dpkg-deb", "dpkg"), ("env", "coreutils"), ("sh", "dash")],
        always: false,
        fetch: clients::prometheus,
    },
    Peer {
        name: "kerberos",
        what: "MIT Kerberos 1.20: key distribution centre and library (Debian 12)",
        needs: &[("apt-get", "apt"), ("dpkg-deb", "dpkg"), ("env", "coreutils"), ("sh", "dash")],
        always: false,
        fetch: clients::kerberos,
    },
    Peer {
        name: "xfs",
        what: "mkfs.xfs 6.1 (Debian 12)",
        needs: &[("apt-get", "apt"), ("dpkg-deb", "dpkg"), ("env", "coreutils")],
        always: false,
        fetch: clients::xfs,
    },
    Peer {
        name: "kafka-clients",
        what: "several kafka-clients releases, for the client matrix (Maven)",
        needs: &[("java", "openjdk-17-jdk-headless"), ("mvn", "maven"), ("sha256sum", "coreutils")],
        always: false,
        fetch: |workspace| jars::CLIENTS.fetch(workspace),
    },
    Peer {
        name: "containers",
        what: "skopeo, umoci, runc, and the libraries of our image (Debian 12)",
        needs: &[
            ("apt-get", "apt"),
            ("dpkg-deb", "dpkg"),
            ("unshare", "util-linux"),
            ("systemd-analyze", "systemd"),
        ],
        always: false,
        fetch: clients::containers,
    },
    Peer {
        name: "kubernetes",
        what: "Helm 4.2.0 (conda-forge), Kubernetes' types (Go modules)",
        needs: &[("go", "golang-go"), ("env", "coreutils"), ("sh", "dash")],
        always: false,
        fetch: clients::kubernetes,
    },
];

/// Fetches the peers and prints their status. Fails if an explicitly named peer is unavailable.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    if let Some(unknown) = arguments.names.iter().find(|n| PEERS.iter().all(|p| p.name != **n)) {
        let known: Vec<_> = PEERS.iter().map(|p| p.name).collect();
        bail!("unknown peer `{unknown}`; available peers: {}", known.join(", "));
    }
    if arguments.install_system {
        install_system(arguments)?;
    }
    if arguments.update_lock {
        for (jars, name) in [(jars::KAFKA, "java"), (jars::CLIENTS, "kafka-clients")] {
            if arguments.names.is_empty() || arguments.names.iter().any(|chosen| chosen == name) {
                jars.update_lock(&workspace)?;
            }
        }
    }
    let named =
        |p: &&Peer| arguments.names.is_empty() || arguments.names.iter().any(|n| n == p.name);
    let found: Vec<_> = PEERS.iter().filter(named).map(|p| (p, p.prepare(&workspace))).collect();
    println!("{}", table(&found));
    let missing = found.iter().any(|(_, s)| !matches!(s, Status::Ready));
    if missing && !arguments.names.is_empty() {
        bail!("some of the requested peers are unavailable");
    }
    verdict(&found, is_ci())
}

/// Fetches all peers for a test run.
pub(crate) fn prepare_all(workspace: &Workspace) -> Vec<(&'static Peer, Status)> {
    PEERS.iter().map(|p| (p, p.prepare(workspace))).collect()
}

/// Fetches one peer, and fails if it is unavailable.
pub(crate) fn require(workspace: &Workspace, name: &str) -> Result<()> {
    let peer = PEERS
        .iter()
        .find(|peer| peer.name == name)
        .with_context(|| format!("unknown peer `{name}`"))?;
    match peer.prepare(workspace) {
        Status::Ready => Ok(()),
        other => bail!("peer {name} is unavailable\n{}", table(&[(peer, other)])),
    }
}

/// Fetches zig and cargo-zigbuild, and returns their directory.
pub(crate) fn linker(workspace: &Workspace) -> Result<PathBuf> {
    clients::linker(workspace)
        .map_err(Unavailable::into_error)
        .context("failed to fetch the linker, which requires python3 and pip")?;
    Ok(workspace::peers_folder(workspace).join("linker"))
}

/// Fetches and unpacks the Debian packages for the container image, and returns their directory.
pub(crate) fn image_base(workspace: &Workspace, processor: &str) -> Result<PathBuf> {
    let fetched = clients::image_base(workspace, processor).map_err(Unavailable::into_error);
    fetched.context("failed to fetch the image's libraries, which requires Debian's apt-get")?;
    Ok(workspace::peers_folder(workspace).join(format!("image-{processor}")))
}

impl Unavailable {
    fn into_error(self) -> anyhow::Error {
        let (Self::Registry(why) | Self::Wrong(why) | Self::Other(why)) = self;
        anyhow::Error::msg(why)
    }
}

/// Whether the `CI` environment variable indicates continuous integration.
pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|v| v == "true" || v == "1")
}

/// Fails on a checksum mismatch, and in CI also on a missing peer, unless its registry was unreachable and the peer is
/// not marked `always`. Outside CI a missing peer is skipped with a message.
pub(crate) fn verdict(found: &[(&Peer, Status)], ci: bool) -> Result<()> {
    let fatal: Vec<&str> = found
        .iter()
        .filter(|(peer, status)| match status {
            Status::Ready => false,
            Status::Missing(_) => ci,
            Status::Unreachable(_) => ci && peer.always,
            Status::Wrong(_) => true,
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

/// Returns the environment variable that lists the optional peers with an unreachable registry, whose tests may be
/// skipped in CI.
pub(crate) fn unreachable(found: &[(&Peer, Status)]) -> (&'static str, String) {
    let optional = found
        .iter()
        .filter(|(peer, status)| matches!(status, Status::Unreachable(_)) && !peer.always);
    let names: Vec<&str> = optional.map(|(peer, _)| peer.name).collect();
    ("OTTLA_UNREACHABLE", names.join(","))
}

/// Formats one line for each peer: its name, whether it is available, and the reason if not.
pub(crate) fn table(found: &[(&Peer, Status)]) -> String {
    let mut text = format!("{:<14}{:<10}{}", "peer", "", "details");
    for (peer, status) in found {
        let (word, why) = match status {
            Status::Ready => ("ready", peer.what.to_string()),
            Status::Missing(why) => ("SKIPPED", why.clone()),
            Status::Unreachable(why) => ("SKIPPED", format!("registry unreachable: {why}")),
            Status::Wrong(why) => ("REJECTED", why.clone()),
        };
        text.push_str(&format!("\n{:<14}{word:<10}{why}", peer.name));
    }
    text
}

impl Peer {
    fn prepare(&self, workspace: &Workspace) -> Status {
        let missing: Vec<_> =
            self.needs.iter().filter(|(program, _)| !process::exists(program)).collect();
        if !missing.is_empty() {
            let words: Vec<_> = missing
                .iter()
                .map(|(program, package)| format!("{program} (Debian: {package})"))
                .collect();
            return Status::Missing(format!("not found in PATH: {}", words.join(", ")));
        }
        match (self.fetch)(workspace) {
            Ok(()) => Status::Ready,
            Err(Unavailable::Registry(why)) => Status::Unreachable(why),
            Err(Unavailable::Wrong(why)) => Status::Wrong(why),
            Err(Unavailable::Other(why)) => Status::Missing(why),
        }
    }
}

fn install_system(arguments: &Arguments) -> Result<()> {
    let named =
        |p: &&Peer| arguments.names.is_empty() || arguments.names.iter().any(|n| n == p.name);
    let mut packages: Vec<&str> = PEERS
        .iter()
        .filter(named)
        .flat_map(|p| p.needs)
        .filter(|(program, _)| !process::exists(program))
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

    fn peer(always: bool) -> Peer {
        Peer { name: "p", what: "a peer", needs: &[], always, fetch: |_| Ok(()) }
    }

    #[test]
    fn a_missing_peer_fails_only_in_ci() {
        let found = peer(false);
        let missing = || [(&found, Status::Missing("no java".into()))];
        assert!(verdict(&missing(), false).is_ok());
        assert!(verdict(&missing(), true).is_err());
    }

    #[test]
    fn a_silent_registry_is_reported_unless_the_peer_always_runs() {
        let (optional, always) = (peer(false), peer(true));
        assert!(verdict(&[(&optional, Status::Unreachable("timeout".into()))], true).is_ok());
        assert!(verdict(&[(&always, Status::Unreachable("timeout".into()))], true).is_err());
        let silent = || Status::Unreachable("timeout".into());
        let missing = Status::Missing("no node".into());
        let found = [(&optional, silent()), (&optional, missing), (&always, silent())];
        assert_eq!(unreachable(&found).1, "p");
        let text = table(&[(&optional, Status::Unreachable("timeout".into()))]);
        assert!(text.contains("SKIPPED") && text.contains("timeout"), "{text}");
    }

    #[test]
    fn a_peer_that_is_not_the_one_in_the_lock_fails_everywhere() {
        let found = [(&peer(false), Status::Wrong("a.jar has another checksum".into()))];
        assert!(verdict(&found, false).is_err() && verdict(&found, true).is_err());
        assert!(table(&found).contains("REJECTED  a.jar has"), "{}", table(&found));
    }

    #[test]
    fn a_missing_program_names_its_package() {
        let needs = Peer { needs: &[("no-such-program", "its-package")], ..peer(false) };
        let workspace = Workspace { root: "/".into(), target: "/".into(), packages: Vec::new() };
        let Status::Missing(why) = needs.prepare(&workspace) else {
            panic!("expected Status::Missing")
        };
        assert!(why.contains("no-such-program (Debian: its-package)"), "{why}");
    }
}
