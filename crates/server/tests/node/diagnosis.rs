//! For each fault of the development cluster and each common misconfiguration, `ottla doctor`, `ottla cluster health`
//! and the web console name the same cause first.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, NodeKind, NodeOptions, Role, free_address, free_port, wait_until};
use serde_json::{Value, json};

use crate::console::call;
use crate::support::{
    binary, check_failure, formatted_node, launch, node_set, properties_path, run_line, run_ottla,
    running_node,
};

const TIMEOUT: Duration = Duration::from_secs(90);

const SASL_LISTENER: [(&str, &str); 3] = [
    ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
];
const JAAS_KEY: &str = "listener.name.plaintext.plain.sasl.jaas.config";
const JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"node\" \
    password=\"n\" user_node=\"n\" user_ada=\"a\";";

/// The details of a report's warnings and failures, without the symptoms.
fn causes(report: &Value) -> Result<Vec<String>> {
    let findings =
        report["findings"].as_array().with_context(|| format!("no findings: {report}"))?;

    let is_cause = |it: &&Value| {
        let is_problem = !["ok", "skipped"].iter().any(|verdict| it["verdict"] == *verdict);
        // These depend on the machine.
        let is_local = it["check"] == "open files"
            || it["verdict"] == "warning" && it["check"] == "log directories";

        is_problem && !is_local && it["cause"].is_null() && it["is_symptom"] != true
    };
    Ok(findings
        .iter()
        .filter(is_cause)
        .filter_map(|it| Some(it["detail"].as_str()?.to_owned()))
        .collect())
}

fn report(brokers: &str, command: &str) -> Result<Value> {
    let output = run_line(brokers, &format!("{command} --json --timeout 3"), "")?;
    serde_json::from_str(&output.stdout).with_context(|| output.stderr.clone())
}

/// Runs one of the tools, and returns its report.
type Tool<'a> = &'a dyn Fn() -> Result<Value>;

