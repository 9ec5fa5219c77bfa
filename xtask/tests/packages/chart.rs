//! Tests of the Helm chart: Helm renders it, Kubernetes' types parse it, and its pods run with their commands, files
//! and probes.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Folder, peers_folder, run_bounded};
use serde_json::Value;

use crate::container::{Container, Launch, Network};
use crate::{LIMIT, lacks, output, packages, tool, typed};

/// Renders the manifests that the command in docs/install.md would install, with these extra flags.
fn render(flags: &str) -> Result<String> {
    let page = typed("Kubernetes")?;
    let arguments = page
        .lines()
        .find_map(|line| line.strip_prefix("helm install "))
        .context("docs/install.md has no `helm install` command")?;
    output(
        tool("sh")
            .arg("-c")
            .arg(format!("helm template {arguments} {flags}"))
            .current_dir(packages()?),
    )
}

fn strictly(manifests: &str) -> Result<Vec<Value>> {
    let ran =
        run_bounded(&mut Command::new(peers_folder().join("kubernetes/driver")), manifests, LIMIT)?;
    serde_json::from_str(&ran.stdout).context(ran.stderr)
}

fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[test]
fn values_are_checked_and_stay_values() -> Result<()> {
    if lacks("kubernetes") {
        return Ok(());
    }
    let flags = r#"--set antiAffinity=preferred,filesSecret=f,environmentSecret=e,metrics.tokenSecret=t,brokers.storage.className=fast \
        --set-json 'config={"log.retention.ms": 604800000, "delete.topic.enable": false, "super.users": "a\nb: \"c\""}'"#;
    let manifests = render(flags)?;
    let objects = strictly(&manifests)?;
    let config = objects
        .iter()
        .find_map(|one| one["data"]["server.properties"].as_str())
        .context("no server.properties in the manifests")?;
    for line in
        ["log.retention.ms=604800000", "delete.topic.enable=false", r#"super.users=a\nb: \"c\""#]
    {
        ensure!(config.lines().any(|other| other == line), "{line}\n{config}");
    }
    ensure!(strictly(&manifests.replace("minReadySeconds", "minReadySecond")).is_err());
    ensure!(render("--set metrics.podMonitor=true")?.contains("kind: PodMonitor"));
    for (wrong, said) in [
        ("broker.replicas=5", "'broker' not allowed"),
        ("brokers.replicas=1", "lower controllers.replicas"),
        ("image.repository=", "set image.repository to"),
    ] {
        let error = render(&format!("--set {wrong}")).err().context(wrong)?.to_string();
        ensure!(error.contains(said), "{error}");
    }
    Ok(())
}

#[test]
fn its_pods_become_a_cluster() -> Result<()> {
    if lacks("kubernetes") {
        return Ok(());
    }
    run("--set brokers.replicas=4", 4)?;
    run("--set controllers.apart=true", 3)
}

fn run(flags: &str, brokers: usize) -> Result<()> {
    let (objects, folder) = (strictly(&render(flags)?)?, Folder::new("volumes")?);
    let mut pods = Vec::new();
    for object in &objects {
        let name = text(&object["metadata"]["name"]);
        for (file, content) in object["data"].as_object().into_iter().flatten() {
            std::fs::create_dir_all(folder.path().join(name))?;
            std::fs::write(folder.path().join(name).join(file), text(content))?;
        }
        let indexes = 0..object["spec"]["replicas"].as_u64().unwrap_or(0);
        pods.extend(indexes.map(|index| pod(&object["spec"], &format!("{name}-{index}"), &folder)));
    }
    let network = Network::new(pods.iter().map(|(launch, _)| launch.host.as_str()))?;
    let mut running =
        pods.iter().map(|(launch, _)| network.start(launch)).collect::<Result<Vec<Container>>>()?;
    running
        .iter_mut()
        .zip(&pods)
        .try_for_each(|(container, (_, probes))| container.wait_for(probes))?;
    let at = pods
        .iter()
        .position(|(launch, _)| launch.host.starts_with("events-broker-0."))
        .context("no broker pod")?;
    let mut first = running.swap_remove(at);
    first.wait_for(&format!("test $(ottla cluster info | grep -c 'north *live') = {brokers}"))?;
    let page = typed("Kubernetes")?;
    let inside: Vec<_> = page.lines().filter(|line| line.contains("kubectl exec")).collect();
    let inside = inside
        .join("\n")
        .replace("kubectl exec -i events-broker-0 --", "")
        .replace("kubectl exec events-broker-0 --", "");
    assert_eq!(first.sh(&inside)?, "greetings created, 1 partition, 3 replicas\nhello\n");
    first.sh("ottla metrics list >/dev/null; wget -O - localhost:9404/metrics 2>&1 | grep 401")?;
    first.stop()?;
    let mut again = network.start(&pods[at].0)?;
    again.wait_for(&pods[at].1)?;
    again.sh("ottla cluster health").map(drop)
}

/// Returns the container that a kubelet would start for one pod of a StatefulSet, and a script that runs its probes.
fn pod(set: &Value, name: &str, volumes: &Folder) -> (Launch, String) {
    let spec = &set["template"]["spec"];
    let container = &spec["containers"][0];
    let host = format!("{name}.{}.default.svc.cluster.local", text(&set["serviceName"]));
    let environment = all(&container["env"]).map(|one| {
        let value = match text(&one["valueFrom"]["fieldRef"]["fieldPath"]) {
            "metadata.name" => name,
            "metadata.labels['topology.kubernetes.io/zone']" => "north",
            _ => text(&one["value"]),
        };
        format!("{}={value}", text(&one["name"]))
    });
    let mounts = all(&container["volumeMounts"]).filter_map(|mount| {
        let volume = all(&spec["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        let source = volume["configMap"]["name"]
            .as_str()
            .or_else(|| volume["secret"]["secretName"].as_str())?;
        Some((text(&mount["mountPath"]).to_owned(), volumes.path().join(source)))
    });
    let probes = ["startupProbe", "livenessProbe", "readinessProbe"].map(|probe| {
        let get = &container[probe]["httpGet"];
        let port =
            all(&container["ports"]).find(|port| port["name"] == get["port"]).unwrap_or_default();
        format!("wget -q -O - http://{host}:{}{}", port["containerPort"], text(&get["path"]))
    });
    let command = all(&container["command"]).map(|word| text(word).to_owned()).collect();
    (
        Launch { host, environment: environment.collect(), command, mounts: mounts.collect() },
        probes.join("; "),
    )
}
