//! SASL configs that Kafka accepts, and changing them while a node runs.

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, wait_until};

use super::*;

#[test]
fn a_jaas_file_may_have_system_properties_and_several_plain_modules() -> Result<()> {
    let dir = TempDir::new("jaas")?;
    let file = dir.path().join("jaas.conf");
    let modules = format!("{PLAIN} user_ada=\"${{word}}\";\r\n{PLAIN} user_eve=\"{PASSWORD}\";");
    std::fs::write(&file, format!("KafkaServer {{\r\n{modules}\r\n}};"))?;
    let mut options = options().with_property(USERS_JAAS, "");
    options.jvm = vec![
        format!("-Djava.security.auth.login.config={}", file.display()),
        format!("-Dword={PASSWORD}"),
    ];
    options.environment = vec![("KAFKA_OPTS".to_owned(), options.jvm.join(" "))];
    let node = Node::start(NodeKind::under_test(), options)?;
    connect_as_user(&node, "ada").and_then(|_| connect_as_user(&node, "eve")).map(drop)
}

#[test]
fn a_node_needs_no_settings_for_the_listeners_of_other_nodes() -> Result<()> {
    let jaas = format!("{PLAIN} username=node password={PASSWORD} user_node={PASSWORD};");
    let shared = NodeOptions::default()
        .with_property("listener.name.controller.plain.sasl.jaas.config", &jaas)
        .with_property("sasl.mechanism.controller.protocol", "PLAIN");
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,INNER:SASL_SSL";
    let shared = shared.with_property("listener.security.protocol.map", map);
    let controller = shared
        .clone()
        .with_property("process.roles", "controller")
        .with_property("inter.broker.listener.name", "INNER")
        .with_property("listener.name.controller.sasl.enabled.mechanisms", "PLAIN");
    let controller = Node::start(NodeKind::under_test(), controller)?;
    Node::start_broker(NodeKind::under_test(), &controller, shared.with_property("node.id", "2"))
        .map(drop)
}

/// Kafka accepts these changes but applies them only after a restart.
#[test]
fn ottla_applies_dynamic_sasl_configs_immediately() -> Result<()> {
    let mut node = Node::start(NodeKind::Ottla, options())?;
    let mut admin = connect_as_admin(&node)?;
    let mechanisms = "listener.name.users.sasl.enabled.mechanisms";
    for (config, expected) in [
        ((USERS_JAAS, "a.PlainLoginModule"), "sasl.jaas.config"),
        (
            (USERS_JAAS, "org.apache.kafka.PlainLoginModule required user_ada=\"${env:HOME}\";"),
            "is not declared",
        ),
        ((USERS_JAAS, "com.acme.PlainLoginModule required user_ada=a;"), "custom login module"),
        ((USERS_JAAS, "a.CustomLoginModule required user_ada=a;"), "custom login module"),
        ((mechanisms, "NONE"), "NONE"),
        (
            (
                "listener.name.USERS.plain.sasl.jaas.config",
                "org.apache.kafka.PlainLoginModule required;",
            ),
            "lower case",
        ),
        (
            ("listener.name.users.sasl.jaas.config", "org.apache.kafka.PlainLoginModule required;"),
            "overrides it",
        ),
    ] {
        let error = alter_broker_configs(&mut admin, 1, &[config])?.unwrap_or_default();
        ensure!(error.contains(expected), "{config:?}: {error}");
    }
    let only_ada = format!("{PLAIN} user_ada={PASSWORD};");
    let denied = alter_broker_configs(
        &mut connect_as_user(&node, "eve")?,
        1,
        &[(USERS_JAAS, "a.PlainLoginModule")],
    )?;
    ensure!(
        denied.is_some_and(|it| it.contains("authorization")),
        "the config was validated before authorization"
    );
    ensure!(alter_broker_configs(&mut admin, 1, &[(USERS_JAAS, &only_ada)])?.is_none());
    wait_until("the config change to apply", TIMEOUT, || connect_as_user(&node, "eve").is_err())?;
    node.stop()?;
    node.restart()?;
    ensure!(connect_as_user(&node, "eve").is_err() && connect_as_user(&node, "ada").is_ok());
    ensure!(
        alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[(mechanisms, "SCRAM-SHA-256")])?
            .is_none()
    );
    wait_until("PLAIN to be disabled", TIMEOUT, || connect_as_user(&node, "ada").is_err())
}

