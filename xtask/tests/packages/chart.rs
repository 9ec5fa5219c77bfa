//! Tests of the Helm chart. They render it with Helm, parse the manifests with Kubernetes' Go types, and run each pod
//! as a container with its command, files and probes.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{TempDir, peers_dir, run_with_timeout};
use serde_json::{Value, json};

use crate::container::{Container, LaunchOptions, Network};
use crate::{
    TIMEOUT, capture_stdout, documented_commands, packages_dir, should_skip, tool_command,
};

/// Renders the manifests that the command in docs/start/install.md would install, with these extra flags.
fn render(flags: &str) -> Result<String> {
    render_with_hooks(&format!("--no-hooks {flags}"))
}

fn render_with_hooks(flags: &str) -> Result<String> {
    let commands = documented_commands("Kubernetes")?;
    let arguments = commands
        .lines()
        .find_map(|line| line.strip_prefix("helm install "))
        .context("docs/start/install.md has no `helm install` command")?;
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

/// Renders the pod spec of the upgrade check.
fn render_upgrade_check(flags: &str) -> Result<Value> {
    let job = render_with_hooks(&format!("--show-only templates/upgrade-check.yaml {flags}"))?;
    let job: Value = serde_norway::from_str(&job)?;
    let template =
        json!({"apiVersion": "v1", "kind": "PodTemplate", "template": job["spec"]["template"]});
    Ok(parse_strict(&template.to_string())?[0]["template"]["spec"].take())
}

fn find_kind<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    objects.iter().find(|object| object["kind"] == kind).with_context(|| format!("no {kind}"))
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
    ensure!(parse_strict(&manifests.replace("serviceName", "servicename")).is_err());
    ensure!(render("--set metrics.podMonitor=true")?.contains("kind: PodMonitor"));
    for (invalid_value, expected) in [
        ("broker.replicas=5", "'broker' not allowed"),
        ("brokers.replicas=1", "lower controllers.replicas"),
        ("image.repository=", "set image.repository to"),
        ("brokers.allowScaleDownTo=4", "differs from brokers.replicas"),
        ("global.imagePullSecrets=1", "/global/imagePullSecrets"),
        ("image.pullPolicy=always", "pullPolicy"),
        ("schemaRegistry.enable=true", "'enable' not allowed"),
        (
            r"'schemaRegistry.enabled=true,config.ottla\.schema\.registry\.listener=none'",
            "expects port 8081",
        ),
        ("image.pullSecrets[0].nam=a", "pullSecrets"),
        (r"'podLabels.app\.kubernetes\.io/name=a'", "from podLabels"),
        ("fullnameOverride=a-name-that-leaves-no-space-for-the-revision-hash", "longer than 52"),
    ] {
        let error =
            render(&format!("--set {invalid_value}")).err().context(invalid_value)?.to_string();
        ensure!(error.contains(expected), "{error}");
    }
    Ok(())
}

#[test]
fn common_values_reach_the_pods() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    let flags = "--set 'image.pullPolicy=Always,image.pullSecrets={a},imagePullSecrets[0].name=b,global.imagePullSecrets={a,c}' \
        --set podAnnotations.team=x,podLabels.tier=y,priorityClassName=high,nameOverride=kafka \
        --set podSecurityContext.runAsUser=null,podSecurityContext.fsGroup=7";
    let objects = parse_strict(&render(flags)?)?;
    let pod = &find_kind(&objects, "StatefulSet")?["spec"]["template"];
    assert_eq!(pod["metadata"]["annotations"]["team"], "x");
    assert_eq!(pod["metadata"]["labels"]["tier"], "y");
    assert_eq!(pod["metadata"]["labels"]["app.kubernetes.io/name"], "kafka");
    for spec in [&pod["spec"], &render_upgrade_check(flags)?] {
        assert_eq!(spec["imagePullSecrets"], json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]));
        assert_eq!(spec["containers"][0]["imagePullPolicy"], "Always");
        assert_eq!(spec["priorityClassName"], "high");
        let context = &spec["securityContext"];
        assert_eq!(
            json!([context["runAsUser"], context["fsGroup"], context["runAsNonRoot"]]),
            json!([null, 7, true])
        );
    }
    for (name, expected) in [("a", json!([{"name": "a"}])), ("", Value::Null)] {
        let spec = render_upgrade_check(&format!("--set global.imagePullSecrets={name}"))?;
        assert_eq!(spec["imagePullSecrets"], expected);
    }
    for (flags, prefix) in [(flags, "events-kafka-"), ("--set fullnameOverride=bus", "bus-")] {
        let manifests = render_with_hooks(flags)?.replace(prefix, "");
        ensure!(!manifests.contains("events-"), "a name lacks the prefix {prefix}\n{manifests}");
    }
    assert_eq!(render_with_hooks("--set enabled=false,image.repository=")?.trim(), "");
    let manual = render_with_hooks("--set updateStrategy=OnDelete")?;
    ensure!(manual.contains("type: OnDelete") && !manual.contains("kind: Job"));
    Ok(())
}

