//! Cross-key validation.
//!
//! These are the rules of Kafka's `KafkaConfig` and `GroupCoordinatorConfig`, in the same order and with the same
//! messages, followed by Ottla's own: a configured security feature must be supported.

use crate::{
    broker::{BrokerConfig, ClientAuth, IssuerConfig, SaslConfig, TlsConfig},
    reader::Reader,
    security_checks,
};

/// Records all rule violations in the reader.
pub(crate) fn check_cross_key_rules(config: &BrokerConfig, r: &mut Reader<'_>) {
    check_node_id(r);
    check_logs(r);
    check_replication(r);

    if config.roles.broker || config.roles.controller {
        check_quorum(config, r);
    }
    if config.roles.broker {
        check_advertised_listeners(config, r);
    }
    check_no_wildcard_advertised(config, r);

    check_network(r);
    for (kind, keys) in GROUP_BOUNDS {
        check_group_bounds(kind, keys, r);
    }
    check_groups(r);
    check_security(config, r);
}

fn check_node_id(r: &mut Reader<'_>) {
    let same = r.number("node.id") == r.number("broker.id");
    // A missing node.id has been reported already.
    r.require(same || !r.is_set("node.id"), || {
        "You must set `node.id` to the same value as `broker.id`.".to_owned()
    });
}

fn check_logs(r: &mut Reader<'_>) {
    let hour = 3_600_000;
    let roll = r.number_or_null("log.roll.ms").unwrap_or_else(|| r.number("log.roll.hours") * hour);
    r.require(roll >= 1, || "log.roll.ms must be greater than or equal to 1".to_owned());

    let jitter = r.number_or_null("log.roll.jitter.ms").unwrap_or(0);
    r.require(jitter >= 0, || "log.roll.jitter.ms must be greater than or equal to 0".to_owned());

    let retention = r
        .number_or_null("log.retention.ms")
        .or_else(|| r.number_or_null("log.retention.minutes"))
        .unwrap_or_else(|| r.number("log.retention.hours"));
    r.require(retention != 0, || {
        "log.retention.ms must be unlimited (-1) or, greater than or equal to 1".to_owned()
    });

    let threads = r.number("log.cleaner.threads").max(1);
    let is_large_enough = (1 << 20) < r.number("log.cleaner.dedupe.buffer.size") / threads;
    r.require(is_large_enough, || {
        "log.cleaner.dedupe.buffer.size must be at least 1MB per cleaner thread.".to_owned()
    });

    let lag_min = r.number("log.cleaner.min.compaction.lag.ms");
    let lag_max = r.number("log.cleaner.max.compaction.lag.ms");
    r.require(lag_min <= lag_max, || {
        format!(
            "conflict topic config setting min.compaction.lag.ms ({lag_min}) > \
             max.compaction.lag.ms ({lag_max})"
        )
    });
}

fn check_replication(r: &mut Reader<'_>) {
    let wait = r.number("replica.fetch.wait.max.ms");
    r.require(wait <= r.number("replica.socket.timeout.ms"), || {
        "replica.socket.timeout.ms should always be at least replica.fetch.wait.max.ms to \
         prevent unnecessary socket timeouts"
            .to_owned()
    });
    r.require(wait <= r.number("replica.lag.time.max.ms"), || {
        "replica.fetch.wait.max.ms should always be less than or equal to \
         replica.lag.time.max.ms to prevent frequent changes in ISR"
            .to_owned()
    });
}

fn check_quorum(config: &BrokerConfig, r: &mut Reader<'_>) {
    let quorum = &config.quorum;
    r.require(!quorum.voters.is_empty() || !quorum.bootstrap_servers.is_empty(), || {
        "If using process.roles, either controller.quorum.bootstrap.servers must contain the set \
         of bootstrap controllers or controller.quorum.voters must contain a parseable set of \
         controllers."
            .to_owned()
    });

    let id = config.node_id;
    let is_voter = quorum.voters.iter().any(|voter| voter.id == id);
    let voters = r.list("controller.quorum.voters").join(",");
    if config.roles.controller {
        r.require(quorum.voters.is_empty() || is_voter, || {
            format!(
                "If process.roles contains the 'controller' role, the node id {id} must be \
                 included in the set of voters controller.quorum.voters={voters}"
            )
        });
        check_controller_listeners(config, r);
    } else {
        r.require(!is_voter, || {
            format!(
                "If process.roles contains just the 'broker' role, the node id {id} must not be \
                 included in the set of voters controller.quorum.voters={voters}"
            )
        });
        r.require(!quorum.auto_join, || {
            "controller.quorum.auto.join.enable is only supported when process.roles contains \
             the 'controller' role."
                .to_owned()
        });
        check_broker_only_listeners(config, r);
    }
}