#[test]
fn ottla_resolves_references_again_when_a_controller_gets_an_unchanged_value() -> Result<()> {
    let dir = TempDir::new("secrets")?;
    let secrets = dir.path().join("secrets");
    std::fs::write(&secrets, format!("eve={PASSWORD}"))?;
    let first = Node::start(NodeKind::Ottla, with_file_provider(options()))?;
    let options = with_file_provider(options()).with_property("node.id", "2");
    let node = Node::start_broker(NodeKind::Ottla, &first, options)?;
    let only_eve = format!("{PLAIN} user_eve=\"${{file:{}:eve}}\";", secrets.display());
    let set = || {
        alter_broker_configs(
            &mut connect_client(&first, first.controller_address(), None)?,
            2,
            &[(USERS_JAAS, &only_eve)],
        )
    };
    ensure!(set()?.is_none());
    wait_until("the config change to apply", TIMEOUT, || connect_as_user(&node, "ada").is_err())?;
    std::fs::write(&secrets, "eve=rotated")?;
    ensure!(connect_as_user(&node, "eve").is_ok() && set()?.is_none());
    wait_until("the new password", TIMEOUT, || connect_as_user(&node, "eve").is_err())
}

pub(super) fn with_file_provider(options: NodeOptions) -> NodeOptions {
    let class = "org.apache.kafka.common.config.provider.FileConfigProvider";
    options
        .with_property("config.providers", "file")
        .with_property("config.providers.file.class", class)
}

/// The broker must not fall back to its static config, which still contains `eve`, whom the dynamic config removed.
#[test]
fn ottla_keeps_a_broker_fenced_and_closed_until_its_dynamic_configs_apply() -> Result<()> {
    let dir = TempDir::new("secrets")?;
    let [secrets, unmounted] = ["secrets", "unmounted"].map(|name| dir.path().join(name));
    std::fs::write(&secrets, format!("ada={PASSWORD}"))?;
    let options = with_file_provider(options());
    let first = Node::start(NodeKind::Ottla, options.clone())?;
    let mut node =
        Node::start_broker(NodeKind::Ottla, &first, options.with_property("node.id", "2"))?;
    let only_ada = |password: &str| format!("{PLAIN} user_ada=\"{password}\";");
    let with_reference = only_ada(&format!("${{file:{}:ada}}", secrets.display()));
    let configs = [("a.reporter.token", "${file:/missing:key}"), (USERS_JAAS, &with_reference)];
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 2, &configs)?.is_none());
    let (log, address) = (node.dir().join("log"), node.listener("USERS")?.to_owned());
    let restore = || Ok(std::fs::rename(&unmounted, &secrets)?);
    let reconfigure = || {
        let mut controller = connect_client(&first, first.controller_address(), None)?;
        alter_broker_configs(&mut controller, 2, &[(USERS_JAAS, &only_ada(PASSWORD))]).map(drop)
    };
    let repairs: [&dyn Fn() -> Result<()>; 2] = [&restore, &reconfigure];
    for repair in repairs {
        node.stop()?;
        std::fs::rename(&secrets, &unmounted)?;
        std::fs::write(&log, "")?;
        std::thread::scope(|scope| {
            let started = scope.spawn(|| node.restart());
            let is_logged = || {
                std::fs::read_to_string(&log)
                    .is_ok_and(|it| it.contains("the listener stays closed"))
            };
            wait_until("the error to be logged", TIMEOUT, is_logged)?;
            let brokers = connect_as_admin(&first)?.run(r#"Metadata 9 {"topics": []}"#)?;
            ensure!(brokers["brokers"].as_array().is_some_and(|all| all.len() == 1), "{brokers}");
            let removed = scope.spawn(|| connect_client(&first, &address, Some("eve")).is_err());
            repair()?;
            ensure!(removed.join().is_ok_and(|is_rejected| is_rejected));
            started.join().ok().context("the restart thread panicked")?
        })?;
        connect_as_user(&node, "ada")?;
    }
    Ok(())
}