#[test]
fn schema_registry_is_served_only_by_brokers_and_on_request() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    // Null is what `helm upgrade --reuse-values` leaves for a value that the previous chart lacked.
    for flags in ["", "--set schemaRegistry=null"] {
        let manifests = render(flags)?;
        ensure!(!manifests.contains("schema.registry") && !manifests.contains(": 8081"));
    }

    let objects =
        parse_strict(&render("--set schemaRegistry.enabled=true,controllers.apart=true")?)?;
    let config = str_value(&find_kind(&objects, "ConfigMap")?["data"]["server.properties"]);
    for line in [
        "ottla.schema.registry.listener=0.0.0.0:8081",
        "ottla.schema.registry.security.listener.name=CLIENT",
    ] {
        ensure!(config.lines().any(|other| other == line), "{line}\n{config}");
    }

    let has_port = |object: &&Value| {
        let container = &object["spec"]["template"]["spec"]["containers"][0];
        elements(&object["spec"]["ports"]).any(|port| port["port"] == 8081)
            || elements(&container["ports"]).any(|port| port["containerPort"] == 8081)
    };
    let serving = objects.iter().filter(has_port);
    let serving = serving.map(|it| [&it["kind"], &it["metadata"]["name"]].map(str_value));
    assert_eq!(
        Vec::from_iter(serving),
        [["Service", "events-broker"], ["StatefulSet", "events-broker"]]
    );
    Ok(())
}

#[test]
fn upgrades_that_would_break_the_cluster_are_rejected() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    // Without an API server, the chart's lookups are replaced with files that contain the installed objects.
    let (installed, dir) =
        (parse_strict(&render("--set brokers.replicas=4")?)?, TempDir::new("chart")?);
    let script = r#"tar -xf "$0"/ottla-chart-*.tgz --strip-components=1
        sed -Ei 's/lookup "[^"]*" "([A-Za-z]*)" .Release.Namespace (""|\(.*\))/.Files.Get "\1" | fromJson/' templates/_validate.tpl"#;
    capture_stdout(
        Command::new("sh").args(["-ec", script]).arg(packages_dir()?).current_dir(dir.path()),
    )?;
    std::fs::write(dir.path().join("ConfigMap"), find_kind(&installed, "ConfigMap")?.to_string())?;
    let stateful_sets = json!({"items": [find_kind(&installed, "StatefulSet")?]});
    std::fs::write(dir.path().join("StatefulSet"), stateful_sets.to_string())?;
    for (values, expected) in [
        ("brokers.replicas=5,image.tag=next", None),
        ("brokers.replicas=3", Some("scale down from 4 to 3 brokers")),
        ("brokers.replicas=3,brokers.allowScaleDownTo=3", None),
        ("controllers.replicas=1", Some("change the static voters")),
        ("controllers.apart=true", Some("change the static voters")),
        ("clusterDomain=other", Some("change the static voters")),
        ("controllers.replicas=1,controllers.allowVoterChange=true", None),
        (
            "nameOverride=a,controllers.allowVoterChange=true",
            Some("delete the StatefulSet events-broker"),
        ),
        ("clusterId=other", Some("change the cluster id")),
    ] {
        let mut helm = tool_command("helm");
        helm.args(["template", "events", "--set=image.repository=r,brokers.replicas=4"]);
        helm.args(["--set", values]);
        match (capture_stdout(helm.arg(dir.path())), expected) {
            (Ok(_), None) => {}
            (Err(error), Some(expected)) if error.to_string().contains(expected) => {}
            (result, _) => anyhow::bail!("{values}: expected {expected:?}, got {result:?}"),
        }
    }
    Ok(())
}

