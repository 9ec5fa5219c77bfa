//! `cargo xtask dag`: checks which crate depends on which, against the layers of crates/README.md.

use anyhow::{Result, bail};

use crate::workspace::{self, Package};

/// The layers from the bottom up. Each is a list of tiers, and a crate may depend only on crates of earlier tiers.
const LAYERS: &[(&str, &[&[&str]])] = &[
    ("foundation", &[&["codec", "types", "sys", "pattern"], &["metrics"]]),
    ("formats", &[&["config", "record", "schema", "protocol", "serdes"]]),
    (
        CORES,
        &[
            &["log", "coordinator", "quota", "planner", "registry"],
            &["auth"],
            &["replica", "quorum", "metadata", "group", "txn", "share", "history", "mirror"],
            &["tier"],
        ],
    ),
    ("network", &[&["tls"], &["net"], &["client"], &["node-context", "objects"]]),
    (
        NODE,
        &[
            &["partitions"],
            &["coordinator-service", "metadata-service", "tiering", "mirroring"],
            &["telemetry"],
            &["registry-service"],
            &["broker"],
        ],
    ),
    // Only the binary may depend on `kafka-tools` and `load`, so that cargo compiles them in parallel with the broker.
    (
        TOOLS,
        &[
            &["cli-support"],
            &["transcoder"],
            &["admin"],
            &["cli"],
            &["kafka-tools", "load", "console", "devcluster"],
        ],
    ),
    ("binary", &[&["server"]]),
    (
        "development",
        &[
            &["testkit", "sim-os"],
            &["sim", "conformance", "xtask"],
            &["benches", "xtask-launcher", "xtask-features"],
        ],
    ),
];

const CORES: &str = "cores";
/// The node and tools layers are independent: neither may depend on the other.
const NODE: &str = "node";
const TOOLS: &str = "tools";

/// Foundation crates that are not pure: `sys` wraps system calls, and all threads write to `metrics`.
const IMPURE: [&str; 2] = ["sys", "metrics"];

/// Every crate with its layer and the index of its tier, from the bottom up.
fn crates() -> impl Iterator<Item = (&'static str, &'static str, usize)> {
    let tiers = LAYERS.iter().flat_map(|(layer, tiers)| tiers.iter().map(|tier| (*layer, *tier)));
    tiers
        .enumerate()
        .flat_map(|(index, (layer, tier))| tier.iter().map(move |name| (*name, layer, index)))
}

fn layer_and_tier(name: &str) -> Option<(&'static str, usize)> {
    crates().find(|it| it.0 == name).map(|(_, layer, tier)| (layer, tier))
}

/// Crates that use no clock, file, thread or random number generator.
pub(crate) fn pure_crates() -> Vec<&'static str> {
    let low = crates().take_while(|(_, layer, _)| *layer != "network");
    low.map(|(name, ..)| name).filter(|name| !IMPURE.contains(name)).collect()
}

/// Whether a crate's public functions must use the newtypes of `ottla-types`, such as `Offset`, instead of `i64`.
pub(crate) fn requires_newtypes(name: &str) -> bool {
    layer_and_tier(name).is_some_and(|(layer, _)| layer == CORES)
}

/// Whether a crate is a library for use outside Ottla, so that its public API must stay backward compatible.
pub(crate) fn is_embeddable(name: &str) -> bool {
    layer_and_tier(name)
        .zip(layer_and_tier("client"))
        .is_some_and(|(own, client)| own.1 <= client.1)
}

/// Each restricted dependency, the crates that may use it, and the advice printed if any other crate does.
const RESTRICTED: &[(&str, &[&str], &str)] = &[
    (
        "tokio",
        &[
            "net",
            "client",
            "objects",
            "tiering",
            "mirroring",
            "node-context",
            "partitions",
            "coordinator-service",
            "metadata-service",
            "telemetry",
            "registry-service",
            "broker",
            "cli-support",
            "transcoder",
            "admin",
            "load",
            "kafka-tools",
            "cli",
            "console",
            "devcluster",
            "server",
            "benches",
        ],
        "a core takes events and returns effects; do async work in the crate that drives it",
    ),
    (
        "ottla-protocol",
        &[
            "client",
            "tiering",
            "mirroring",
            "node-context",
            "partitions",
            "coordinator-service",
            "metadata-service",
            "telemetry",
            "registry-service",
            "broker",
            "cli-support",
            "admin",
            "kafka-tools",
            "cli",
            "console",
            "conformance",
            "benches",
        ],
        "translate the request in `broker::api` and hand the core its own types",
    ),
    (
        "anyhow",
        &["testkit", "sim-os", "sim", "conformance", "benches", "xtask"],
        "a library returns an error enum",
    ),
    (
        "axum",
        &["telemetry", "load", "console", "devcluster"],
        "HTTP servers belong in `telemetry`; a core returns `Stats`",
    ),
    (
        "tracing",
        &[
            "net",
            "partitions",
            "tiering",
            "mirroring",
            "coordinator-service",
            "metadata-service",
            "telemetry",
            "registry-service",
            "broker",
            "console",
            "server",
        ],
        "return the event to the caller, which logs it",
    ),
    ("rand", &[], "take random numbers as arguments; callers get them from `sys`"),
    ("object_store", &["objects"], "use the traits of crate `tier`, which `objects` implements"),
    ("memmap2", &["sys"], "only `sys` maps files"),
    ("libc", &["sys", "sim-os"], "use rustix; libc is for `sys`, where rustix lacks a call"),
    ("openssl", &["tls"], "only `tls` handles certificates and keys"),
];