/// Waits until each of the three has exactly one cause, which starts with `expected`; or none, if that is empty. A
/// network fault can look different from inside a node, so the console has an expectation of its own.
fn expect_causes(brokers: &str, http: &str, [outside, inside]: [&str; 2]) -> Result<()> {
    let console =
        || Ok(call(http, "command", &json!({"words": ["cluster", "health"]}))?["result"].take());
    let tools: [(&str, &str, Tool<'_>); 3] = [
        ("cluster health", outside, &|| report(brokers, "cluster health")),
        ("doctor", outside, &|| report(brokers, "doctor")),
        ("the console", inside, &console),
    ];

    for (name, expected, tool) in tools {
        let mut last = Ok(Vec::new());
        let waited = wait_until(name, TIMEOUT, || {
            last = tool().and_then(|report| causes(&report));

            match last.as_deref() {
                Ok([]) => expected.is_empty(),
                Err(error) => !expected.is_empty() && error.to_string().contains(expected),
                Ok([only]) => !expected.is_empty() && only.starts_with(expected),
                _ => false,
            }
        });
        waited.with_context(|| format!("expected {expected:?}, found {last:?}"))?;
    }
    Ok(())
}

#[test]
fn faults_of_a_cluster_are_reported_by_their_cause() -> Result<()> {
    simulated!();
    binary();
    let cluster =
        Cluster::start(3, &["min.insync.replicas=2", "ottla.log.dir.hang.timeout.ms=3000"])?;
    cluster.run_ottla(&["topic", "create", "t", "--partitions", "3"], "")?;

    let brokers = cluster.bootstrap_of(1);
    let http = cluster.node_info(1)["http"].as_str().context("no HTTP listener")?;

    let unresponsive = "broker 3 is fenced and not responding";
    let cut_off = ["broker 3 is running, but fenced", unresponsive];

    for (faults, repairs, expected) in [
        ("/stop/3", "/start/3", ["broker 3 is down"; 2]),
        ("/kill/3", "/start/3", ["broker 3 is down"; 2]),
        ("/pause/3", "/continue/3", [unresponsive; 2]),
        ("/cut/3", "/heal", cut_off),
        ("/mute/3", "/heal", cut_off),
        ("/break/3", "/heal", ["broker 3 is running, but fenced", "broker 3 is fenced"]),
        ("/slow/40000/3", "/slow/0/3", ["broker 3 is fenced and closing connections"; 2]),
        ("/slow/50/3", "/slow/0/3", [""; 2]),
        ("/delay/50/3", "/heal", [""; 2]),
        ("/kill/2 /kill/3", "/start/2 /start/3", ["brokers 2, 3 are down"; 2]),
    ] {
        for (paths, expected) in [(faults, expected), (repairs, [""; 2])] {
            for path in paths.split(' ') {
                cluster.inject_fault(path)?;
            }
            expect_causes(brokers, http, expected).with_context(|| format!("after {paths}"))?;
        }
    }
    Ok(())
}

#[test]
fn isolated_bootstrap_broker_does_not_make_the_quorum_look_lost() -> Result<()> {
    simulated!();
    binary();
    let cluster = Cluster::start(3, &[])?;
    cluster.run_ottla(&["topic", "create", "t", "--replication-factor", "3"], "")?;
    cluster.inject_fault("/cut/1")?;

    let http = cluster.node_info(1)["http"].as_str().context("no HTTP listener")?;
    expect_causes(
        cluster.bootstrap_of(1),
        http,
        ["broker 1 is running, but fenced", "brokers 2, 3 are down or unreachable"],
    )?;

    // Broker 1 still lists itself as in sync.
    let listed = run_line(cluster.bootstrap_of(1), "partition list t --unhealthy --json", "")?;
    ensure!(listed.stdout.contains("under-replicated"), "{}{}", listed.stdout, listed.stderr);
    Ok(())
}

#[test]
fn misconfigurations_are_reported_by_their_cause() -> Result<()> {
    let unreachable = format!("PLAINTEXT://127.0.0.1:{}", free_port()?);

    for (key, value, expected) in [
        ("offsets.topic.replication.factor", "3", "consumer groups will not work"),
        ("transaction.state.log.replication.factor", "3", "transactions will not work"),
        ("share.coordinator.state.topic.replication.factor", "3", "share groups will not work"),
        ("default.replication.factor", "3", "automatic topic creation will not work"),
        (
            "advertised.listeners",
            &unreachable,
            "broker 1 is not reachable at the advertised address",
        ),
    ] {
        let http = free_address()?;
        let options =
            NodeOptions::default().with_properties(&[(key, value), ("ottla.http.listener", &http)]);
        let node = running_node(options)?;

        let inside =
            if key == "advertised.listeners" { "cannot reach its own broker" } else { expected };
        expect_causes(node.bootstrap(), &http, [expected, inside]).context(key)?;

        let exits =
            ["doctor", "cluster health"].map(|it| run_line(node.bootstrap(), it, "").ok()?.code);
        let health_exit = if key.starts_with("share.") { 0 } else { 10 };
        ensure!(exits == [Some(10), Some(health_exit)], "{key}: {exits:?}");
    }
    Ok(())
}

#[test]
fn restricted_user_gets_no_false_alarm_and_wrong_credentials_are_named() -> Result<()> {
    let options = NodeOptions::default().with_properties(&SASL_LISTENER).with_properties(&[
        (JAAS_KEY, JAAS_CONFIG),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:node;User:ANONYMOUS"),
    ]);
    let node = running_node(options)?;
    let user = |name: &str, password: &str| {
        format!(
            "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username={name} -X sasl.password={password}"
        )
    };

    for line in ["topic create orders", "acl grant ada write describe --topic orders"] {
        let result = run_line(node.bootstrap(), &format!("{} {line}", user("node", "n")), "")?;
        check_failure(line, &result, 0, &[])?;
    }

    for command in ["doctor", "cluster health"] {
        let report = report(node.bootstrap(), &format!("{} {command}", user("ada", "a")))?;
        ensure!(
            report["healthy"] == true && report.to_string().contains("not_permitted"),
            "{report}"
        );
        ensure!(causes(&report)?.is_empty(), "{report}");
    }

    for (filter, code, expected) in [
        ("--unhealthy", 0, "reassignments were not checked"),
        ("--moving", 5, "CLUSTER_AUTHORIZATION_FAILED"),
    ] {
        let line = format!("{} partition list {filter}", user("ada", "a"));
        check_failure(&line, &run_line(node.bootstrap(), &line, "")?, code, &[expected])?;
    }

    for (command, expected) in [
        ("doctor".to_owned(), "the listener requires SASL authentication with PLAIN"),
        (format!("{} doctor", user("ada", "wrong")), "SASL_AUTHENTICATION_FAILED"),
    ] {
        let causes = causes(&report(node.bootstrap(), &command)?)?;
        ensure!(matches!(&causes[..], [only] if only.contains(expected)), "{causes:?}");
    }

    let anonymous = run_line(node.bootstrap(), "cluster health", "")?;
    ensure!(anonymous.stderr.contains("requires SASL authentication"), "{}", anonymous.stderr);

    let denied =
        run_line(node.bootstrap(), &format!("{} cluster health", user("ada", "wrong")), "")?;
    ensure!(denied.code == Some(5) && !denied.stderr.contains("joined"), "{}", denied.stderr);
    Ok(())
}

#[test]
fn lost_quorum_still_shows_the_partitions_and_names_those_without_a_working_leader() -> Result<()> {
    simulated!();
    binary();
    let cluster = Cluster::start(3, &[])?;
    cluster.run_ottla(&["topic", "create", "t", "--partitions", "3"], "")?;

    // Paused, because the controller would fence a killed broker before the second fault.
    cluster.inject_fault("/pause/2")?;
    cluster.inject_fault("/pause/3")?;
    let brokers = cluster.bootstrap_of(1);

    let health = report(brokers, "cluster health")?;
    let findings = health["findings"].as_array().context("no findings")?;
    let leaders = findings.iter().find(|it| it["problem"] == "unreachable_leaders");
    ensure!(leaders.is_some_and(|it| it["cause"] == "unreachable_brokers"), "{health}");

    let listed = run_line(brokers, "partition list t --json --timeout 3", "")?;
    let rows: Vec<Value> = serde_json::from_str(&listed.stdout).context(listed.stderr)?;
    ensure!(listed.code == Some(4) && rows.len() == 3 && rows[0]["adding"].is_null(), "{rows:?}");
    Ok(())
}

#[test]
fn min_isr_above_the_replication_factor_is_an_advisory() -> Result<()> {
    let node = running_node(NodeOptions::default())?;

    for (command, is_capped) in [
        ("topic create t --config min.insync.replicas=2", true),
        ("topic alter t --config min.insync.replicas=1", false),
        ("topic alter t --config min.insync.replicas=3", true),
    ] {
        let output = run_line(node.bootstrap(), command, "")?;
        ensure!(output.stderr.contains("but 1 replica") == is_capped, "{}", output.stderr);

        wait_until(command, TIMEOUT, || {
            report(node.bootstrap(), "cluster health").is_ok_and(|health| {
                let advisories = health["advisories"].to_string();
                health["healthy"] == true && advisories.contains("min_isr_above") == is_capped
            })
        })?;

        let doctor = report(node.bootstrap(), "doctor")?;
        ensure!(
            doctor.to_string().contains("above the replication factor") == is_capped,
            "{doctor}"
        );
        ensure!(doctor.to_string().contains("none offline or under-replicated"), "{doctor}");
    }
    Ok(())
}

#[test]
fn starting_node_says_what_it_waits_for() -> Result<()> {
    let http = free_address()?;
    let options = NodeOptions::default().with_property("ottla.http.listener", &http);
    let nodes = node_set(3, Role::Combined, &options).format()?;
    let _process = launch(&nodes[0], "log")?;

    let mut output = String::new();
    let file = properties_path(&nodes[0]);
    let waited = wait_until("the reason", TIMEOUT, || {
        output = run_ottla(&["doctor", "--config", &file, "--timeout", "1"])
            .map(|it| it.stdout)
            .unwrap_or_default();
        output.contains("waiting for a metadata quorum leader")
    });
    waited.with_context(|| output.clone())?;

    ensure!(
        output.contains(nodes[1].controller_address()) && output.ends_with("\nnot ready\n"),
        "{output}"
    );
    ensure!(!output.contains("FAILED"), "{output}");

    let error = call(&http, "session", &json!({})).err().context("the console has started")?;
    ensure!(error.to_string().contains("waiting for a metadata quorum leader"), "{error}");
    Ok(())
}

#[test]
fn wrong_addresses_and_cluster_id_of_one_node_are_named() -> Result<()> {
    let mut nodes = node_set(3, Role::Combined, &NodeOptions::default()).format()?;
    let [http, own_http] = [free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    nodes[0].set_property("ottla.http.listener", &http)?;
    nodes[2].set_property("ottla.http.listener", &own_http)?;
    nodes.start_range(0..2)?;

    let closed = free_address()?;
    for (address, expected) in [
        (nodes[1].bootstrap().to_owned(), "brokers 2, 3 advertise the same address"),
        (closed, "broker 3 is not reachable at the advertised address"),
    ] {
        nodes[2].set_property("advertised.listeners", &format!("PLAINTEXT://{address}"))?;
        let _process = launch(&nodes[2], &address)?;

        expect_causes(nodes[0].bootstrap(), &http, [expected; 2])?;
    }

    let meta = nodes[2].data_dir().join("meta.properties");
    let text = std::fs::read_to_string(&meta)?;
    std::fs::write(&meta, text.replace("cluster.id=", "cluster.id=other"))?;
    let _process = launch(&nodes[2], "other-cluster")?;

    wait_until("the console to name the cluster id", TIMEOUT, || {
        let error = call(&own_http, "session", &json!({})).err();
        error.is_some_and(|it| it.to_string().contains("formatted with a different cluster id"))
    })?;

    let file = properties_path(&nodes[2]);
    let doctor = |overrides: &[&str]| {
        let arguments =
            [&["doctor", "--json", "--timeout", "1", "--config", &file], overrides].concat();
        causes(&serde_json::from_str(&run_ottla(&arguments)?.stdout)?)
    };

    let found = doctor(&[])?;
    ensure!(found[0].starts_with("the log directories belong to cluster other"), "{found:?}");

    let voters = format!(
        "controller.quorum.voters=1@{},2@{},3@{}",
        nodes[0].bootstrap(),
        nodes[1].bootstrap(),
        nodes[2].controller_address()
    );
    let found = doctor(&["--override", &voters])?;
    ensure!(found[0].ends_with("is a broker listener"), "{found:?}");
    Ok(())
}

#[test]
fn wrong_address_on_one_of_two_listeners_is_named_on_both() -> Result<()> {
    let options = NodeOptions { listeners: vec!["INTERNAL"], ..NodeOptions::default() }
        .with_property("inter.broker.listener.name", "INTERNAL")
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        );
    let mut nodes =
        node_set(1, Role::Combined, &options).nodes(2, Role::Broker, &options).format()?;

    let http = free_address()?;
    nodes[0].set_property("ottla.http.listener", &http)?;
    nodes.start_all()?;
    nodes.ottla("topic create t -p 3 -r 3", "")?;
    expect_causes(nodes[0].bootstrap(), &http, [""; 2])?;

    let closed = free_address()?;
    let [other, own] = [1, 2].map(|index| nodes[index].bootstrap().to_owned());
    let internal = nodes[2].listener("INTERNAL")?.to_owned();

    let unreachable = "broker 3 is not reachable at the advertised address";
    let no_listener = format!("broker 3 advertises {closed} on listener PLAINTEXT, where nothing");
    let shared = format!("brokers 2, 3 advertise the same address, {other}");
    let shared_inside = format!("{shared}, on listener PLAINTEXT");

    for (plaintext, internal, expected) in [
        (&closed, &internal, [unreachable, &no_listener]),
        (&other, &internal, [&shared, &shared_inside]),
        (&own, &closed, ["brokers 1, 2 cannot fetch from broker 3", unreachable]),
    ] {
        let advertised = format!("PLAINTEXT://{plaintext},INTERNAL://{internal}");
        nodes[2].stop()?;
        nodes[2].set_property("advertised.listeners", &advertised)?;
        nodes[2].start_as(NodeKind::Ottla)?;

        // Broker 3 leads a partition of a new topic.
        nodes[0].ottla(&format!("topic create t-{} -p 3 -r 3", plaintext.replace(':', "-")), "")?;
        expect_causes(nodes[0].bootstrap(), &http, expected).context(advertised)?;
    }

    // Another spelling of broker 2's address, which responds, but leads none of broker 3's partitions.
    let alias = nodes[1].listener("INTERNAL")?.replace("localhost", "127.0.0.1");
    nodes[2].stop()?;
    nodes[2]
        .set_property("advertised.listeners", &format!("PLAINTEXT://{own},INTERNAL://{alias}"))?;
    nodes[2].start_as(NodeKind::Ottla)?;
    nodes[0].ottla("topic create misdirected -p 3 -r 3", "")?;

    let mut last = Ok(Vec::new());
    let waited = wait_until("the rejected fetches", TIMEOUT, || {
        last = report(nodes[0].bootstrap(), "cluster health").and_then(|it| causes(&it));
        matches!(last.as_deref(), Ok([only]) if only.contains("cannot fetch from broker 3: every fetch is rejected"))
    });
    waited.with_context(|| format!("found {last:?}"))
}

#[test]
fn wrong_inter_broker_password_is_named() -> Result<()> {
    let options =
        NodeOptions::default().with_properties(&SASL_LISTENER).with_property(JAAS_KEY, JAAS_CONFIG);
    let mut nodes =
        node_set(1, Role::Combined, &options).nodes(1, Role::Broker, &options).format()?;
    nodes[1]
        .set_property(JAAS_KEY, &JAAS_CONFIG.replace("password=\"n\"", "password=\"wrong\""))?;
    nodes.start_all()?;

    let user = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=ada -X sasl.password=a";
    let created = run_line(nodes[0].bootstrap(), &format!("{user} topic create t -p 2 -r 2"), "")?;
    check_failure("topic create", &created, 0, &[])?;

    wait_until("the cause", TIMEOUT, || {
        let found = report(nodes[0].bootstrap(), &format!("{user} cluster health"))
            .and_then(|it| causes(&it));

        matches!(found.as_deref(), Ok([only]) if only.starts_with("broker 2 cannot fetch from broker 1")
            && only.contains("SASL_AUTHENTICATION_FAILED"))
    })?;
    Ok(())
}

#[test]
fn dropped_packets_between_brokers_are_named_after_one_timeout() -> Result<()> {
    simulated!();
    binary();

    // The session outlasts the fetch timeout, so the leader that is cut off keeps its partition.
    let timeouts = ["broker.session.timeout.ms=120000", "replica.socket.timeout.ms=15000"];
    let cluster = Cluster::start_with_separate_roles(2, 1, &timeouts)?;
    cluster.create_topic("t", 2, 2)?;
    cluster.wait_in_sync("t")?;
    cluster.inject_fault("/cut/2")?;

    wait_until("the cause", TIMEOUT, || {
        let found = report(cluster.bootstrap_of(1), "cluster health").and_then(|it| causes(&it));
        found.is_ok_and(|all| {
            all.iter().any(|it| it.starts_with("broker 1 cannot fetch from broker 2"))
        })
    })?;
    Ok(())
}

#[test]
fn replication_factor_of_a_dedicated_controller_is_checked() -> Result<()> {
    let http = free_address()?;
    let controller = NodeOptions::default().with_property("default.replication.factor", "3");
    let broker = NodeOptions::default().with_property("ottla.http.listener", &http);
    let nodes =
        node_set(1, Role::Controller, &controller).nodes(1, Role::Broker, &broker).start()?;

    expect_causes(nodes[1].bootstrap(), &http, ["automatic topic creation will not work"; 2])
}

#[test]
fn config_check_rejects_what_the_server_rejects() -> Result<()> {
    let http = ("ottla.http.listener", "127.0.0.1:0");
    let tls = [
        ("listener.security.protocol.map", "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT"),
        ("ssl.keystore.location", "/nonexistent/node.p12"),
        ("ssl.keystore.password", "secret"),
    ];

    for (properties, expected) in [
        (&SASL_LISTENER[..], "jaas"),
        (&tls, "/nonexistent/node.p12"),
        (&[http, ("ottla.http.token.file", "/nonexistent/token")], "/nonexistent/token"),
        (&[http, ("ottla.console.schema.registry.url", "registry:8081")], "schema registry URL"),
    ] {
        let mut node = formatted_node(NodeOptions::default())?;
        for (key, value) in properties {
            node.set_property(key, value)?;
        }

        let file = properties_path(&node);
        for command in [&["server"][..], &["config", "check"], &["doctor", "--config"]] {
            let result = run_ottla(&[command, &[&file]].concat())?;
            let output = result.stdout + &result.stderr;

            ensure!(result.code != Some(0) && output.contains(expected), "{command:?}: {output}");
        }
    }
    Ok(())
}
