//! Tests of the Helm chart. They render it with Helm, parse the manifests with Kubernetes' Go types, and run each pod
//! as a container with its command, files and probes.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{TempDir, peers_dir, run_with_timeout};
use serde_json::Value;

use crate::container::{Container, LaunchOptions, Network};
use crate::{
    TIMEOUT, capture_stdout, documented_commands, packages_dir, should_skip, tool_command,
};

/// Renders the manifests that the command in docs/install.md would install, with these extra flags.
fn render(flags: &str) -> Result<String> {
    let commands = documented_commands("Kubernetes")?;
    let arguments = commands
        .lines()
        .find_map(|line| line.strip_prefix("helm install "))
        .context("docs/install.md has no `helm install` command")?;
    capture_stdout(
        tool_command("sh")
            .arg("-c")
            .arg(format!("helm template {arguments} {flags}"))
            .current_dir(packages_dir()?),
    )
}

fn parse_strict(manifests: &str) -> Result<Vec<Value>> {
    let result = run_with_timeout(
        &mut Command::new(peers_dir().join("kubernetes/driver")),
        manifests,
        TIMEOUT,
    )?;
    serde_json::from_str(&result.stdout).context(result.stderr)
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn str_value(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[test]
fn values_are_validated_and_rendered_verbatim() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    let flags = r#"--set antiAffinity=preferred,filesSecret=f,environmentSecret=e,metrics.tokenSecret=t,brokers.storage.className=fast \
        --set-json 'config={"log.retention.ms": 604800000, "delete.topic.enable": false, "super.users": "a\nb: \"c\""}'"#;
    let manifests = render(flags)?;
    let objects = parse_strict(&manifests)?;
    let config = objects
        .iter()
        .find_map(|entry| entry["data"]["server.properties"].as_str())
        .context("no server.properties in the manifests")?;
    for line in
        ["log.retention.ms=604800000", "delete.topic.enable=false", r#"super.users=a\nb: \"c\""#]
    {
        ensure!(config.lines().any(|other| other == line), "{line}\n{config}");
    }
    ensure!(parse_strict(&manifests.replace("minReadySeconds", "minReadySecond")).is_err());
    ensure!(render("--set metrics.podMonitor=true")?.contains("kind: PodMonitor"));
    for (invalid_value, expected) in [
        ("broker.replicas=5", "'broker' not allowed"),
        ("brokers.replicas=1", "lower controllers.replicas"),
        ("image.repository=", "set image.repository to"),
    ] {
        let error =
            render(&format!("--set {invalid_value}")).err().context(invalid_value)?.to_string();
        ensure!(error.contains(expected), "{error}");
    }
    Ok(())
}

#[test]
fn pods_form_a_cluster() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    run_cluster("--set brokers.replicas=4", 4)?;
    run_cluster("--set controllers.apart=true", 3)
}

fn run_cluster(flags: &str, brokers: usize) -> Result<()> {
    let (objects, dir) = (parse_strict(&render(flags)?)?, TempDir::new("volumes")?);
    let mut pods = Vec::new();
    for object in &objects {
        let name = str_value(&object["metadata"]["name"]);
        for (file, content) in object["data"].as_object().into_iter().flatten() {
            std::fs::create_dir_all(dir.path().join(name))?;
            std::fs::write(dir.path().join(name).join(file), str_value(content))?;
        }
        let indexes = 0..object["spec"]["replicas"].as_u64().unwrap_or(0);
        pods.extend(
            indexes.map(|index| pod_options(&object["spec"], &format!("{name}-{index}"), &dir)),
        );
    }
    let network = Network::new(pods.iter().map(|(options, _)| options.host.as_str()))?;
    let mut running = pods
        .iter()
        .map(|(options, _)| network.start(options))
        .collect::<Result<Vec<Container>>>()?;
    running
        .iter_mut()
        .zip(&pods)
        .try_for_each(|(container, (_, probes))| container.wait_for(probes))?;
    let at = pods
        .iter()
        .position(|(options, _)| options.host.starts_with("events-broker-0."))
        .context("no broker pod")?;
    let mut first = running.swap_remove(at);
    first.wait_for(&format!("test $(ottla cluster info | grep -c 'north *live') = {brokers}"))?;
    let commands = documented_commands("Kubernetes")?;
    let exec_commands: Vec<_> =
        commands.lines().filter(|line| line.contains("kubectl exec")).collect();
    let exec_commands = exec_commands
        .join("\n")
        .replace("kubectl exec -i events-broker-0 --", "")
        .replace("kubectl exec events-broker-0 --", "");
    assert_eq!(
        first.run_script(&exec_commands)?,
        "greetings created, 1 partition, 3 replicas\nhello\n"
    );
    first.run_script(
        "ottla metrics list >/dev/null; wget -O - localhost:9404/metrics 2>&1 | grep 401",
    )?;
    first.stop()?;
    let mut restarted = network.start(&pods[at].0)?;
    restarted.wait_for(&pods[at].1)?;
    restarted.run_script("ottla cluster health").map(drop)
}

/// Returns the container that a kubelet would start for one pod of a StatefulSet, and a script that runs its probes.
fn pod_options(stateful_set: &Value, name: &str, volumes: &TempDir) -> (LaunchOptions, String) {
    let spec = &stateful_set["template"]["spec"];
    let container = &spec["containers"][0];
    let host =
        format!("{name}.{}.default.svc.cluster.local", str_value(&stateful_set["serviceName"]));
    let environment = elements(&container["env"]).map(|entry| {
        let value = match str_value(&entry["valueFrom"]["fieldRef"]["fieldPath"]) {
            "metadata.name" => name,
            "metadata.labels['topology.kubernetes.io/zone']" => "north",
            _ => str_value(&entry["value"]),
        };
        format!("{}={value}", str_value(&entry["name"]))
    });
    let mounts = elements(&container["volumeMounts"]).filter_map(|mount| {
        let volume = elements(&spec["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        let source = volume["configMap"]["name"]
            .as_str()
            .or_else(|| volume["secret"]["secretName"].as_str())?;
        Some((str_value(&mount["mountPath"]).to_owned(), volumes.path().join(source)))
    });
    let probes = ["startupProbe", "livenessProbe", "readinessProbe"].map(|probe| {
        let get = &container[probe]["httpGet"];
        let port = elements(&container["ports"])
            .find(|port| port["name"] == get["port"])
            .unwrap_or_default();
        format!("wget -q -O - http://{host}:{}{}", port["containerPort"], str_value(&get["path"]))
    });
    let command = elements(&container["command"]).map(|word| str_value(word).to_owned()).collect();
    (
        LaunchOptions {
            host,
            environment: environment.collect(),
            command,
            mounts: mounts.collect(),
        },
        probes.join("; "),
    )
}
