//! `ottla tier restore`: lost clusters, and read-only topics beside a running one.

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, run_ottla_at, wait_until};
use serde_json::{Value, json};

use super::{
    TIMEOUT, TieredTopic, files_below, ottla, ottla_json, prompt_options, start_cluster, tier,
};

fn options(bucket: &TempDir) -> NodeOptions {
    prompt_options()
        .with_property("ottla.tier.url", &format!("file://{}", bucket.path().display()))
        .with_property("share.coordinator.state.topic.num.partitions", "1")
        .with_property("offsets.topic.num.partitions", "2")
}

fn with_authorizer(options: NodeOptions) -> NodeOptions {
    options
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:ANONYMOUS")
}

fn restore(node: &Node, arguments: &str) -> Result<Value> {
    let (code, report) = tier(node, "restore", &format!("--yes {arguments}"))?;
    ensure!(code == Some(0), "{report}\n{}", node.output_tail());
    Ok(report)
}

fn expect_failure(bootstrap: &str, line: &str, text: &str) -> Result<()> {
    let error = ottla(bootstrap, line).err().with_context(|| format!("{line} succeeded"))?;
    ensure!(format!("{error:#}").contains(text), "{line}: {error:#}");
    Ok(())
}

/// Waits until all records of a topic are in the bucket, by rolling its active segment.
fn copy_everything(node: &Node, driver: &mut Driver, topic: &TieredTopic) -> Result<()> {
    ottla(node.bootstrap(), &format!("topic alter {} -c local.retention.ms=1", topic.name))?;
    wait_until("the last copy", TIMEOUT, || {
        let end = topic.offset(driver, "latest");
        topic.offset(driver, "earliest_local").is_ok_and(|start| end.is_ok_and(|end| start == end))
    })?;
    ottla(node.bootstrap(), &format!("topic alter {} -d local.retention.ms", topic.name)).map(drop)
}

fn wait_for_backup(node: &Node, expected: [(&str, usize); 3]) -> Result<()> {
    let is_saved = |backup: &Value| expected.iter().all(|(name, count)| backup[name] == *count);
    wait_until("the backup", TIMEOUT, || {
        tier(node, "check", "").is_ok_and(|(_, report)| is_saved(&report["backup"]))
    })
    .with_context(|| node.output_tail())
}

