//! The dimensions that every request passes through: connections and ACLs.

use anyhow::{Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::{Value, json};

use super::harness::{Costs, Harness, len, poll};

pub(super) fn connections(count: u32) -> Result<Costs> {
    let mut harness = Harness::start(1, &[])?;
    let open = |harness: &mut Harness| {
        let connect = |_| {
            let mut client = harness.connect()?;
            client.call(("Metadata", 1), &json!({})).map(|_| client)
        };
        (0..count).map(connect).collect::<Result<Vec<_>>>()
    };
    let mut clients = harness.measure("connect", open)?;
    harness.measure("Metadata on each", |_| {
        clients.iter_mut().try_for_each(|client| client.call(("Metadata", 1), &json!({})).map(drop))
    })?;
    harness.measure_scrapes("connection_count")?;
    let remaining = harness.nodes[0].usage()?.open_files.saturating_sub(clients.len());
    harness.measure("disconnect", |harness| {
        drop(clients);
        poll("the sockets to be closed", || Ok(harness.nodes[0].usage()?.open_files <= remaining))
    })?;
    let _clients = open(&mut harness)?;
    harness.measure("clean shutdown", |harness| harness.stop(0))?;
    Ok(harness.costs)
}

pub(super) fn acls(count: u32) -> Result<Costs> {
    let authorizer =
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut harness = Harness::start(1, &[authorizer, ("super.users", "User:ANONYMOUS")])?;
    let mut client = harness.connect()?;
    // Each ACL allows one user to read a topic. Literal and prefixed patterns alternate.
    let pattern = |number: u32| (format!("t{number}"), 3 + number % 2);
    harness.measure("create each", |_| {
        (0..count).map(pattern).try_for_each(|(name, pattern_type)| {
            let acl = json!({
                "resourceType": 2, "resourceName": name, "resourcePatternType": pattern_type,
                "principal": "User:app", "host": "*", "operation": 3, "permissionType": 3,
            });
            client.call(("CreateAcls", 1), &json!({"creations": [acl]})).map(drop)
        })
    })?;
    let found = harness.measure("DescribeAcls", |_| count_acls(&mut client))?;
    ensure!(found == count, "the broker has {found} ACLs");
    harness.measure_restart_and_shutdown(|client| Ok(count_acls(client)? == count))?;
    harness.measure_snapshots()?;
    let mut client = harness.restart_with(&[])?;
    harness.measure("delete each", |_| {
        (0..count).map(pattern).try_for_each(|(name, pattern_type)| {
            let filters = [topic_filter(Some(&name), pattern_type)];
            let response = client.call(("DeleteAcls", 1), &json!({"filters": filters}))?;
            ensure!(
                len(&response["filterResults"][0]["matchingAcls"]) == 1,
                "unexpected result: {response}"
            );
            Ok(())
        })
    })?;
    ensure!(count_acls(&mut client)? == 0, "the broker still has ACLs");
    Ok(harness.costs)
}

/// The code that matches any pattern type, operation or permission type.
const ANY: u32 = 1;

fn topic_filter(name: Option<&str>, pattern_type: u32) -> Value {
    json!({
        "resourceTypeFilter": 2, "resourceNameFilter": name, "patternTypeFilter": pattern_type,
        "principalFilter": null, "hostFilter": null, "operation": ANY, "permissionType": ANY,
    })
}

fn count_acls(client: &mut JsonClient) -> Result<u32> {
    Ok(len(&client.call(("DescribeAcls", 1), &topic_filter(None, ANY))?["resources"]))
}
