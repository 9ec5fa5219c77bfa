//! Tests that load complete configurations: which are accepted, which are rejected, and which produce notices.

use ottla_config::{Input, NoLookup, Scope, explain, load, settings_of, table};

/// Builds an input from file contents, optionally followed by `---` and `env NAME=VALUE`, `override KEY=VALUE` or
/// `strict` lines.
fn input(script: &str) -> Input {
    let (file, rest) = script.split_once("---\n").unwrap_or((script, ""));
    let mut input = Input::default();
    if !file.is_empty() {
        input.file = Some(("f".to_owned(), file.to_owned()));
    }
    for line in rest.lines() {
        let (kind, pair) = line.split_once(' ').unwrap_or((line, ""));
        let pair = pair.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        match kind {
            "env" => input.env.extend(pair),
            "override" => input.overrides.extend(pair),
            "strict" => input.strict = true,
            other => panic!("{other}"),
        }
    }
    input
}

/// Loads the configuration that `script` describes (see `input`). Returns its listeners and notices, or its errors.
fn load_and_summarize(script: &str) -> String {
    let mut out = String::new();
    match load(&input(script), &NoLookup) {
        Ok(loaded) => {
            let listeners = &loaded.config.listeners;
            for listener in &listeners.all {
                out.push_str(&format!("listen {listener}\n"));
            }
            let advertised = listeners.advertised.iter().chain(&listeners.advertised_controller);
            for listener in advertised {
                out.push_str(&format!("advertise {listener}\n"));
            }
            for notice in &loaded.notices {
                out.push_str(&format!("note {notice}\n"));
            }
        }
        Err(rejected) => {
            for problem in &rejected.problems {
                out.push_str(&format!("! {problem}\n"));
            }
        }
    }
    out
}

const COMBINED: &str = "\
process.roles=broker,controller
node.id=1
controller.listener.names=CONTROLLER
controller.quorum.voters=1@localhost:9093
";

const KAFKA_DEFAULT_FILE: &str = "\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=2
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";

#[test]
fn table_contains_every_kafka_4_4_key() {
    let is_ottla_key = |name: &str| name.starts_with("ottla.");
    assert_eq!(table::broker_keys().filter(|key| !is_ottla_key(key.name)).count(), 379);
    let mut names: Vec<_> = table::broker_keys().map(|key| key.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), table::broker_keys().count());
    assert_eq!(
        table::TOPIC.iter().filter(|key| !is_ottla_key(key.name) && !key.internal).count(),
        37
    );
    assert_eq!(table::GROUP.iter().filter(|key| !is_ottla_key(key.name)).count(), 27);
    for keys in [table::TOPIC, table::GROUP, table::CLIENT_METRICS] {
        assert!(keys.is_sorted_by_key(|key| key.name));
    }
    for key in table::TOPIC.iter().chain(table::GROUP) {
        for synonym in key.synonyms {
            let broker = table::broker_key(synonym.name);
            assert!(broker.is_some(), "{} -> {}", key.name, synonym.name);
        }
        // KIP-226: a topic config's first broker synonym can be updated dynamically.
        if let Some(first) = key.synonyms.first().filter(|_| table::topic_key(key.name).is_some()) {
            let scope = table::broker_key(first.name).map(|key| key.scope);
            assert_eq!(scope, Some(Scope::ClusterWide), "{}", first.name);
        }
    }
    assert!(table::broker_keys().all(|key| key.doc.ends_with('.') && key.doc.len() < 130));
}

#[test]
fn empty_config_yields_combined_node_on_loopback() {
    assert_eq!(
        load_and_summarize(""),
        "\
listen PLAINTEXT://127.0.0.1:9092
listen CONTROLLER://127.0.0.1:9093
advertise PLAINTEXT://127.0.0.1:9092
advertise CONTROLLER://127.0.0.1:9093
note no configuration file: running as a combined broker and controller on loopback, with replication factor 1 for internal topics
"
    );
    let config = load(&input(""), &NoLookup).unwrap().config;
    assert_eq!(config.groups.offsets_topic.replication_factor, 1);
    assert_eq!(config.quorum.bootstrap_servers[0].to_string(), "127.0.0.1:9093");
    assert_eq!(config.dirs.log_dirs, ["data"]);
    assert_eq!(config.http_listener.unwrap().to_string(), "127.0.0.1:9404");
    assert_eq!(config.network.listen_backlog, None);
}

