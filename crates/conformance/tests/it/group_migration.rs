//! `group.consumer.migration.policy` with kafka-clients: which members may join which groups, the errors for rejected
//! members, and the resulting group type. A randomized version is in crates/group/tests/it/migration.rs.

use std::time::Duration;

use anyhow::Result;
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::{NodeKind, NodeOptions, wait_until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The transitions that a migration policy allows.
struct Policy {
    name: &'static str,
    /// Whether a consumer-protocol member may join a classic group.
    allows_upgrade: bool,
    /// Whether a classic member may join a consumer group.
    allows_classic_members: bool,
    /// Whether the group reverts to classic when its last consumer-protocol member leaves.
    allows_downgrade: bool,
}

#[test]
fn bidirectional_policy_upgrades_and_downgrades() -> Result<()> {
    check_migration_policy(&Policy {
        name: "bidirectional",
        allows_upgrade: true,
        allows_classic_members: true,
        allows_downgrade: true,
    })
}

#[test]
fn upgrade_policy_never_downgrades() -> Result<()> {
    check_migration_policy(&Policy {
        name: "upgrade",
        allows_upgrade: true,
        allows_classic_members: true,
        allows_downgrade: false,
    })
}

#[test]
fn downgrade_policy_never_upgrades() -> Result<()> {
    check_migration_policy(&Policy {
        name: "downgrade",
        allows_upgrade: false,
        allows_classic_members: true,
        allows_downgrade: true,
    })
}

#[test]
fn disabled_policy_rejects_mixed_groups() -> Result<()> {
    check_migration_policy(&Policy {
        name: "disabled",
        allows_upgrade: false,
        allows_classic_members: false,
        allows_downgrade: false,
    })
}

fn check_migration_policy(policy: &Policy) -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with_property("group.consumer.migration.policy", policy.name)
        .with_property("group.consumer.heartbeat.interval.ms", "300")
        .with_property("group.consumer.min.heartbeat.interval.ms", "300")
        .with_property("group.consumer.assignment.interval.ms", "0")
        .with_property("group.initial.rebalance.delay.ms", "100");
    let mut setup = NodeFixture::start_with(options)?;
    setup.create_topic("t", 4)?;
    check_consumer_joins_classic_group(&mut setup, policy)?;
    check_classic_member_joins_consumer_group(&mut setup, policy)
}

fn check_consumer_joins_classic_group(setup: &mut NodeFixture, policy: &Policy) -> Result<()> {
    join(setup, "old", "was-classic", "classic")?;
    setup.wait_for_balance(&["old"], 4)?;
    wait_for_group_type(setup, "was-classic", "Classic")?;
    join(setup, "new", "was-classic", "consumer")?;
    if policy.allows_upgrade {
        setup.wait_for_balance(&["old", "new"], 4)?;
        wait_for_group_type(setup, "was-classic", "Consumer")?;
        setup.stop_member("new")?;
        wait_for_group_type(
            setup,
            "was-classic",
            if policy.allows_downgrade { "Classic" } else { "Consumer" },
        )?;
        if policy.allows_downgrade || NodeKind::under_test() == NodeKind::Ottla {
            // If the policy forbids the downgrade, Kafka leaves the departed member's partitions unassigned.
            setup.wait_for_balance(&["old"], 4)?;
        }
    } else {
        setup.wait_for_member_error("new", "GroupIdNotFoundException")?;
        wait_for_group_type(setup, "was-classic", "Classic")?;
        setup.wait_for_balance(&["old"], 4)?;
    }
    setup.stop_member("old")
}

fn check_classic_member_joins_consumer_group(
    setup: &mut NodeFixture,
    policy: &Policy,
) -> Result<()> {
    join(setup, "first", "was-consumer", "consumer")?;
    setup.wait_for_balance(&["first"], 4)?;
    wait_for_group_type(setup, "was-consumer", "Consumer")?;
    join(setup, "second", "was-consumer", "classic")?;
    if !policy.allows_classic_members {
        setup.wait_for_member_error("second", "InconsistentGroupProtocolException")?;
        wait_for_group_type(setup, "was-consumer", "Consumer")?;
        return setup.wait_for_balance(&["first"], 4);
    }
    setup.wait_for_balance(&["first", "second"], 4)?;
    wait_for_group_type(setup, "was-consumer", "Consumer")?;
    setup.stop_member("first")?;
    wait_for_group_type(
        setup,
        "was-consumer",
        if policy.allows_downgrade { "Classic" } else { "Consumer" },
    )?;
    if policy.allows_downgrade || NodeKind::under_test() == NodeKind::Ottla {
        setup.wait_for_balance(&["second"], 4)?;
    }
    // An empty group accepts members of either protocol, regardless of the policy.
    setup.stop_member("second")?;
    join(setup, "static", "was-consumer", "classic")?;
    setup.wait_for_balance(&["static"], 4)?;
    wait_for_group_type(setup, "was-consumer", "Classic")?;
    setup.stop_member("static")
}

/// Joins the group; the member called `static` gets a `group.instance.id`.
fn join(setup: &mut NodeFixture, member: &str, group: &str, protocol: &str) -> Result<()> {
    let mut config = json!({"group.protocol": protocol, "retry.backoff.ms": "50"});
    if protocol == "classic" {
        config["heartbeat.interval.ms"] = json!("300");
        config["session.timeout.ms"] = json!("20000");
    }
    if member == "static" {
        config["group.instance.id"] = json!("static");
    }
    let start = json!({"do": "member.start", "member": member, "group": group, "topics": ["t"], "config": config});
    setup.call(start).map(drop)
}

fn wait_for_group_type(setup: &mut NodeFixture, group: &str, expected: &str) -> Result<()> {
    let mut last = Value::Null;
    let found = wait_until("the group type", TIMEOUT, || {
        let groups = setup.call(json!({"do": "listGroups"})).unwrap_or_default();
        last = groups[group].clone();
        last["type"] == json!(expected)
    });
    found.map_err(|e| e.context(format!("{group} should be {expected}: {last}")))
}