#[test]
fn lost_cluster_is_restored_and_so_is_its_successor() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let mut first = Node::start(NodeKind::Ottla, with_authorizer(options(&bucket)))?;
    let driver = &mut Driver::start(first.bootstrap())?;
    let mut topic = TieredTopic::create(driver, "orders", &[1])?;
    // The records get higher leader epochs than a new topic has.
    for _ in 0..2 {
        topic.write(driver)?;
        first.stop()?;
        first.restart()?;
    }
    topic.write(driver)?;
    copy_everything(&first, driver, &topic)?;
    let end = topic.offset(driver, "latest")?;
    ottla(first.bootstrap(), "topic create trimmed -c remote.storage.enable=true")?;
    for name in ["orders", "trimmed"] {
        run_ottla_at(first.bootstrap(), &["produce", name], "lost\n")?;
    }
    for line in [
        "topic create plain -p 2 -c retention.ms=12345678",
        "topic trim trimmed --before end --yes",
        "acl grant alice read --topic ord --prefixed",
        "consume orders --group middle --from-beginning -n 3",
        "consume orders --group beyond --from-beginning --exit-at-end",
        "config alter group workers -s share.auto.offset.reset=earliest",
        "consume orders --share-group workers -n 2",
    ] {
        ottla(first.bootstrap(), line)?;
    }
    wait_for_backup(&first, [("topics", 3), ("acls", 1), ("groups", 3)])?;
    first.kill9()?;
    let first_objects = files_below(bucket.path());

    let mut second = start_cluster(
        with_authorizer(options(&bucket))
            .with_property("share.coordinator.state.topic.replication.factor", "3"),
    )?;
    let bootstrap = second.bootstrap_servers();
    let report = restore(&second[0], "-r 3")?;
    ensure!(
        report["topics"][0]["action"] == "restore"
            && report["topics"][1]["action"] == "create_empty"
            && report["groups"] == 3,
        "{report}"
    );
    ensure!(restore(&second[0], "-r 3")?["topics"][0]["action"] == "skip");
    ensure!(
        ottla(&bootstrap, "acl list")?.contains("alice")
            && ottla(&bootstrap, "config describe topic plain")?.contains("12345678")
    );
    for (group, offset) in [("middle", 3), ("beyond", end)] {
        let (_, described) = ottla_json(&bootstrap, &format!("group describe {group}"))?;
        ensure!(described[0]["total_lag"] == end - offset, "{described}");
    }
    // A partition without segments continues at its old offsets too.
    run_ottla_at(&bootstrap, &["produce", "trimmed"], "new\n")?;
    ensure!(ottla(&bootstrap, "consume trimmed --from-beginning -n 1 --format %o")?.trim() == "1");
    // Every in-sync replica has the restored offsets, and the old producer's id and epoch fence no new producer.
    let leader =
        ottla_json(&bootstrap, "topic describe orders")?.1[0]["partitions"][0]["leader"].as_u64();
    let leader = usize::try_from(leader.context("no leader")?)? - 1;
    second[leader].kill9()?;
    let driver = &mut Driver::start(&bootstrap)?;
    ensure!(topic.check(driver)?.iter().all(|record| record["leader_epoch"] == 0));
    topic.write(driver)?;
    second[leader].restart()?;
    topic.check(driver)?;
    copy_everything(&second[0], driver, &topic)?;
    ottla(&bootstrap, "topic trim orders --before 7 --yes")?;
    ottla(&bootstrap, "acl grant bob read --topic plain")?;
    let backups = bucket.path().join("ottla-backups");
    let has_log_start = |path: &std::path::PathBuf| {
        std::fs::read_to_string(path)
            .is_ok_and(|it| it.contains(r#""log_starts":{"0":7}"#) && it.contains("bob"))
    };
    wait_until("the log start offset in the backup", TIMEOUT, || {
        files_below(&backups).iter().any(has_log_start)
    })?;
    let id = ottla_json(&bootstrap, "topic describe __remote_log_metadata")?.1[0]["id"]
        .as_str()
        .context("no id")?
        .to_owned();
    second.iter_mut().try_for_each(Node::kill9)?;

    let third = Node::start(NodeKind::Ottla, options(&bucket))?;
    let line = format!("tier restore {} orders --yes", third.properties_file().display());
    expect_failure(third.bootstrap(), &line, &format!("--backup {id}"))?;
    expect_failure(third.bootstrap(), &format!("{line} --backup {id}"), "no authorizer")?;
    expect_failure(
        third.bootstrap(),
        &format!("{line} --backup {id} --skip-acls"),
        "--replication-factor",
    )?;
    restore(&third, &format!("orders --backup {id} --skip-acls -r 1"))?;
    let records =
        ottla(third.bootstrap(), "consume orders --from-beginning --read-committed --exit-at-end")?;
    ensure!(records.lines().eq(&topic.committed[6..]), "{records}");

    let objects = files_below(bucket.path());
    ottla(third.bootstrap(), "topic delete orders --yes")?;
    wait_until("the deletion", TIMEOUT, || {
        third.output_tail().contains("deleted remote segments")
    })?;
    ensure!(files_below(bucket.path()) == objects && objects.is_superset(&first_objects));
    Ok(())
}

#[test]
fn backup_forgets_an_outdated_log_start_and_restore_names_narrowed_acls() -> Result<()> {
    let bucket = TempDir::new("bucket")?;
    let mut source = Node::start(NodeKind::Ottla, with_authorizer(options(&bucket)))?;
    ottla(source.bootstrap(), "topic create orders -c remote.storage.enable=true")?;
    ottla(source.bootstrap(), "acl grant alice read --topic ord --prefixed")?;
    wait_for_backup(&source, [("topics", 1), ("acls", 1), ("groups", 0)])?;
    source.stop()?;
    let backups = files_below(&bucket.path().join("ottla-backups"));
    let path = backups.first().context("no backup")?;
    // The first line is a header with the checksum of the second.
    let read = || {
        let text = std::fs::read_to_string(path)?;
        anyhow::Ok(serde_json::from_str::<Value>(text.lines().nth(1).context("no body")?)?)
    };
    // As after an unclean election that has lowered the log start offset to 0.
    let mut backup = read()?;
    backup["topics"]["orders"]["log_starts"] = json!({"0": 7});
    let crc32c = ottla_record::crc32c(backup.to_string().as_bytes());
    std::fs::write(path, format!("{}\n{backup}\n", json!({"version": 1, "crc32c": crc32c})))?;
    source.restart()?;
    wait_until("the corrected backup", TIMEOUT, || {
        read().is_ok_and(|it| it["topics"]["orders"]["log_starts"]["0"].is_null())
    })?;

    let node = Node::start(NodeKind::Ottla, with_authorizer(options(&bucket)))?;
    restore(&node, "--read-only")?;
    source.stop()?;
    let mut command = std::process::Command::new(ottla_testkit::ottla_binary()?);
    command.args(["-b", node.bootstrap(), "tier", "restore", "--yes"]).arg(node.properties_file());
    let output = ottla_testkit::run_with_timeout(&mut command, "", TIMEOUT)?;
    ensure!(output.stderr.contains("repeats a prefixed or wildcard one"), "{output:?}");
    Ok(())
}

#[test]
fn read_only_topic_follows_its_source_until_it_is_made_writable() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let mut source = Node::start(NodeKind::Ottla, options(&bucket))?;
    let driver = &mut Driver::start(source.bootstrap())?;
    let mut topic = TieredTopic::create(driver, "orders", &[1])?;
    wait_for_backup(&source, [("topics", 1), ("acls", 0), ("groups", 0)])?;
    let mut node = Node::start(NodeKind::Ottla, options(&bucket))?;
    let reader = &mut Driver::start(node.bootstrap())?;
    restore(&node, "--read-only")?;
    for _ in 0..2 {
        topic.write(driver)?;
        copy_everything(&source, driver, &topic)?;
        topic.check(reader).with_context(|| node.output_tail())?;
        node.kill9()?;
        node.restart()?;
    }
    let rejected = run_ottla_at(node.bootstrap(), &["produce", "orders"], "x\n").err();
    ensure!(rejected.is_some_and(|it| format!("{it:#}").contains("read-only")));
    // Its own retention would expire records that the source still has.
    ottla(node.bootstrap(), "topic alter orders -c retention.bytes=1")?;
    let other = "ottla.tier.source=other-AAAAAAAAAAAAAAAAAAAAAQ";
    expect_failure(
        node.bootstrap(),
        &format!("topic alter orders -c {other}"),
        "only when a topic is created",
    )?;

    ottla(source.bootstrap(), "topic trim orders --before 35 --yes")?;
    wait_until("the source's log start offset", TIMEOUT, || {
        topic.offset(reader, "earliest").is_ok_and(|it| it == 35)
    })?;
    // The first records of this transaction are copied, but its marker is not.
    let unfinished: Vec<_> = std::iter::once("commit".to_owned())
        .chain((0..9).map(|it| format!("torn {it:x<300}")))
        .collect();
    let copied = topic.offset(driver, "latest")?;
    driver.call(&json!({"do": "transact", "topic": "orders", "transactions": [unfinished], "config": {"transactional.id": "orders"}}))?;
    wait_until("the import", TIMEOUT, || {
        topic.offset(reader, "latest").is_ok_and(|end| copied < end)
    })?;
    ottla(source.bootstrap(), "topic alter orders -c retention.ms=987654321")?;
    let has_config = |path: &std::path::PathBuf| {
        // The temporary file of an upload does not count.
        path.extension().is_some_and(|it| it == "jsonl")
            && std::fs::read_to_string(path).is_ok_and(|it| it.contains("987654321"))
    };
    wait_until("the config in the backup", TIMEOUT, || {
        files_below(&bucket.path().join("ottla-backups")).iter().any(has_config)
    })?;
    source.kill9()?;
    restore(&node, "")?;
    ensure!(ottla(node.bootstrap(), "config describe topic orders")?.contains("987654321"));
    topic.write(reader)?;
    let records =
        ottla(node.bootstrap(), "consume orders --from-beginning --read-committed --exit-at-end")?;
    ensure!(records.lines().eq(&topic.committed[18..]), "{records}");
    Ok(())
}