#[test]
fn overrides_replace_built_in_defaults() {
    let script = "---\noverride listeners=PLAINTEXT://:1,CONTROLLER://:2\noverride log.dir=x\n";
    let config = load(&input(script), &NoLookup).unwrap().config;
    assert_eq!(config.quorum.bootstrap_servers[0].to_string(), "127.0.0.1:2");
    assert_eq!(config.dirs.log_dirs, ["x"]);
    let script = "---\noverride socket.listen.backlog.size=50\n";
    let config = load(&input(script), &NoLookup).unwrap().config;
    assert_eq!(
        config.network.listen_backlog,
        Some(50),
        "an explicit value applies even if it equals the default"
    );
}

#[test]
fn container_is_configured_by_environment_only() {
    let output = load_and_summarize(
        "---
env KAFKA_PROCESS_ROLES=broker,controller
env KAFKA_NODE_ID=1
env KAFKA_LISTENERS=PLAINTEXT://:9092,BROKER://:9093,CONTROLLER://:9094
env KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://host:32768,BROKER://abc:9093
env KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
env KAFKA_INTER_BROKER_LISTENER_NAME=BROKER
env KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
env KAFKA_CONTROLLER_QUORUM_VOTERS=1@abc:9094
env KAFKA_HEAP_OPTS=-Xmx1g
",
    );
    assert_eq!(
        output,
        "\
listen PLAINTEXT://:9092
listen BROKER://:9093
listen CONTROLLER://:9094
advertise PLAINTEXT://host:32768
advertise BROKER://abc:9093
advertise CONTROLLER://abc:9094
"
    );
}

#[test]
fn apache_image_variables_configure_separate_controllers_and_brokers() {
    let common = "env KAFKA_CONTROLLER_QUORUM_VOTERS=1@controller-1:9093,2@controller-2:9093
env KAFKA_INTER_BROKER_LISTENER_NAME=PLAINTEXT
env KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
env KAFKA_LOG_DIRS=/tmp/kraft-combined-logs
env CLUSTER_ID=4L6g3nShT-eMCtK--X86sw
";
    let controller = format!(
        "---\n{common}env KAFKA_NODE_ID=1\nenv KAFKA_PROCESS_ROLES=controller\nenv KAFKA_LISTENERS=CONTROLLER://:9093\n"
    );
    assert_eq!(
        load_and_summarize(&controller),
        "listen CONTROLLER://:9093\nadvertise CONTROLLER://controller-1:9093\n"
    );
    let broker = format!(
        "---\n{common}env KAFKA_NODE_ID=4\nenv KAFKA_PROCESS_ROLES=broker
env KAFKA_LISTENERS=PLAINTEXT://:19092,PLAINTEXT_HOST://:9092
env KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
env KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka-1:19092,PLAINTEXT_HOST://localhost:29092
"
    );
    let addresses = "listen PLAINTEXT://:19092\nlisten PLAINTEXT_HOST://:9092\n\
                     advertise PLAINTEXT://kafka-1:19092\nadvertise PLAINTEXT_HOST://localhost:29092\n";
    assert_eq!(load_and_summarize(&broker), addresses);
}

