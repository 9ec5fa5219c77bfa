//! A registry whose `_schemas` mirrors another cluster's.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::NodeOptions;

use super::{avro, start};
use crate::mirror::Clusters;

#[test]
fn mirrored_schemas_are_read_only_and_a_failover_skips_the_ids_that_were_not_copied() -> Result<()>
{
    simulated!();

    let (source, old) = start(NodeOptions::default().for_other_cluster())?;
    let (target, new) = start(NodeOptions::default())?;
    let mut clusters = Clusters { source, target };

    let first = old.register("first", &avro("First", "int"))?;
    clusters.create_mirror("-t .*")?;
    ensure!(
        new.get(&format!("/schemas/ids/{first}"))? == old.get(&format!("/schemas/ids/{first}"))?
    );
    ensure!(new.register("first", &avro("First", "int"))? == first, "a lookup writes nothing");
    ensure!(new.try_register("own", &avro("Own", "int"))? == 42205);

    clusters.target.ottla("mirror pause old", "")?;
    let lost = old.register("lost", &avro("Lost", "int"))?;
    clusters.source.kill9()?;
    clusters.target.ottla("mirror failover old --yes", "")?;

    let own = new.register("own", &avro("Own", "int"))?;
    ensure!(own > lost, "id {own} may have been used on the source");

    // The former source's registry must stop writing before anything changes.
    clusters.source.restart()?;
    let reverse = format!("mirror reverse back --source {} --dry-run", clusters.target.bootstrap());
    let refused = clusters.source.ottla(&reverse, "").err().context("it was accepted")?;
    ensure!(refused.to_string().contains("ottla schema hand-back"), "{refused}");

    clusters.target.kill9()?;
    clusters.target.restart()?;
    ensure!(new.register("next", &avro("Next", "int"))? == own + 1);
    Ok(())
}