fn check_controller_listeners(config: &BrokerConfig, r: &mut Reader<'_>) {
    let listeners = &config.listeners;
    r.require(!listeners.advertised_controller.is_empty(), || {
        "controller.listener.names must contain at least one value appearing in the 'listeners' \
         configuration when running the KRaft controller role"
            .to_owned()
    });

    let all_defined = listeners
        .controller_names
        .iter()
        .all(|name| listeners.all.iter().any(|listener| listener.name == *name));
    r.require(all_defined, || {
        "controller.listener.names must only contain values appearing in the 'listeners' \
         configuration when running the KRaft controller role"
            .to_owned()
    });

    if config.roles.broker {
        return;
    }

    r.require(listeners.advertised_controller.len() == listeners.all.len(), || {
        "The listeners config must only contain KRaft controller listeners from \
         controller.listener.names when process.roles=controller"
            .to_owned()
    });

    let explicit = r.text("inter.broker.listener.name").map(|name| name.to_uppercase());
    let has_conflict = explicit.is_some_and(|name| listeners.is_controller(&name));
    r.require(!has_conflict, || {
        "controller.listener.names must not contain an explicitly set \
         inter.broker.listener.name configuration value when process.roles=controller"
            .to_owned()
    });
}

fn check_broker_only_listeners(config: &BrokerConfig, r: &mut Reader<'_>) {
    let listeners = &config.listeners;
    r.require(listeners.controller().next().is_none(), || {
        "controller.listener.names must not contain a value appearing in the 'listeners' \
         configuration when running KRaft with just the broker role"
            .to_owned()
    });
    for name in &listeners.controller_names {
        r.require(listeners.protocols.contains_key(name), || {
            format!(
                "Controller listener with name {name} defined in controller.listener.names not \
                 found in listener.security.protocol.map  (an explicit security mapping for each \
                 controller listener is required if listener.security.protocol.map is non-empty, \
                 or if there are security protocols other than PLAINTEXT in use)"
            )
        });
    }
}

fn check_advertised_listeners(config: &BrokerConfig, r: &mut Reader<'_>) {
    let listeners = &config.listeners;
    let names: Vec<&str> = listeners.advertised.iter().map(|l| l.name.as_str()).collect();
    r.require(!names.is_empty(), || {
        "There must be at least one broker advertised listener. Perhaps all listeners appear in \
         controller.listener.names?"
            .to_owned()
    });

    r.require(names.contains(&listeners.inter_broker.as_str()), || {
        format!(
            "inter.broker.listener.name must be a listener name defined in \
             advertised.listeners. The valid options based on currently configured listeners \
             are {}",
            names.join(",")
        )
    });

    let bound: Vec<&str> = listeners.all.iter().map(|l| l.name.as_str()).collect();
    r.require(names.iter().all(|name| bound.contains(name)), || {
        format!(
            "advertised.listeners listener names must be equal to or a subset of the ones \
             defined in listeners. Found {}. The valid options based on the current \
             configuration are {}",
            names.join(","),
            bound.join(",")
        )
    });
}

fn check_no_wildcard_advertised(config: &BrokerConfig, r: &mut Reader<'_>) {
    let listeners = &config.listeners;
    let all_advertised = listeners.advertised.iter().chain(&listeners.advertised_controller);
    let wildcard =
        all_advertised.clone().any(|listener| listener.host.as_deref() == Some("0.0.0.0"));
    r.require(!wildcard, || {
        "advertised.listeners cannot use the nonroutable meta-address 0.0.0.0. Use a routable IP \
         address."
            .to_owned()
    });
}