#[test]
fn bitnami_and_zookeeper_era_variables_are_accepted() {
    let bitnami = "---
env KAFKA_CFG_PROCESS_ROLES=controller,broker
env KAFKA_CFG_NODE_ID=0
env KAFKA_BROKER_ID=0
env KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093
env KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
env KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@kafka:9093
env KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER
env KAFKA_KRAFT_CLUSTER_ID=abcdefghijklmnopqrstuv
env KAFKA_ENABLE_KRAFT=yes
";
    let all_interfaces =
        "listen PLAINTEXT://:9092\nlisten CONTROLLER://:9093\nadvertise PLAINTEXT://:9092\n";
    assert!(
        load_and_summarize(bitnami).starts_with(all_interfaces),
        "{}",
        load_and_summarize(bitnami)
    );
    assert!(!load_and_summarize(bitnami).contains("unknown"), "{}", load_and_summarize(bitnami));
    assert_eq!(
        load_and_summarize(&bitnami.replace("CONTROLLER://:9093", "CONTROLLER://:x"))
            .lines()
            .next(),
        Some(
            "! environment variable KAFKA_CFG_LISTENERS: Invalid value CONTROLLER://:x for configuration listeners: \
             expected NAME://host:port"
        )
    );
    let missing = load_and_summarize(
        &bitnami.replace("env KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER\n", ""),
    );
    assert!(
        missing.contains("! environment variable KAFKA_CONTROLLER_LISTENER_NAMES: Missing"),
        "{missing}"
    );
    let secure =
        load_and_summarize(&bitnami.replace(",PLAINTEXT:PLAINTEXT", ",PLAINTEXT:SASL_SSL"));
    assert!(secure.contains("listener PLAINTEXT enables GSSAPI, the default of"), "{secure}");
    let both = "---\nenv KAFKA_NUM_PARTITIONS=2\nenv KAFKA_CFG_NUM_PARTITIONS=3\n";
    assert!(
        load_and_summarize(both).contains("both set num.partitions; KAFKA_NUM_PARTITIONS is used"),
        "{}",
        load_and_summarize(both)
    );

    let zookeeper = "---
env KAFKA_BROKER_ID=1
env KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181
env KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
env KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://broker:9093,PLAINTEXT_HOST://localhost:9092
env KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1
env KAFKA_LISTENERS=
";
    let output = load_and_summarize(zookeeper);
    let expected = "listen PLAINTEXT://:9093\nlisten PLAINTEXT_HOST://:9092\nlisten CONTROLLER://127.0.0.1:9094\n\
              advertise PLAINTEXT://broker:9093\nadvertise PLAINTEXT_HOST://localhost:9092\n";
    assert!(output.starts_with(expected) && !output.contains("on loopback"), "{output}");
    for multi_broker_setting in
        ["env KAFKA_BROKER_ID=2", "env KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=3"]
    {
        let output = load_and_summarize(&format!("{zookeeper}{multi_broker_setting}\n"));
        assert!(output.starts_with("! environment variable KAFKA_ZOOKEEPER_CONNECT: "), "{output}");
    }
    let older = "---\nenv KAFKA_ZOOKEEPER_CONNECT=z\nenv KAFKA_ADVERTISED_HOST_NAME=kafka\nenv KAFKA_PORT=tcp://10.0.0.1:9092\n";
    let expected = "listen PLAINTEXT://:9092\nlisten CONTROLLER://127.0.0.1:9093\nadvertise PLAINTEXT://kafka:9092\n";
    assert!(load_and_summarize(older).starts_with(expected), "{}", load_and_summarize(older));
}