#[test]
fn copied_bucket_is_restored_without_touching_unrelated_topics() -> Result<()> {
    let bucket = TempDir::new("bucket")?;
    let mut source = Node::start(NodeKind::Ottla, with_authorizer(options(&bucket)))?;
    for topic in ["orders", "gone"] {
        ottla(
            source.bootstrap(),
            &format!("topic create {topic} -c remote.storage.enable=true -c local.retention.ms=1"),
        )?;
        run_ottla_at(source.bootstrap(), &["produce", topic], "one\n")?;
    }
    ottla(source.bootstrap(), "topic create plain")?;
    ottla(source.bootstrap(), "acl grant alice read --topic *")?;
    wait_until("the copies", TIMEOUT, || files_below(bucket.path()).len() == 6)?;
    wait_for_backup(&source, [("topics", 3), ("acls", 1), ("groups", 0)])?;
    ottla(source.bootstrap(), "topic delete gone --yes")?;
    let line = format!("tier restore {} gone --yes", source.properties_file().display());
    expect_failure(source.bootstrap(), &line, "deleted topics cannot be restored")?;
    source.stop()?;
    let copy = TempDir::new("copy")?;
    std::fs::rename(bucket.path(), copy.path().join("old"))?;

    let node = Node::start(NodeKind::Ottla, with_authorizer(options(&copy)))?;
    ottla(node.bootstrap(), "topic create plain")?;
    restore(&node, "orders plain --from old")?;
    ensure!(ottla(node.bootstrap(), "consume orders --from-beginning -n 1")? == "one\n");
    let acls = ottla(node.bootstrap(), "acl list")?;
    ensure!(acls.contains("orders") && !acls.contains("plain"), "{acls}");
    // A repeated restore still recognizes the topic once its imports have expired.
    ottla(node.bootstrap(), "topic alter orders -c retention.ms=1")?;
    wait_until("retention", TIMEOUT, || node.output_tail().contains("deleted remote segments"))?;
    ensure!(restore(&node, "orders --from old")?["topics"][0]["action"] == "skip");
    Ok(())
}

