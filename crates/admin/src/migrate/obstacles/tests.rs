//! The obstacles and steps for made-up inventories.

use super::super::fixtures::{cluster, configs, release};
use super::super::inventory::{NodeReport, TopicReport};
use super::super::mirrors::Refusal;
use super::super::plan::steps;
use super::*;

fn problems(obstacles: &[Obstacle]) -> Vec<&'static str> {
    obstacles.iter().map(|it| it.problem).collect()
}

fn report(inventory: &mut Inventory) -> &mut NodeReport {
    inventory.nodes[0].report.as_mut().unwrap()
}

#[test]
fn way_back_mirrors_the_way_there_and_the_leader_is_the_last_voter() {
    let order =
        |from, to| Vec::from_iter(steps(&cluster("cCcbb", from, ""), to).iter().map(|it| it.node));
    assert_eq!(order(Software::Kafka, Software::Ottla), [4, 5, 1, 3, 2]);
    assert_eq!(order(Software::Ottla, Software::Kafka), [1, 3, 2, 4, 5]);
    assert_eq!(order(Software::Ottla, Software::Ottla), [0; 0]);
}

#[test]
fn quorum_size_is_checked_only_while_a_voter_is_left_to_replace() {
    let check = |shape, software| problems(&to_ottla(&cluster(shape, software, "")));
    assert_eq!(check("Xxx", Software::Kafka), [""; 0]);
    assert_eq!(check("Xxxx", Software::Kafka), ["even_voters"]);
    assert_eq!(check("Cbbb", Software::Kafka), ["single_voter", "disk_unknown"]);
    assert_eq!(check("Xxxx", Software::Ottla), [""; 0]);
}

#[test]
fn repair_of_a_node_waits_only_for_what_makes_it_unsafe() {
    use Software::{Kafka, Ottla};
    // The nodes that are down, the one with a full disk, the node to repair, its target, and whether it is the only step.
    for (down, full, node, target, is_only_step, expected) in [
        (&[2][..], None, 2, Kafka, false, None),
        (&[2], Some(4), 2, Kafka, false, None),
        (&[], Some(2), 2, Kafka, true, Some("disk_full")),
        (&[], Some(2), 2, Ottla, true, Some("disk_full")),
        (&[4, 5], None, 4, Kafka, true, None),
        (&[4, 5], None, 4, Kafka, false, Some("node_unreachable")),
        (&[2, 4], None, 2, Kafka, true, None),
        (&[2, 3], None, 2, Kafka, true, Some("node_unreachable")),
        (&[2, 3], None, 2, Ottla, true, None),
        (&[3], None, 2, Ottla, true, Some("node_unreachable")),
    ] {
        let mut inventory = cluster("Xxxbb", if target == Kafka { Ottla } else { Kafka }, "");
        down.iter().for_each(|id: &usize| inventory.nodes[id - 1].report = Err("down".to_owned()));
        inventory.free_bytes.extend(full.map(|id| (NodeId(id), 0)));
        let mut found = check_restarts(&inventory, target).into_sorted();
        lower_for_repair(&mut found, &inventory, NodeId(node), target, is_only_step);
        let blocker = found.first().filter(|it| it.severity == Severity::Blocker);
        assert_eq!(blocker.map(|it| it.problem), expected, "{down:?} {full:?} {node} {target}");
        assert_eq!(problems(&found).contains(&"disk_full"), full.is_some());
    }
}

#[test]
fn full_disk_blocks_in_both_directions_until_its_node_is_replaced() {
    for (software, there, back) in [(Software::Kafka, 1, 0), (Software::Ottla, 0, 1)] {
        let mut inventory = cluster("Xxx", software, "");
        inventory.free_bytes = [(NodeId(1), MIN_FREE_BYTES), (NodeId(2), 0)].into();
        let count = |found: Vec<Obstacle>| {
            found.iter().filter(|it| it.problem == "disk_full" && it.affected == ["node 2"]).count()
        };
        assert_eq!((count(to_ottla(&inventory)), count(to_kafka(&inventory, None))), (there, back));
    }
}