#[test]
fn pods_form_a_cluster_and_guard_its_rolling_updates() -> Result<()> {
    if should_skip("kubernetes") {
        return Ok(());
    }
    run_cluster("--set brokers.replicas=4", 4)?;
    run_cluster("--set controllers.apart=true,podSecurityContext.runAsUser=1000680000", 3)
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
            indexes.map(|index| Pod::new(&object["spec"], &format!("{name}-{index}"), &dir)),
        );
    }
    // The brokers come first.
    pods.sort_by(|a, b| a.options.host.cmp(&b.options.host));
    let network = Network::new(pods.iter().map(|pod| pod.options.host.as_str()))?;
    let mut running = pods.iter().map(|pod| pod.start(&network)).collect::<Result<Vec<_>>>()?;
    running
        .iter_mut()
        .zip(&pods)
        .try_for_each(|(container, pod)| container.wait_for(&pod.probes))?;
    let mut first = running.remove(0);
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
    let upgrade = format!("{flags},image.tag=next");
    let (pod, check) = (&pods[brokers - 1], upgrade_check_script(&upgrade)?);
    let highest = running.remove(brokers - 2);
    // The failure of another pod does not affect a pod that is ready, but it stops an update at any step.
    highest.run_script(&pod.probes)?;
    highest.run_script("! grep '^State:.Z' /proc/[0-9]*/status")?;
    expect_failure(&highest, &check, "error: events-broker-0 is down")?;
    let more_voters = format!("{flags},brokers.replicas=5,controllers.replicas=5");
    expect_failure(&highest, &upgrade_check_script(&more_voters)?, "change the static voters")?;
    // A rollback to the installed revision restarts nothing.
    highest.run_script(&upgrade_check_script(flags)?)?;
    let fewer = format!("{flags},brokers.replicas={}", brokers - 1);
    expect_failure(&highest, &upgrade_check_script(&fewer)?, "would scale down")?;
    let allowed = format!("{fewer},brokers.allowScaleDownTo={}", brokers - 1);
    expect_failure(&highest, &upgrade_check_script(&allowed)?, "events-broker-0 is down")?;
    let rollback = upgrade_check_script(&allowed)?.replace("REVISION=\"1-", "REVISION=\"0-");
    expect_failure(&highest, &rollback, "would scale down")?;
    highest.stop()?;
    let mut highest = pod.start(&network)?;
    highest.wait_for("wget -q -O - http://127.0.0.1:9404/readyz/in-sync")?;
    expect_failure(&highest, &pod.probes, "events-broker-0 is down")?;

    let mut first = pods[0].start(&network)?;
    first.wait_for(&pods[0].probes)?;
    highest.wait_for(&pod.probes)?;
    highest.wait_for(&check)?;
    first.wait_for("ottla cluster health")?;

    // A pod that is not ready yet also waits for a higher pod, except for pod 0, after which nothing is restarted.
    highest.stop()?;
    let not_ready = |pod: &Pod| format!("rm -f /tmp/readiness-failures; {}", pod.probes);
    let expected = format!("events-broker-{} is down", brokers - 1);
    running[0].wait_for(&format!("({}) | grep '{expected}'", not_ready(&pods[1])))?;
    expect_failure(&running[0], &not_ready(&pods[1]), &expected)?;
    first.wait_for(&not_ready(&pods[0]))
}

fn expect_failure(container: &Container, script: &str, expected: &str) -> Result<()> {
    let output = container.run_script(&format!("if ({script}); then echo succeeded; fi"))?;
    ensure!(output.contains(expected) && !output.contains("succeeded"), "{output}");
    Ok(())
}

/// Returns a script that runs the upgrade check, in any container with the installed config, with shorter waits.
fn upgrade_check_script(flags: &str) -> Result<String> {
    let spec = render_upgrade_check(&format!("{flags} --set upgradeCheck.timeoutSeconds=1"))?;
    let container = &spec["containers"][0];
    let variables: Vec<_> = elements(&container["env"])
        .map(|entry| format!("{}={}", str_value(&entry["name"]), entry["value"]))
        .collect();
    let command =
        shell_words(&container["command"]).replace("stable_seconds=15", "stable_seconds=2");
    Ok(format!("{} {command}", variables.join(" ")))
}

fn shell_words(command: &Value) -> String {
    let quote = |word| format!("'{}'", str_value(word).replace('\'', r"'\''"));
    elements(command).map(quote).collect::<Vec<_>>().join(" ")
}

/// The container that a kubelet would start for one pod of a StatefulSet.
struct Pod {
    options: LaunchOptions,
    user: Option<u64>,
    /// A script that runs all probes.
    probes: String,
}

impl Pod {
    fn new(stateful_set: &Value, name: &str, volumes: &TempDir) -> Self {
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
            let volume =
                elements(&spec["volumes"]).find(|volume| volume["name"] == mount["name"])?;
            let source = volume["configMap"]["name"]
                .as_str()
                .or_else(|| volume["secret"]["secretName"].as_str())?;
            Some((str_value(&mount["mountPath"]).to_owned(), volumes.path().join(source)))
        });
        let [startup, liveness] = ["startupProbe", "livenessProbe"].map(|probe| {
            let get = &container[probe]["httpGet"];
            let port = elements(&container["ports"])
                .find(|port| port["name"] == get["port"])
                .unwrap_or_default();
            format!(
                "wget -q -O - http://{host}:{}{}",
                port["containerPort"],
                str_value(&get["path"])
            )
        });
        let command =
            elements(&container["command"]).map(|word| str_value(word).to_owned()).collect();
        let readiness =
            shell_words(&container["readinessProbe"]["exec"]["command"]).replace("sleep 5", "true");
        Self {
            options: LaunchOptions {
                host,
                environment: environment.collect(),
                command,
                mounts: mounts.collect(),
            },
            user: spec["securityContext"]["runAsUser"].as_u64(),
            probes: format!("{startup} && {liveness} && {readiness}"),
        }
    }

    fn start(&self, network: &Network) -> Result<Container> {
        let mut options = self.options.clone();
        options.mounts.extend([network.tmp_mount(&options.host)?]);
        network.start_as(&options, self.user)
    }
}