#[test]
fn misspelled_critical_key_prevents_startup() {
    let assert_suggests = |line: &str, key: &str| {
        let output = load_and_summarize(&format!("{COMBINED}{line}\n"));
        let name = line.split('=').next().unwrap();
        assert!(
            output.contains(&format!("! f:5: unknown key {name}; did you mean {key}?")),
            "{line}: {output}"
        );
    };
    assert_suggests("listener=PLAINTEXT://:9192", "listeners");
    assert_suggests("Listners=PLAINTEXT://:9192", "listeners");
    assert_suggests("KAFKA_LISTENERS=PLAINTEXT://:9192", "listeners");
    assert_suggests("advertised.listener=PLAINTEXT://:9192", "advertised.listeners");
    assert_suggests("log.dris=/data", "log.dirs");
    assert_suggests(
        "listener.security.protocols.map=PLAINTEXT:SSL",
        "listener.security.protocol.map",
    );
    // A misspelling is only a notice if the correct key is also set, or if it may be another program's variable.
    let with_correct_key = "listeners=PLAINTEXT://a:1,CONTROLLER://a:2\nlistener=x\nport=1\n---\nenv KAFKA_LISTENERR=x\n";
    let output = load_and_summarize(&format!("{COMBINED}{with_correct_key}"));
    assert!(output.contains("note f:6: unknown key listener; did you mean listeners?"), "{output}");
    assert!(
        output.contains("note f:7: port has no effect: it was removed in Kafka 3.0"),
        "{output}"
    );
    let quoted = load_and_summarize(&format!("{COMBINED}log.dirs=\"/data\"\n"));
    assert!(quoted.contains("! f:5:") && quoted.contains("remove the quotes"), "{quoted}");
    let listeners = "\"PLAINTEXT://:9092,CONTROLLER://:9093\"";
    let quoted = load_and_summarize(&format!("{COMBINED}---\nenv KAFKA_LISTENERS={listeners}\n"));
    let first = quoted.lines().next().unwrap();
    assert!(first.contains("KAFKA_LISTENERS") && first.contains("remove the quotes"), "{quoted}");
    let commented = load_and_summarize(&format!("{COMBINED}log.dirs=/data # the large disk\n"));
    assert!(commented.contains("note f:5: log.dirs: the text after # is part"), "{commented}");
}

#[test]
fn removed_keys_are_notices_even_in_strict_mode() {
    for key in [
        "controlled.shutdown.max.retries",
        "zookeeper.set.acl",
        "password.encoder.secret",
        "reserved.broker.max.id",
    ] {
        let output = load_and_summarize(&format!("{COMBINED}{key}=1\n---\nstrict\n"));
        assert!(output.contains(&format!("note f:5: {key} has no effect: ")), "{output}");
    }
}

#[test]
fn settings_can_be_explained_despite_invalid_lines() {
    let script = format!("{COMBINED}num.partitions=613\nlog.retention.ms=7d\nbroker.rack=\\u12\n");
    let settings = settings_of(&input(&script), &NoLookup);
    let text = |key| explain(key, Some(&settings)).unwrap();
    assert!(text("num.partitions").contains("  set to      613 (f:5)\n"));
    assert!(text("log.retention.ms").contains("  invalid     Invalid value 7d for"));
}

#[test]
fn kafka_default_server_properties_is_accepted() {
    let output = load_and_summarize(KAFKA_DEFAULT_FILE);
    assert!(
        output.starts_with("listen PLAINTEXT://:9092\nlisten CONTROLLER://:9093\n"),
        "{output}"
    );
    assert!(
        output.contains("note f:9: num.network.threads has no effect: each connection is a task")
    );
    assert_eq!(output.matches("has no effect").count(), 1, "{output}");
    assert!(!output.contains("unknown"), "{output}");
}

#[test]
fn a_file_without_listeners_stays_on_loopback() {
    assert_eq!(
        load_and_summarize(COMBINED),
        "\
listen PLAINTEXT://127.0.0.1:9092
listen CONTROLLER://127.0.0.1:9093
advertise PLAINTEXT://127.0.0.1:9092
advertise CONTROLLER://127.0.0.1:9093
note listeners is not set: listening on PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093 only; set listeners to accept connections from other machines
"
    );
}

#[test]
fn later_sources_take_precedence() {
    let script = format!(
        "{COMBINED}num.partitions=2\nnum.partitions=3\n---\nenv KAFKA_NUM_PARTITIONS=4\n\
         override num.partitions=5\n"
    );
    let loaded = load(&input(&script), &NoLookup).unwrap();
    assert_eq!(loaded.config.topics.partitions, 5);
    assert_eq!(
        format!("{:?}", loaded.settings.get("num.partitions").unwrap()),
        "\"5\" (--override)"
    );
    assert!(
        load_and_summarize(&script)
            .contains("note f:6: num.partitions is set more than once; the last line is used")
    );
}