#[test]
fn java_plugins_are_named_also_if_kafka_hides_other_values() {
    let secured = "listener.security.protocol.map=B:SASL_SSL,C:SSL ssl.keystore.location=/k ssl.keystore.password \
        sasl.enabled.mechanisms=PLAIN sasl.mechanism.inter.broker.protocol=PLAIN listener.name.b.plain.sasl.jaas.config";
    assert_eq!(problems(&to_ottla(&cluster("Xxx", Software::Kafka, secured))), ["config_hidden"]);
    for (key, problem) in [
        ("authorizer.class.name", "config_rejected"),
        ("principal.builder.class", "config_rejected"),
        ("create.topic.policy.class.name", "config_rejected"),
        ("alter.config.policy.class.name", "config_rejected"),
        ("client.quota.callback.class", "config_rejected"),
        ("group.consumer.assignors", "config_rejected"),
        ("listener.name.b.plain.sasl.server.callback.handler.class", "config_rejected"),
        ("sasl.login.callback.handler.class", "config_rejected"),
        ("ssl.engine.factory.class", "config_rejected"),
        ("metric.reporters", "plugin_ignored"),
        ("replica.selector.class", "plugin_ignored"),
    ] {
        let found =
            to_ottla(&cluster("Xxx", Software::Kafka, &format!("{secured} {key}=com.acme.Plugin")));
        let named = found.iter().find(|it| it.problem == problem && it.detail.contains(key));
        assert_eq!(named.map(|it| it.affected.len()), Some(3), "{key}: {found:?}");
    }
}

#[test]
fn authorizer_needs_super_users_on_the_controllers() {
    let authorizer =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let found = to_ottla(&cluster("Cccb", Software::Kafka, authorizer));
    assert_eq!(
        (problems(&found), found[0].affected.len()),
        (vec!["no_super_users", "disk_unknown"], 3)
    );
    let found = to_ottla(&cluster("Cccb", Software::Kafka, &format!("{authorizer} super.users")));
    assert_eq!(problems(&found), ["disk_unknown", "config_hidden", "super_users_unchecked"]);
}

#[test]
fn tiered_storage_blocks_only_without_the_configs_of_aivens_plugin() {
    let tiered =
        "remote.log.storage.system.enable=true remote.log.metadata.manager.listener.name=B";
    let check = |extra: &str| {
        problems(&to_ottla(&cluster("bbb", Software::Kafka, &format!("{tiered} {extra}"))))
    };
    let aiven = "remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager \
        rsm.config.storage.backend.class rsm.config.chunk.size";
    let authorizer =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    assert!(!check(aiven).contains(&"config_rejected") && check(aiven).contains(&"config_hidden"));
    assert!(check(&format!("{aiven} {authorizer}")).contains(&"tier_principal_unchecked"));
    let other =
        "remote.log.storage.manager.class.name=com.acme.Store rsm.config.storage.backend.class";
    assert!(check(other).contains(&"config_rejected") && check("").contains(&"config_rejected"));
}

#[test]
fn configs_of_an_earlier_migration_are_reported() {
    let inventory = cluster("Xxx", Software::Kafka, "ottla.maintenance.brokers");
    assert_eq!(problems(&to_ottla(&inventory)), ["ottla_config_set"]);
}

#[test]
fn releases_and_feature_levels_outside_the_supported_range_block() {
    let mut inventory = cluster("Xxx", Software::Kafka, "");
    report(&mut inventory).supported = release("3.8");
    report(&mut inventory).finalized.insert("acme.version".to_owned(), 1);
    assert_eq!(problems(&to_ottla(&inventory)), ["kafka_too_old", "feature_unsupported"]);
    let mut inventory = cluster("X", Software::Kafka, "");
    report(&mut inventory).finalized.insert(METADATA_VERSION.to_owned(), 14);
    assert_eq!(problems(&to_ottla(&inventory)), ["metadata_version_too_old", "single_voter"]);
}

#[test]
fn way_back_is_blocked_by_what_kafka_lacks() {
    let check = |inventory: &Inventory, name| problems(&to_kafka(inventory, Some(&release(name))));
    let mut inventory =
        cluster("Xxx", Software::Ottla, "ottla.version=0.1.2 ottla.http.listener=none");
    assert_eq!(check(&inventory, "4.3"), [""; 0]);
    assert_eq!(check(&inventory, "4.2"), ["feature_not_in_kafka"]);
    assert_eq!(problems(&to_kafka(&inventory, None)), ["kafka_version_unknown"]);
    let overrides = configs("ottla.tier.source=x ottla.durability=os");
    inventory.topics.push(TopicReport {
        name: "t".to_owned(),
        lacks_spare_replica: true,
        overrides,
    });
    assert_eq!(
        check(&inventory, "4.3"),
        ["restored_topic", "no_spare_replica", "topic_config_not_in_kafka"]
    );
    for (config, problem) in [
        ("ottla.tier.url=s3://bucket", "built_in_remote_store"),
        ("ottla.tier.url", "built_in_remote_store"),
        ("listener.name.b.ottla.ssl.crl.location=/crl", "certificate_revocation"),
        ("ottla.balancer.enable=true", "config_not_in_kafka"),
    ] {
        assert_eq!(check(&cluster("Xxx", Software::Ottla, config), "4.3"), [problem]);
    }
}