fn check_network(r: &mut Reader<'_>) {
    let queued = r.number("queued.max.request.bytes");
    r.require(queued <= 0 || r.number("socket.request.max.bytes") <= queued, || {
        "queued.max.request.bytes must be larger or equal to socket.request.max.bytes".to_owned()
    });

    let overrides = r.text("max.connections.per.ip.overrides").unwrap_or_default();
    r.require(r.number("max.connections.per.ip") != 0 || !overrides.is_empty(), || {
        "max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides \
         property is set."
            .to_owned()
    });

    let delay = r.number("connection.failed.authentication.delay.ms");
    let idle = r.number("connections.max.idle.ms");
    r.require(idle < 0 || delay < idle, || {
        format!(
            "connection.failed.authentication.delay.ms={delay} should always be less than \
             connections.max.idle.ms={idle} to prevent failed authentication responses from \
             timing out"
        )
    });
}

/// For each group type, the keys `group.TYPE.KEY` that are bounded by `group.TYPE.min.KEY` and `group.TYPE.max.KEY`.
const GROUP_BOUNDS: &[(&str, &[&str])] = &[
    ("consumer", &["heartbeat.interval.ms", "session.timeout.ms", "assignment.interval.ms"]),
    ("share", &["heartbeat.interval.ms", "session.timeout.ms", "assignment.interval.ms"]),
    ("streams", &["heartbeat.interval.ms", "session.timeout.ms", "assignment.interval.ms"]),
    ("share", &["record.lock.duration.ms", "delivery.count.limit", "partition.max.record.locks"]),
];

fn check_group_bounds(kind: &str, keys: &[&str], r: &mut Reader<'_>) {
    for key in keys {
        let name = format!("group.{kind}.{key}");
        let min = format!("group.{kind}.min.{key}");
        let max = format!("group.{kind}.max.{key}");
        for (upper, lower) in [(&max, &min), (&name, &min), (&max, &name)] {
            let holds = r.number(lower) <= r.number(upper);
            r.require(holds, || format!("{upper} must be greater than or equal to {lower}"));
        }
    }
}

fn check_groups(r: &mut Reader<'_>) {
    for kind in ["consumer", "share", "streams"] {
        let heartbeat = format!("group.{kind}.heartbeat.interval.ms");
        let session = format!("group.{kind}.session.timeout.ms");
        let holds = r.number(&heartbeat) < r.number(&session);
        r.require(holds, || format!("{heartbeat} must be less than {session}"));
    }

    let assignors = r.list("group.share.assignors").len();
    r.require(assignors == 1, || {
        format!("group.share.assignors must contain exactly one assignor, but found {assignors}")
    });

    let standby = r.number("group.streams.num.standby.replicas");
    r.require(standby <= r.number("group.streams.max.standby.replicas"), || {
        "group.streams.num.standby.replicas must be less than or equal to \
         group.streams.max.standby.replicas"
            .to_owned()
    });

    let protocols = r.list("group.coordinator.rebalance.protocols");
    r.require(protocols.iter().any(|protocol| protocol == "classic"), || {
        "Disabling the 'classic' protocol is not supported.".to_owned()
    });
}

/// Rejects settings that require an unsupported security feature, so that a node never runs unprotected.
fn check_security(config: &BrokerConfig, r: &mut Reader<'_>) {
    check_authorizer_class(r);
    check_early_start_listeners(config, r);

    let secured = &config.security.listeners;
    // Check only this node's listeners; other nodes configure their own mechanisms.
    let local = config.listeners.all.iter().filter_map(|local| secured.get_key_value(&local.name));
    for (name, listener) in local.filter(|(_, listener)| listener.protocol.has_sasl()) {
        check_sasl_mechanisms(name, &listener.sasl, r);
    }

    for (name, listener) in secured.iter().filter(|(_, listener)| listener.protocol.has_tls()) {
        check_trust_store(config, name, &listener.tls, r);
    }

    check_unsupported_features(config, r);
}

fn check_authorizer_class(r: &mut Reader<'_>) {
    let class = r.text("authorizer.class.name").unwrap_or_default();
    let built_in = ["StandardAuthorizer", "AclAuthorizer"];
    let is_built_in =
        security_checks::kafka_class_name(&class).is_some_and(|name| built_in.contains(&name));

    r.require(is_built_in || class.trim().is_empty(), || {
        format!(
            "authorizer.class.name {class} is a Java class, which cannot be loaded; refusing to start without \
             it. Only Kafka's org.apache.kafka.metadata.authorizer.StandardAuthorizer is built in"
        )
    });
}