#[test]
fn unknown_and_removed_keys_are_reported() {
    let script = format!(
        "{COMBINED}listeners=PLAINTEXT://a:1,CONTROLLER://a:2\nnum.partitons=1\nzookeeper.connect=x\n"
    );
    let output = load_and_summarize(&script);
    assert!(
        output.contains("note f:6: unknown key num.partitons; did you mean num.partitions?"),
        "{output}"
    );
    assert!(
        output.contains("note f:7: zookeeper.connect has no effect: ZooKeeper mode"),
        "{output}"
    );
    assert_eq!(
        load_and_summarize(&format!("{script}---\nstrict\n")),
        "! f:6: unknown key num.partitons; did you mean num.partitions?\n"
    );
}

#[test]
fn unsupported_security_feature_prevents_startup() {
    for (line, expected) in [
        ("authorizer.clas.name=com.acme.Authorizer", "did you mean authorizer.class.name?"),
        ("authorizer=com.acme.Authorizer", "did you mean authorizer.class.name?"),
        ("authorizer.class=com.acme.Authorizer", "did you mean authorizer.class.name?"),
        (
            "authorizer.class=\"com.acme.Authorizer\"\nauthorizer.class.name=",
            "authorizer.class.name?",
        ),
        ("listener.name.a.authorizer.class.name=com.acme.Rules", "authorizer.class.name?"),
        ("principal.builder=com.acme.Builder", "principal.builder.class?"),
        ("principal.builder.class=kafka.acme.DefaultKafkaPrincipalBuilder", "Java classes"),
        ("principal.builder.class=com.acme.Builder", "Java classes"),
        ("listener.name.plaintext.principal.builder.class=com.acme.Builder", "Java classes"),
        ("create.topic.policy.class.name=com.acme.Policy", "policy plug-ins"),
        ("authorizer.class.name=com.acme.Authorizer", "Java class"),
    ] {
        let output = load_and_summarize(&format!("{COMBINED}{line}\n"));
        assert!(output.contains("! f:5:") && output.contains(expected), "{line}: {output}");
        assert!(!output.contains("secret;") && !output.contains("=secret"), "{output}");
    }
    let output = load_and_summarize(&format!(
        "{COMBINED}---\nenv KAFKA_AUTHORIZER_CLASS=com.acme.Authorizer\n"
    ));
    assert!(output.contains('!') && output.contains("authorizer.class.name?"), "{output}");
    let map = "listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT";
    let secured = format!(
        "{COMBINED}listeners=SASL_SSL://:1,CONTROLLER://:2\n{map}\ninter.broker.listener.name=SASL_SSL\n"
    );
    let output = load_and_summarize(&secured);
    assert!(output.contains("listener SASL_SSL enables GSSAPI, the default of"), "{output}");
    let custom = load_and_summarize(&format!("{secured}sasl.enabled.mechanisms=MINE\n"));
    assert!(
        custom.contains("listener SASL_SSL enables MINE, which Ottla does not support"),
        "{custom}"
    );
    let with_plain = format!("{secured}sasl.enabled.mechanisms=PLAIN\n");
    assert!(!load_and_summarize(&with_plain).contains('!'), "{}", load_and_summarize(&with_plain));
    let java =
        load_and_summarize(&format!("{with_plain}ssl.engine.factory.class=com.acme.Engine\n"));
    assert!(java.contains("ssl.engine.factory.class requires loading Java classes"), "{java}");
    assert!(
        !load_and_summarize(&format!("{with_plain}rest.extension=com.acme.RestAuthorizer\n"))
            .contains('!')
    );
    for line in [
        "listener.name.a.ssl.client.auht=required\nssl.client.auth=none",
        "sasl.oauthbearer.jwks.endpoint=file:/keys",
        "---\nenv KAFKA_TLS_CLIENT_AUTH=required",
    ] {
        let output = load_and_summarize(&format!("{with_plain}{line}\n"));
        assert!(output.starts_with('!') && output.contains("did you mean"), "{line}: {output}");
        assert!(
            !load_and_summarize(&format!("{COMBINED}{line}\n")).contains('!'),
            "{line} without TLS or SASL"
        );
    }
    let builder = "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";
    let output = load_and_summarize(&format!(
        "{with_plain}listener.name.sasl_ssl.principal.builder.class={builder}\n"
    ));
    assert!(!output.contains("principal.builder"), "{output}");
    let upper = load_and_summarize(&format!(
        "{with_plain}listener.name.sasl_ssl.PLAIN.sasl.jaas.config=a;\n"
    ));
    assert!(upper.contains("PLAIN is not the lower-case name"), "{upper}");
    for line in [
        "expected.issuer=https://a",
        "expected.audience=kafka",
        "jwt.validator.class=org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
    ] {
        let output = load_and_summarize(&format!(
            "{secured}sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.{line}\n"
        ));
        assert!(output.contains("has no keys to verify them"), "{line}: {output}");
    }
    let handler = "sasl.server.callback.handler.class";
    for (key, class, is_built_in) in [
        ("ssl.engine.factory.class".to_owned(), "ssl.DefaultSslEngineFactory", true),
        ("sasl.login.class".to_owned(), "authenticator.DefaultLogin", true),
        (handler.replace("server", "client"), "authenticator.SaslClientCallbackHandler", true),
        (
            handler.replace("server", "login"),
            "authenticator.AbstractLogin$DefaultLoginCallbackHandler",
            true,
        ),
        (handler.to_owned(), "plain.internals.PlainServerCallbackHandler", true),
        (
            format!("listener.name.sasl_ssl.OAUTHBEARER.{handler}"),
            "oauthbearer.OAuthBearerValidatorCallbackHandler",
            false,
        ),
        (
            format!("listener.name.sasl_plaintext.plain.{handler}"),
            "plain.internals.PlainServerCallbackHandler",
            true,
        ),
        (
            format!("listener.name.sasl_plaintext.oauthbearer.{handler}"),
            "plain.internals.PlainServerCallbackHandler",
            false,
        ),
    ] {
        let output = load_and_summarize(&format!(
            "{with_plain}{key}=org.apache.kafka.common.security.{class}\n"
        ));
        assert_eq!(!output.contains("loading Java classes"), is_built_in, "{key}: {output}");
    }
}