/// Checks the workspace and prints its layers.
pub(crate) fn run() -> Result<()> {
    for (layer, tiers) in LAYERS.iter().rev() {
        println!("{layer:>12}  {}", tiers.concat().join(" "));
    }
    check_all(&workspace::load()?.packages)
}

pub(crate) fn check_all(packages: &[Package]) -> Result<()> {
    let violations =
        Vec::from_iter(packages.iter().flat_map(check).chain(unused_exceptions(packages)));
    if violations.is_empty() {
        return Ok(());
    }
    bail!("{} dependency rules are violated:\n  {}", violations.len(), violations.join("\n  "))
}

fn check(package: &Package) -> Vec<String> {
    let name = package.short_name.as_str();
    let Some((own_layer, own_tier)) = layer_and_tier(name) else {
        return vec![format!("{name} is in no layer: add it to LAYERS in xtask/src/dag.rs")];
    };
    let mut violations = Vec::new();
    for dependency in &package.dependencies {
        if let Some((reserved, users, advice)) = RESTRICTED.iter().find(|r| r.0 == dependency.name)
            && !users.contains(&name)
            && !dependency.dev
        {
            violations.push(format!("{name} uses {reserved}: {advice}"));
        }
        let Some(used) = dependency.name.strip_prefix("ottla-") else { continue };
        let Some((layer, tier)) = layer_and_tier(used) else { continue };
        // All tests may use the test tools, and a crate may dev-depend on itself to enable features for its tests.
        let is_exempt = dependency.dev && (["testkit", "sim-os"].contains(&used) || used == name);
        if (own_tier <= tier || (own_layer, layer) == (TOOLS, NODE)) && !is_exempt {
            violations.push(format!(
                "{name} ({own_layer}) uses {used} ({layer}), which is not below it: move the shared code below both"
            ));
        }
    }
    violations
}

/// Reports stale entries in [`RESTRICTED`]: crates that are allowed a dependency but do not use it.
fn unused_exceptions(packages: &[Package]) -> Vec<String> {
    let uses = |user: &str, name: &str| {
        let package = packages.iter().find(|package| package.short_name == user);
        package.is_some_and(|p| p.dependencies.iter().any(|used| used.name == name && !used.dev))
    };
    let permitted =
        RESTRICTED.iter().flat_map(|(name, users, _)| users.iter().map(move |u| (*u, *name)));
    permitted
        .filter(|(user, name)| !uses(user, name))
        .map(|(user, name)| format!("{user} does not use {name}: remove it from RESTRICTED"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    fn package(short: &str, dependency: &str, dev: bool) -> Package {
        Package {
            short_name: short.into(),
            name: format!("ottla-{short}"),
            dir: "/".into(),
            is_publishable: true,
            dependencies: vec![Dependency { name: dependency.into(), dev }],
        }
    }

    #[test]
    fn each_rule_reports_a_planted_violation() {
        for (name, dependency, expected) in [
            ("record", "ottla-log", "not below it"),
            ("group", "ottla-metadata", "not below it"),
            ("cli", "ottla-partitions", "not below it"),
            ("broker", "ottla-cli", "not below it"),
            ("cli", "ottla-load", "not below it"),
            ("log", "ottla-testkit", "not below it"),
            ("mystery", "bytes", "in no layer"),
        ] {
            let found = check(&package(name, dependency, false));
            assert!(matches!(&found[..], [only] if only.contains(expected)), "{name}: {found:?}");
        }
        for (dependency, _, advice) in RESTRICTED {
            let found = check(&package("group", dependency, false));
            assert!(matches!(&found[..], [only] if only.contains(advice)), "{found:?}");
        }
    }

    #[test]
    fn allowed_dependencies_pass() {
        for (name, dependency, dev) in [
            ("log", "ottla-record", false),
            ("log", "ottla-testkit", true),
            ("log", "ottla-log", true),
            ("group", "tokio", true),
            ("broker", "tokio", false),
            ("server", "ottla-broker", false),
        ] {
            assert!(check(&package(name, dependency, dev)).is_empty(), "{name}: {dependency}");
        }
    }

    #[test]
    fn an_exception_is_reported_until_it_is_used() {
        let is_reported =
            |packages| unused_exceptions(packages).concat().contains("sys does not use libc");
        let user = [package("sys", "libc", false)];
        assert!(is_reported(&[]) && !is_reported(&user));
    }

    #[test]
    fn crates_are_classified_by_their_layer() {
        assert_eq!(
            ["record", "log", "txn", "net"].map(requires_newtypes),
            [false, true, true, false]
        );
        assert_eq!(
            ["codec", "client", "node-context", "cli"].map(is_embeddable),
            [true, true, false, false]
        );
        let pure = pure_crates();
        assert_eq!(
            ["codec", "sys", "txn", "tls"].map(|it| pure.contains(&it)),
            [true, false, true, false]
        );
    }
}