#[test]
fn schemas_topic_and_validation_are_named_in_both_directions() {
    let managed = ("_schemas", "ottla.schema.registry.managed=true");
    let external = ("_schemas", "cleanup.policy=compact");
    let confluent = (
        "t",
        "confluent.key.schema.validation=false confluent.value.schema.validation=true \
         confluent.value.subject.name.strategy=io.confluent.kafka.serializers.subject.RecordNameStrategy",
    );
    let counting =
        ("t", "redpanda.key.schema.id.validation=true ottla.schema.validation.action=count");
    let validation = "schema_validation_not_in_kafka";

    for (topics, there, back) in [
        (&[external][..], &["external_schema_registry"][..], &[][..]),
        (
            &[external, confluent],
            &["external_schema_registry", "schema_validation_source"],
            &[validation],
        ),
        (&[confluent], &["schema_validation_without_schemas"], &[validation]),
        (&[counting], &[], &[validation]),
        (&[counting, managed], &[], &["schema_registry_managed", validation]),
    ] {
        let inventory = |software| {
            let topics = topics.iter().map(|(name, overrides)| TopicReport {
                name: (*name).to_owned(),
                overrides: configs(overrides),
                ..TopicReport::default()
            });
            Inventory { topics: topics.collect(), ..cluster("Xxx", software, "") }
        };

        assert_eq!(problems(&to_ottla(&inventory(Software::Kafka))), there, "{topics:?}");
        let found = to_kafka(&inventory(Software::Ottla), Some(&release("4.3")));
        assert_eq!(problems(&found), back, "{topics:?}");
    }
}

#[test]
fn way_back_waits_for_mirrors_and_then_lowers_their_feature() {
    let check = |definitions, link, mirror_refusal| {
        let overrides = configs(link);
        let topics =
            vec![TopicReport { name: "t".to_owned(), overrides, ..TopicReport::default() }];
        let mut inventory =
            Inventory { topics, mirror_refusal, ..cluster("Xxx", Software::Ottla, definitions) };
        report(&mut inventory).finalized.insert(mirror::FEATURE.to_owned(), 1);

        // Not even a repair may start Kafka while the feature stays.
        let mut found = to_kafka(&inventory, Some(&release("4.3")));
        lower_for_repair(&mut found, &inventory, NodeId(1), Software::Kafka, true);
        Vec::from_iter(found.iter().map(|it| format!("{:?}: {}", it.severity, it.summary())))
    };
    let rejected = || Some(Refusal::Rejected("too early".to_owned()));
    let unchecked = Some(Refusal::Unchecked("node 2 is down".to_owned()));
    let promoted = "ottla.mirror.promoted=old:id:1 ottla.mirror.own.epoch=1";

    let definitions =
        "ottla.mirror.old.source=a:1 ottla.mirror.old.topics=t ottla.mirror.o.source=b:1";
    assert_eq!(
        check(definitions, "ottla.mirror.source=old:AAAAAAAAAAAAAAAAAAAAAA:1", rejected()),
        ["Blocker: Kafka cannot run mirror o", "Blocker: Kafka cannot run mirror old (t)"]
    );
    assert_eq!(check("", promoted, rejected()), ["Blocker: too early"]);
    assert_eq!(
        check("", promoted, unchecked),
        ["Blocker: ottla.mirror.version cannot be lowered: node 2 is down"]
    );
    assert_eq!(
        check("ottla.mirror.secrets.dir=/etc", promoted, None),
        [
            "Warning: Kafka ignores ottla.mirror.secrets.dir (node 1, node 2, node 3)",
            "Warning: ottla.mirror.version will be lowered to 0 first"
        ]
    );
}
