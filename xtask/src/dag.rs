//! `cargo xtask dag`: which crate may depend on which.
//!
//! The table is the law, cargo's metadata the evidence. Rules: an arrow points to a lower layer only,
//! so crates of one layer do not see each other; tokio is for shells; a core never sees a request.

use anyhow::{Result, bail};

use crate::workspace::{self, Package};

/// Layers from the bottom. A crate may depend on crates of earlier layers only.
const LAYERS: &[(&str, &[&str])] = &[
    ("foundation", &["codec", "types", "sys", "metrics"]),
    ("format", &["config", "record", "schema", "protocol"]),
    ("machinery", &["log", "coordinator", "quota"]),
    ("auth", &["auth"]),
    ("core", &["replica", "quorum", "metadata", "group", "txn", "share", "history"]),
    ("tls", &["tls"]),
    ("net", &["net"]),
    ("client", &["client"]),
    ("links", &["links"]),
    ("storage", &["partitions"]),
    ("drivers", &["coordinators", "controller"]),
    ("figures", &["telemetry"]),
    ("assembly", &["broker"]),
    ("console", &["console"]),
    ("tools", &["kafka-tools", "load"]),
    ("command", &["cli"]),
    ("dev cluster", &["devcluster"]),
    ("binary", &["server"]),
    ("development", &["testkit"]),
    ("proof", &["sim", "storage-sim", "conformance", "xtask"]),
    ("measuring", &["benches"]),
];

/// The lowest and the highest layer of crates that take events and return effects.
const STORAGE: &str = "storage";
const CORE: &str = "core";
/// Crates as low as these that are none: one is the door to the system, one is written to from everywhere.
const DOORS: [&str; 2] = ["sys", "metrics"];

/// Crates that decide and never act: no clock, no file, no thread, no chance.
pub(crate) fn cores() -> Vec<&'static str> {
    let highest = layer_named(CORE);
    let crates = LAYERS.iter().take(highest + 1).flat_map(|(_, crates)| *crates).copied();
    crates.filter(|name| !DOORS.contains(name)).collect()
}

/// Crates whose public signatures speak in types of their own, not in bare integers of the protocol.
pub(crate) fn typed() -> impl Iterator<Item = &'static str> {
    let layers = LAYERS.get(layer_named(STORAGE)..=layer_named(CORE)).unwrap_or_default();
    layers.iter().flat_map(|(_, crates)| *crates).copied()
}

/// Whether a crate is one of the layers that programs of others are built on, and no assembly of them.
pub(crate) fn is_layer_for_others(name: &str) -> bool {
    layer(name).is_some_and(|layer| layer <= layer_named("client"))
}

fn layer_named(name: &str) -> usize {
    LAYERS.iter().position(|(layer, _)| *layer == name).expect("a layer of the table")
}

/// Outside crates that only the named crates may use, with what to do instead.
const RESERVED: &[(&str, &[&str], &str)] = &[
    (
        "tokio",
        &[
            "net",
            "client",
            "links",
            "partitions",
            "coordinators",
            "controller",
            "telemetry",
            "broker",
            "console",
            "load",
            "kafka-tools",
            "cli",
            "devcluster",
            "server",
            "storage-sim",
            "benches",
        ],
        "a core takes events and returns effects; the driver around it waits",
    ),
    (
        "ottla-protocol",
        &[
            "client",
            "links",
            "partitions",
            "coordinators",
            "controller",
            "telemetry",
            "broker",
            "console",
            "kafka-tools",
            "cli",
            "conformance",
            "benches",
        ],
        "translate the request in `broker::api` and hand the core its own types",
    ),
    (
        "anyhow",
        &["testkit", "sim", "storage-sim", "conformance", "benches", "xtask"],
        "a library's error is an enum that says whose fault it is",
    ),
    ("axum", &["telemetry", "load", "devcluster"], "HTTP is telemetry's; a core reports `Stats`"),
    (
        "tracing",
        &[
            "net",
            "partitions",
            "coordinators",
            "controller",
            "telemetry",
            "broker",
            "server",
            "storage-sim",
        ],
        "return what happened; the shell logs it",
    ),
    ("rand", &[], "randomness comes in as an argument, drawn by the shell with rustix's getrandom"),
    ("memmap2", &["sys"], "mapped files are `sys`'s only"),
    ("libc", &["sys"], "use rustix, in `sys` or a shell; libc for what rustix has not"),
    ("openssl", &["tls"], "certificates and keys are `tls`'s only; the TLS protocol is rustls"),
];