#[test]
fn exposed_http_listener_without_authentication_is_reported() {
    let load_with = |lines: &str| load_and_summarize(&format!("{COMBINED}{lines}"));
    let open = "ottla.http.listener=0.0.0.0:9404\n";
    assert!(load_with(open).contains("set ottla.http.token.file"), "{}", load_with(open));
    for quiet in ["", "ottla.http.listener=[::1]:9404\n", "ottla.http.listener=none\n"] {
        assert!(!load_with(quiet).contains("ottla.http"), "{quiet}: {}", load_with(quiet));
    }
    let with_auth = format!("{open}ottla.http.token=hush\n");
    assert!(!load_with(&with_auth).contains("ottla.http"), "{}", load_with(&with_auth));
    let both_set = load_with(&format!("{with_auth}ottla.http.token.file=/t\n"));
    assert!(both_set.contains("mutually exclusive") && !both_set.contains("hush"), "{both_set}");
    let password_only = load_with("ottla.http.ssl.keystore.password=hush\n");
    assert!(password_only.contains("require ottla.http.ssl.keystore.location"), "{password_only}");
}

#[test]
fn unused_security_keys_are_accepted_and_reported_once() {
    let silent = [
        "authorizer.class.name=",
        "ssl.client.auth=none",
        "ssl.protocol=TLSv1.3",
        "sasl.enabled.mechanisms=",
        "remote.log.storage.system.enable=false",
        "principal.builder.class=org.apache.kafka.common.security.auth.DefaultPrincipalBuilder",
        "group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor,uniform",
    ];
    let reported = [
        ("super.users", "User:admin"),
        ("allow.everyone.if.no.acl.found", "true"),
        ("ssl.endpoint.identification.algorithm", "HTTPS2"),
        ("ssl.secure.random.implementation", "SHA1PRNG"),
        ("ssl.keystore.password", "hush"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.kerberos.min.time.before.relogin", "5"),
        ("sasl.oauthbearer.jwks.endpoint.url", "http://hush"),
        ("delegation.token.secret.key", "hush"),
        ("listener.name.plaintext.ssl.client.auth", "required"),
    ];
    for line in silent {
        let output = load_and_summarize(&format!("{COMBINED}{line}\n"));
        assert!(!output.contains('!') && !output.contains("no effect"), "{line}: {output}");
    }
    for (key, value) in reported {
        let output = load_and_summarize(&format!("{COMBINED}{key}={value}\n"));
        let notice = format!(
            "note no effect while listeners are PLAINTEXT and there is no authorizer: {key}\n"
        );
        assert!(output.contains(&notice) && !output.contains("hush"), "{key}: {output}");
    }
    let classes = "group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor,uniform,range";
    let config = load(&input(&format!("{COMBINED}{classes}\n")), &NoLookup).unwrap().config;
    assert_eq!(config.groups.consumer.assignors, ["range", "uniform"]);
}

#[test]
fn cross_key_violations_are_rejected() {
    let base = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=C\n";
    for (lines, expected) in [
        ("", "either controller.quorum.bootstrap.servers must contain"),
        ("controller.quorum.voters=2@h:1", "the node id 1 must be included in the set of voters"),
        ("controller.quorum.voters=1", "should be in the form `{id}@{host}:{port}`"),
        ("broker.id=2", "You must set `node.id` to the same value as `broker.id`."),
        ("listeners=PLAINTEXT://:1", "must only contain values appearing in the 'listeners'"),
        ("listeners=PLAINTEXT://:1,C://:1", "Each listener must have a different port"),
        ("listeners=PLAINTEXT://:1,C://:2,C://:3", "Each listener must have a different name"),
        ("listeners=A://:1,C://:2", "No security protocol defined for listener A"),
        ("listeners=C://:2", "There must be at least one broker advertised listener."),
        ("listeners=nonsense", "expected NAME://host:port"),
        ("advertised.listeners=PLAINTEXT://0.0.0.0:1", "nonroutable meta-address 0.0.0.0"),
        (
            "advertised.listeners=SSL://h:1",
            "must be a listener name defined in advertised.listeners",
        ),
        ("inter.broker.listener.name=X", "not found in listener.security.protocol.map."),
        (
            "inter.broker.listener.name=PLAINTEXT\nsecurity.inter.broker.protocol=PLAINTEXT",
            "Only one of inter.broker.listener.name and",
        ),
        ("listener.security.protocol.map=A:B", "Invalid security protocol `B`"),
        ("log.retention.ms=0", "log.retention.ms must be unlimited (-1) or"),
        ("replica.fetch.wait.max.ms=40000", "replica.socket.timeout.ms should always be at least"),
        ("queued.max.request.bytes=5", "queued.max.request.bytes must be larger or equal"),
        ("max.connections.per.ip=0", "can be set to zero only if"),
        ("max.connections.per.ip.overrides=a", "each entry should be in the form host:count"),
        ("connections.max.idle.ms=50", "to prevent failed authentication responses"),
        ("cordoned.log.dirs=/x", "All entries in cordoned.log.dirs must be present"),
        ("group.consumer.session.timeout.ms=1", "must be greater than or equal to"),
        ("group.coordinator.rebalance.protocols=consumer", "Disabling the 'classic' protocol"),
        ("offsets.topic.compression.codec=9", "Unknown compression type id: 9"),
        ("num.partitions=many", "! f:4: Invalid value many for configuration num.partitions"),
        ("ottla.durability=maybe", "String must be one of: fsync, os"),
        ("ottla.http.listener=nowhere", "must be none or host:port"),
        ("broker.rack=${env:NOPE}", "environment variable NOPE is not set"),
        ("broker.rack=\\u12", "! f:4: line 4: a \\u escape"),
    ] {
        let output = load_and_summarize(&format!("{base}{lines}\n"));
        assert!(output.contains(expected) && output.starts_with('!'), "{lines}: {output}");
    }
}

#[test]
fn single_role_nodes_are_validated() {
    let broker = "process.roles=broker\nnode.id=2\ncontroller.listener.names=C\n\
                  controller.quorum.voters=1@h:1\nlisteners=PLAINTEXT://b:1\n";
    assert_eq!(load_and_summarize(broker), "listen PLAINTEXT://b:1\nadvertise PLAINTEXT://b:1\n");
    let controller = "process.roles=controller\nnode.id=1\ncontroller.listener.names=C\n\
                      controller.quorum.voters=1@h:1\nlisteners=C://:1\n";
    assert_eq!(load_and_summarize(controller), "listen C://:1\nadvertise C://h:1\n");
    for (lines, expected) in [
        (format!("{broker}node.id=1\n"), "must not be included in the set of voters"),
        (
            format!("{broker}listeners=PLAINTEXT://b:1,C://:2\n"),
            "must not contain a value appearing",
        ),
        (format!("{broker}controller.quorum.auto.join.enable=true\n"), "is only supported when"),
        (format!("{controller}listeners=C://:1,PLAINTEXT://:2\n"), "must only contain KRaft"),
        ("node.id=1\n".to_owned(), "Missing required configuration \"process.roles\""),
        ("process.roles=observer\n".to_owned(), "String must be one of: broker, controller"),
    ] {
        assert!(
            load_and_summarize(&lines).contains(expected),
            "{lines}: {}",
            load_and_summarize(&lines)
        );
    }
}

#[test]
fn all_problems_are_reported_together() {
    let output = load_and_summarize(&format!(
        "{COMBINED}num.partitions=0\nlog.segment.bytes=x\nlog.retention.ms=0\n"
    ));
    assert_eq!(output.lines().filter(|line| line.starts_with('!')).count(), 3, "{output}");
}

#[test]
fn controller_listener_is_added_only_without_a_file() {
    for (listeners, servers) in [
        ("PLAINTEXT://:9092", "127.0.0.1:9093"),
        (
            "A://h:1,PLAINTEXT://:2\noverride listener.security.protocol.map=A:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "127.0.0.1:9093",
        ),
        ("PLAINTEXT://:9092,controller://h:7", "h:7"),
    ] {
        let script = format!("---\noverride listeners={listeners}\n");
        let config = load(&input(&script), &NoLookup).unwrap().config;
        assert_eq!(config.quorum.bootstrap_servers[0].to_string(), servers, "{script}");
        assert_eq!(config.listeners.controller().count(), 1, "{script}");
    }
    // With a file, no controller listener is added automatically.
    let output = load_and_summarize(
        "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://:9092\ncontroller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@h:1\n",
    );
    assert!(
        output.contains("must contain at least one value appearing in the 'listeners'"),
        "{output}"
    );
}

#[test]
fn console_is_off_on_an_exposed_listener_and_warns_about_unsafe_settings() {
    use ottla_config::{ConsoleConfig, ConsoleMode};
    let exposed = "ottla.http.listener=0.0.0.0:9404\n";
    for (settings, expected) in [
        (String::new(), ConsoleMode::Local),
        (exposed.to_owned(), ConsoleMode::Off),
        (format!("{exposed}ottla.console.mode=read-only"), ConsoleMode::ReadOnly),
    ] {
        let loaded = load(&input(&format!("{COMBINED}{settings}")), &NoLookup).unwrap();
        assert_eq!(ConsoleConfig::read(&loaded.config, &loaded.settings.texts()).mode, expected);
    }
    for (settings, expected) in [
        (format!("{exposed}ottla.console.mode=read-only"), "without authentication"),
        ("ottla.console.allowed.hosts=a.example:9404".to_owned(), "a.example:9404 matches no host"),
        ("ottla.console.listener.name=other".to_owned(), "has no listener OTHER"),
    ] {
        let summary = load_and_summarize(&format!("{COMBINED}{settings}"));
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn misspelt_plugin_key_is_an_error_with_strict() {
    let file = format!("{COMBINED}ottla.tier.url=s3://b\nrsm.config.storage.s3.regoin=x\n");
    assert!(
        load_and_summarize(&file).contains("note f:6: rsm.config.storage.s3.regoin has no effect")
    );
    assert!(load_and_summarize(&format!("{file}---\nstrict")).starts_with("! f:6: unknown key"));
}