#[test]
fn read_only_topic_keeps_its_offsets_through_mistakes() -> Result<()> {
    let (bucket, away) = (TempDir::new("bucket")?, TempDir::new("away")?);
    let mut source = Node::start(NodeKind::Ottla, options(&bucket))?;
    let line = "topic create orders -c remote.storage.enable=true -c local.retention.ms=1";
    ottla(source.bootstrap(), line)?;
    run_ottla_at(source.bootstrap(), &["produce", "orders"], "one\n")?;
    wait_until("the copy", TIMEOUT, || files_below(bucket.path()).len() == 3)?;
    wait_for_backup(&source, [("topics", 1), ("acls", 0), ("groups", 0)])?;
    let backups = bucket.path().join("ottla-backups");
    let mut objects = files_below(bucket.path());
    objects.extend(files_below(&backups));
    let node = Node::start(NodeKind::Ottla, with_default_access(options(&bucket)))?;
    restore(&node, "--read-only")?;
    wait_for_backup(&node, [("topics", 1), ("acls", 0), ("groups", 0)])?;

    let line = format!("tier restore {} orders --yes", source.properties_file().display());
    expect_failure(source.bootstrap(), &line, "this cluster's own objects")?;
    ottla(node.bootstrap(), WITHOUT_ALTER)?;
    expect_failure(node.bootstrap(), "topic trim orders --before 99 --yes", "OFFSET_OUT_OF_RANGE")?;
    source.stop()?;
    // The directory `away` stands for the right bucket.
    let moved = |path: &std::path::PathBuf| away.path().join(path.file_name().unwrap_or_default());
    objects.iter().rev().try_for_each(|path| std::fs::rename(path, moved(path)))?;
    wait_until("the error", TIMEOUT, || node.output_tail().contains("nor a backup"))?;
    objects.iter().try_for_each(|path| std::fs::rename(moved(path), path))?;
    ensure!(ottla(node.bootstrap(), "consume orders --from-beginning --exit-at-end")? == "one\n");
    Ok(())
}

/// Everything is allowed until a resource has an ACL.
fn with_default_access(options: NodeOptions) -> NodeOptions {
    with_authorizer(options)
        .with_property("super.users", "")
        .with_property("allow.everyone.if.no.acl.found", "true")
}

/// The node's own requests are anonymous too.
const WITHOUT_ALTER: &str = "acl grant ANONYMOUS create describe cluster_action --cluster";

#[test]
fn importing_requires_the_alter_operation_on_the_cluster() -> Result<()> {
    let bucket = TempDir::new("bucket")?;
    let node = Node::start(NodeKind::Ottla, with_default_access(options(&bucket)))?;
    ottla(node.bootstrap(), WITHOUT_ALTER)?;
    let line = "topic create stolen -c remote.storage.enable=true -c ottla.tier.source=secret-AAAAAAAAAAAAAAAAAAAAAQ";
    expect_failure(node.bootstrap(), line, "Alter operation on the cluster")?;
    ottla(node.bootstrap(), "topic create own -c remote.storage.enable=true").map(drop)
}