fn check_early_start_listeners(config: &BrokerConfig, r: &mut Reader<'_>) {
    for name in r.list("early.start.listeners").iter().map(|name| name.to_uppercase()) {
        let listeners = &config.listeners;
        let exists =
            listeners.is_controller(&name) || listeners.all.iter().any(|it| it.name == name);
        r.require(exists, || {
            format!(
                "early.start.listeners contains listener {name}, but this is not contained in listeners or \
                 controller.listener.names"
            )
        });
    }
}

fn check_sasl_mechanisms(name: &str, sasl: &SaslConfig, r: &mut Reader<'_>) {
    r.require(!sasl.mechanisms.is_empty(), || {
        format!("listener {name} has no SASL mechanism enabled (sasl.enabled.mechanisms)")
    });
    if let Some(issuer) = &sasl.issuer {
        check_jwks_settings(name, issuer, r);
    }

    for mechanism in &sasl.mechanisms {
        r.require(security_checks::MECHANISMS.contains(&mechanism.as_str()), || {
            format!(
                "listener {name} enables {mechanism}, which Ottla does not support; refusing to start \
                 (sasl.enabled.mechanisms may contain {})",
                security_checks::MECHANISMS.join(", ")
            )
        });

        let has_jaas_config = mechanism != "GSSAPI" || sasl.jaas.contains_key(mechanism);
        r.require(has_jaas_config, || {
            let lower = name.to_lowercase();
            format!(
                "listener {name} enables GSSAPI, the default of sasl.enabled.mechanisms, but has no JAAS \
                 config for it: set listener.name.{lower}.gssapi.sasl.jaas.config, or enable other \
                 mechanisms instead"
            )
        });
    }
}

/// Rejects an empty trust store config if the listener verifies its peers.
fn check_trust_store(config: &BrokerConfig, name: &str, tls: &TlsConfig, r: &mut Reader<'_>) {
    let listeners = &config.listeners;
    let verifies_peers = tls.client_auth != ClientAuth::None
        || name == listeners.inter_broker
        || listeners.controller_names.iter().any(|controller| controller == name);
    let store = &tls.trust_store;
    if !verifies_peers || store.location.is_some() || store.certificates.is_some() {
        return;
    }

    let prefix = format!("listener.name.{}.", name.to_lowercase());
    let keys = ["ssl.truststore.location", "ssl.truststore.certificates"];
    let mut keys = keys.into_iter().flat_map(|key| [format!("{prefix}{key}"), key.to_owned()]);

    if let Some(key) = keys.find(|key| r.raw_values().contains_key(key)) {
        r.require(false, || {
            format!(
                "listener {name} has no trust store, because {key} is empty: set it, or remove it to trust \
                 the default CAs"
            )
        });
    }
}

fn check_unsupported_features(config: &BrokerConfig, r: &mut Reader<'_>) {
    let has_secured_listeners = !config.security.listeners.is_empty();

    for (name, text) in r.raw_values() {
        if let Some(feature) =
            security_checks::unsupported_feature(name, text, has_secured_listeners)
        {
            r.require(false, || {
                format!(
                    "{name} requires {feature}, which Ottla does not support; refusing to start"
                )
            });
        }
    }
}

/// Validates the JWKS settings. The URL is required, although Kafka would accept unverified tokens without one.
fn check_jwks_settings(listener: &str, issuer: &IssuerConfig, r: &mut Reader<'_>) {
    r.require(!issuer.keys_url.is_empty(), || {
        format!(
            "listener {listener} requires signed tokens but has no keys to verify them: set \
             sasl.oauthbearer.jwks.endpoint.url"
        )
    });
    r.require(!issuer.refresh.is_zero(), || {
        "sasl.oauthbearer.jwks.endpoint.refresh.ms must be greater than 0".to_owned()
    });
    r.require(issuer.retry_first <= issuer.retry_max, || {
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms must be greater than or equal to \
         sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"
            .to_owned()
    });
}
