//! Rejects options that contradict each other, or would have no effect.

use anyhow::{Result, ensure};

use super::selection::PREREQUISITES;
use crate::combined::feature::{self, Feature, Features};
use crate::combined::options::Options;

pub(super) fn validate(options: &Options, shape: (u32, u32)) -> Result<()> {
    let only = options.only.clone().unwrap_or_default();

    for feature in &only {
        let name = feature.name();
        ensure!(!options.excludes(*feature), "--only has {name}, which --without excludes");
        ensure!(
            options.is_simulated || !feature.needs_simulation(),
            "only `cargo xtask sim` can inject {name}"
        );
        ensure!(
            feature.fits_cluster_size(shape.0, shape.1),
            "{name} needs more nodes than --brokers {} --controllers {}",
            shape.0,
            shape.1
        );
    }

    for (feature, prerequisite) in PREREQUISITES {
        ensure!(
            !only.contains(&feature) || only.contains(&prerequisite),
            "{} needs {}; add it to --only",
            feature.name(),
            prerequisite.name()
        );
    }

    ensure!(
        !only.contains(&Feature::SchemaRegistry) || !only.contains(&Feature::Tls),
        "schema-registry excludes tls, because its test client speaks only plain HTTP"
    );

    if options.scales {
        ensure!(
            6 <= shape.0 && 0 < shape.1,
            "--scale needs at least 6 brokers and a dedicated controller"
        );
        ensure!(
            only.iter().all(|it| it.allows_scaling()),
            "--scale excludes reassignments, the balancer, other commands, procedures and the free-by-* faults"
        );
    }

    if only.contains(&Feature::StaleQuorumRecovery) {
        let lost =
            Features::from_iter(only.iter().copied().filter(|it| it.needs_latest_metadata()));
        ensure!(lost.is_empty(), "stale-quorum-recovery excludes {}", feature::join(&lost));
    }
    Ok(())
}

#[test]
fn ineffective_selections_are_rejected_by_name() {
    for (only, without, expected) in [
        ("dead-letters", "", "dead-letters needs share-consumers"),
        ("schema-registry,tls", "", "schema-registry excludes tls"),
        ("kill", "kill", "--only has kill"),
        ("store-outage", "tiered-storage", "--only has store-outage"),
        ("lost-partition", "", "lost-partition needs more nodes"),
    ] {
        let options = Options {
            only: feature::parse(only).ok(),
            without: feature::parse(without).unwrap(),
            ..Options::default()
        };

        let error = validate(&options, (1, 0)).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}
