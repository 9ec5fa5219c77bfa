//! Plan files with typical mistakes and encodings, and the options that override them.

use anyhow::{Result, ensure};

use super::LoadFixture;

/// The bootstrap address for dry runs, which never connect to it.
const UNUSED_ADDRESS: &str = "127.0.0.1:1";

#[test]
fn invalid_plans_are_explained_before_the_run() -> Result<()> {
    for (scenario_part, top_level_part, message) in [
        ("durration: 1s", "", "scenarios.a: unknown key `durration`; did you mean `duration`?"),
        ("max_vus: 5", "", "did you mean `maxVUs`?"),
        ("executor: constant-arival-rate", "", "did you mean `constant-arrival-rate`?"),
        ("startTime: soon", "", "scenarios.a.startTime: `soon` is not a time"),
        ("rate: 2", "", "duplicate entry"),
        ("action: consume", "", "must keep reading"),
        ("value: {size: 1GB}", "", "at most 100MiB"),
        ("value: {template: '{{uid}}'}", "", "did you mean `uuid`?"),
        ("value: {lines: none.txt}", "", "scenarios.a.value.lines: none.txt: No such file"),
        ("", "client: {lingr.ms: 1}", "did you mean `linger.ms`?"),
        ("", "client: {acks: 2}", "expected 0, 1 or all"),
        ("", "tags:\n\ta: b", "spaces, not tabs"),
        ("", "thresholds: {kafka_e2e_latancy: [avg<1]}", "did you mean `kafka_e2e_latency`?"),
        ("", "thresholds: {kafka_e2e_latency: [avg<1]}", "no scenario reports this metric"),
        (
            "",
            "thresholds: {iterations: [p(99)<1]}",
            "unknown counter statistic `p(99)`; expected one of: count, rate",
        ),
        ("", "thresholds: {'iterations{scenario:b}': [count<1]}", "unknown scenario `b`"),
        (
            "",
            "thresholds: {'checks{check:nothing_lost}': [rate==1]}",
            "did you mean `nothing lost`?",
        ),
        ("", "thresholds: {iterations: [count=1]}", "is not a comparison"),
        ("}, b: {topic: t, rate: 0, duration: 1s", "", "scenarios.b.rate: must be greater than 0"),
        ("}, b: {topic: t, stages: [{duration: 1s, target: 0}]", "", "at least one `target`"),
        ("action: e2e, groupPerTopic: true", "", "needs `group`"),
        (
            "",
            &format!("tags: {}", "[".repeat(1 << 20)),
            "line 2: collections are nested more than 128",
        ),
    ] {
        let plan = format!(
            "scenarios: {{a: {{topic: t, rate: 1, duration: 1s, {scenario_part}}}}}\n{top_level_part}"
        );
        let output = LoadFixture::new(UNUSED_ADDRESS, &plan)?
            .run_expecting(104, "run plan.yaml --dry-run")?;
        ensure!(
            output.stderr.starts_with("error: plan.yaml: ") && output.stderr.contains(message),
            output.stderr
        );
    }
    Ok(())
}

#[test]
fn encoding_and_line_endings_do_not_change_a_plan() -> Result<()> {
    let plan = include_str!("../../../../../docs/develop/load/restart.yaml");
    let load = LoadFixture::new(UNUSED_ADDRESS, plan)?;
    let clean = load.run_expecting(0, "run plan.yaml --dry-run")?.stderr;
    let windows = format!("\u{feff}{}", plan.replace('\n', "\r\n"));
    for bytes in
        [windows.clone().into_bytes(), windows.encode_utf16().flat_map(u16::to_be_bytes).collect()]
    {
        load.write("PLAN.YML", bytes)?;
        assert_eq!(load.run_expecting(0, "run PLAN.YML --dry-run")?.stderr, clean);
    }
    load.write("a.TOML", "\u{feff}client.linger.ms = 1\r\n[scenarios.a]\r\ntopic = 't'\r\nrate = 1_000\r\nduration = '1m'")?;
    ensure!(
        load.run_expecting(0, "run a.TOML --dry-run")?
            .stderr
            .ends_with("* a: produce, 1k iterations/s for 1m0s\n")
    );
    load.write("a.toml", "[client]\nssl.key.password = hunter2")?;
    let message = load.run_expecting(104, "run a.toml --dry-run")?.stderr;
    ensure!(message.contains("line 2") && !message.contains("hunter2"), message);
    Ok(())
}

#[test]
fn k6_options_replace_the_executors() -> Result<()> {
    let plan = "scenarios: {a: {topic: t, rate: 5, duration: 30, maxVUs: 9}, b: {topic: t, vus: 2, iterations: 8}}";
    let load = LoadFixture::new(UNUSED_ADDRESS, plan)?;
    for (args, expected) in [
        ("", ["5 iterations/s for 30ms", "scenarios.a.duration: 30 has no unit, so it means 30ms"]),
        ("--vus 3", ["a: produce, 3 VUs for 30ms", "b: produce, 8 iterations shared by 3 VUs"]),
        ("--duration 1m", ["b: produce, 2 VUs for 1m0s", "the command line replaces its `rate`"]),
        (
            "-u 4 -i 7 -o csv=x -ohtml -o json",
            ["a: produce, 7 iterations", "b: produce, 7 iterations shared by 4"],
        ),
    ] {
        let output = load.run_expecting(0, &format!("run plan.yaml --dry-run {args}"))?;
        ensure!(expected.iter().all(|it| output.stderr.contains(it)), output.stderr);
    }
    let output = load.run_expecting(104, "run plan.yaml --dry-run -o csv=filename=x")?;
    ensure!(output.stderr.contains("did you mean `fileName`?"), output.stderr);
    Ok(())
}