/// The config that Strimzi generates for a node with an internal SCRAM listener. Strimzi's Kubernetes secret provider
/// is declared, but mounted files stand in for it.
#[test]
fn ottla_starts_from_a_strimzi_config() -> Result<()> {
    let dir = TempDir::new("strimzi")?;
    let authority = ottla_tls::Authority::new("cluster-ca", rotation::ninety_day_validity()?)?;
    let issued =
        authority.issue("kafka", &["localhost".to_owned()], rotation::ninety_day_validity()?)?;
    let mounted = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text)?;
        anyhow::Ok(format!("${{strimzidir:{}:{name}}}", dir.path().display()))
    };
    let [control, replication, users] = [(); 3].map(|()| ottla_testkit::free_port());
    let (control, replication, users) = (control?, replication?, users?);
    let class = |name| format!("org.apache.kafka.common.config.provider.{name}ConfigProvider");
    let listeners = format!(
        "CONTROLPLANE-9090://localhost:{control},REPLICATION-9091://localhost:{replication},PLAIN-9092://127.0.0.1:{users}"
    );
    let mut text = format!(
        "node.id=0\nprocess.roles=broker,controller\ncontroller.listener.names=CONTROLPLANE-9090\n\
         controller.quorum.voters=0@localhost:{control}\nlisteners={listeners}\nadvertised.listeners={listeners}\n\
         listener.security.protocol.map=CONTROLPLANE-9090:SSL,REPLICATION-9091:SSL,PLAIN-9092:SASL_PLAINTEXT\n\
         inter.broker.listener.name=REPLICATION-9091\nsasl.enabled.mechanisms=\nssl.endpoint.identification.algorithm=HTTPS\n\
         listener.name.plain-9092.sasl.enabled.mechanisms=SCRAM-SHA-512\nlistener.name.plain-9092.max.connections=100\n\
         listener.name.plain-9092.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:CN=kafka;User:CN=a,O=io.strimzi\n\
         config.providers=strimzienv,strimzisecrets,strimzifile,strimzidir\nconfig.providers.strimzienv.class={}\n\
         config.providers.strimzienv.param.allowlist.pattern=.*\n\
         config.providers.strimzisecrets.class=io.strimzi.kafka.KubernetesSecretConfigProvider\n\
         config.providers.strimzifile.class={}\nconfig.providers.strimzidir.class={}\n\
         config.providers.strimzidir.param.allowed.paths={root}\nlog.dirs={root}/data\nmetadata.log.dir={root}/data\n\
         metric.reporters=org.apache.kafka.common.metrics.JmxReporter\nottla.http.listener=none\n",
        class("EnvVar"),
        class("File"),
        class("Directory"),
        root = dir.path().display(),
    );
    for listener in ["controlplane-9090", "replication-9091"] {
        for (key, value) in [
            (
                "truststore.certificates",
                &*mounted("ca.crt", &authority.certificate_and_key().certificate)?,
            ),
            ("keystore.certificate.chain", &mounted("node.crt", &issued.certificate)?),
            ("keystore.key", &mounted("node.key", issued.key.expose())?),
            ("truststore.type", "PEM"),
            ("keystore.type", "PEM"),
            ("client.auth", "required"),
        ] {
            text += &format!("listener.name.{listener}.ssl.{key}={value}\n");
        }
    }
    let file = dir.path().join("strimzi.properties");
    std::fs::write(&file, text)?;
    let mut command = std::process::Command::new(ottla_testkit::ottla_binary()?);
    command.arg("server").arg(file).env("CLUSTER_ID", "b3R0bGEtdGVzdC1jbHVzdA");
    let node = ottla_testkit::Process::start(&mut command, &dir.path().join("log"))?;
    let responds = || {
        ottla_testkit::responds_to_api_versions(
            &format!("127.0.0.1:{users}"),
            Duration::from_secs(1),
        )
    };
    wait_until("the node to serve", TIMEOUT, responds).with_context(|| node.output_tail())
}