/// Checks the workspace and prints its layers.
pub(crate) fn run() -> Result<()> {
    let workspace = workspace::load()?;
    let mut complaints = Vec::new();
    for package in &workspace.packages {
        complaints.extend(check(package));
    }
    complaints.extend(idle_permissions(&workspace.packages));
    for (layer, crates) in LAYERS.iter().rev() {
        println!("{layer:>12}  {}", crates.join(" "));
    }
    if complaints.is_empty() {
        return Ok(());
    }
    bail!("{} arrows point the wrong way:\n  {}", complaints.len(), complaints.join("\n  "))
}

fn check(package: &Package) -> Vec<String> {
    let mut complaints = Vec::new();
    let Some(own) = layer(&package.short) else {
        complaints.push(format!(
            "{}: not in a layer; add it to LAYERS in xtask/src/dag.rs",
            package.short
        ));
        return complaints;
    };
    for dependency in &package.dependencies {
        if let Some((name, users, instead)) = RESERVED.iter().find(|r| r.0 == dependency.name)
            && !users.contains(&package.short.as_str())
            && !dependency.dev
            && package.short != name.trim_start_matches("ottla-")
        {
            complaints.push(format!("{} uses {name}: {instead}", package.short));
        }
        let Some(used) = dependency.name.strip_prefix("ottla-") else { continue };
        let Some(other) = layer(used) else { continue };
        // Tests of any crate may use the test helpers, which know only `schema`.
        let test_helper = dependency.dev && used == "testkit";
        // A crate's own tests ask for its features so.
        let itself = dependency.dev && used == package.short;
        if own <= other && !test_helper && !itself {
            complaints.push(format!(
                "{} ({}) uses {used} ({}): an arrow points down only; move the shared piece below both",
                package.short, LAYERS[own].0, LAYERS[other].0
            ));
        }
    }
    complaints
}

/// Crates that may use what they do not use.
fn idle_permissions(packages: &[Package]) -> Vec<String> {
    let uses = |user: &str, name: &str| {
        let package = packages.iter().find(|package| package.short == user);
        package.is_some_and(|p| p.dependencies.iter().any(|used| used.name == name && !used.dev))
    };
    let permitted =
        RESERVED.iter().flat_map(|(name, users, _)| users.iter().map(move |u| (*u, *name)));
    permitted
        .filter(|(user, name)| !uses(user, name))
        .map(|(user, name)| format!("{user} may use {name} and does not: take it out of RESERVED"))
        .collect()
}

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|(_, crates)| crates.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    fn complaints(short: &str, uses: &[(&str, bool)]) -> Vec<String> {
        let dependencies =
            uses.iter().map(|(n, dev)| Dependency { name: (*n).into(), dev: *dev }).collect();
        check(&Package {
            short: short.into(),
            name: format!("ottla-{short}"),
            folder: "/".into(),
            published: true,
            dependencies,
        })
    }

    #[test]
    fn arrows_point_down() {
        assert_eq!(
            complaints(
                "log",
                &[("ottla-record", false), ("ottla-testkit", true), ("ottla-log", true)]
            ),
            Vec::<String>::new()
        );
        assert_eq!(complaints("record", &[("ottla-log", false)]).len(), 1);
    }

    #[test]
    fn cores_do_not_see_each_other() {
        assert_eq!(complaints("group", &[("ottla-metadata", false)]).len(), 1);
    }

    #[test]
    fn tokio_and_requests_are_for_shells() {
        assert_eq!(complaints("group", &[("tokio", false), ("ottla-protocol", false)]).len(), 2);
        assert_eq!(complaints("broker", &[("tokio", false), ("ottla-protocol", false)]).len(), 0);
    }

    #[test]
    fn a_permission_that_is_not_used_goes() {
        let all = idle_permissions(&[]);
        let permissions: usize = RESERVED.iter().map(|(_, users, _)| users.len()).sum();
        assert_eq!(all.len(), permissions);
    }

    #[test]
    fn an_unknown_crate_wants_a_layer() {
        assert!(complaints("mystery", &[])[0].contains("add it to LAYERS"));
    }
}
