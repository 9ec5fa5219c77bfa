//! What a listener advertises: its own endpoints, and its APIs.

use std::time::Duration;

use ottla_client::{Connection, ConnectionOptions};
use ottla_testkit::{NodeOptions, free_port, wait_until};

use crate::support::{check_failure, run_json, run_ok, run_ottla, running_node};

#[test]
fn client_telemetry_apis_can_be_turned_off_and_on() {
    let key = "ottla.client.telemetry.enable";
    let node = running_node(NodeOptions::default().with_property(key, "false")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let telemetry_apis = || {
        let (address, options) = (node.bootstrap().parse().unwrap(), ConnectionOptions::default());
        let connection = runtime.block_on(Connection::open(address, &options)).unwrap();
        let apis = &connection.api_versions().api_keys;
        apis.iter().filter(|api| matches!(api.api_key, 71 | 72)).count()
    };
    assert_eq!(telemetry_apis(), 0);
    let enable = format!("{key}=true");
    run_ok(&["-b", node.bootstrap(), "config", "alter", "broker", "1", "--set", &enable], "")
        .unwrap();
    wait_until("the telemetry APIs", Duration::from_secs(30), || telemetry_apis() == 2).unwrap();
}

#[test]
fn response_contains_the_endpoint_of_the_receiving_listener() {
    let ports = [(); 4].map(|()| free_port().unwrap());
    let [inner, outer, hidden, controller] = ports;
    let listeners = format!(
        "INNER://127.0.0.1:{inner},OUTER://127.0.0.1:{outer},HIDDEN://127.0.0.1:{hidden},\
         CONTROLLER://127.0.0.1:{controller}"
    );
    let advertised =
        format!("INNER://127.0.0.1:{inner},OUTER://localhost:{outer},HIDDEN://kafka.example:19092");
    let map = "INNER:PLAINTEXT,OUTER:PLAINTEXT,HIDDEN:PLAINTEXT,CONTROLLER:PLAINTEXT";
    let options = NodeOptions::default()
        .with_property("listeners", &listeners)
        .with_property("advertised.listeners", &advertised)
        .with_property("listener.security.protocol.map", map)
        .with_property("inter.broker.listener.name", "INNER")
        .with_property("controller.quorum.voters", &format!("1@127.0.0.1:{controller}"));
    // `Node::start_as` would wait on the default listener, which this node does not have, so start it directly.
    let node = crate::support::formatted_node(options).unwrap();
    let arguments = ["server", &crate::support::properties_path(&node)];
    let mut command = crate::support::command(&arguments);
    let log = node.dir().join("own.log");
    let process = ottla_testkit::Process::start(&mut command, &log).unwrap();
    process.wait_for_output(" ready", Duration::from_secs(30)).unwrap();
    let cases = [
        (inner, format!("127.0.0.1:{inner}")),
        (outer, format!("localhost:{outer}")),
        (hidden, "kafka.example:19092".to_owned()),
    ];
    for (port, expected) in cases {
        let address = format!("127.0.0.1:{port}");
        let info = run_json(&["-b", &address, "cluster", "info"]).unwrap();
        assert_eq!(info["brokers"][0]["address"], expected, "{info}");
    }
    // `ottla doctor` detects and explains the most common mistake: an advertised address that clients cannot reach.
    let address = format!("127.0.0.1:{hidden}");
    let result = run_ottla(&["-b", &address, "--timeout", "5", "doctor"]).unwrap();
    assert_eq!(result.code, Some(10), "{}{}", result.stdout, result.stderr);
    let output = format!("{}{}", result.stdout, result.stderr);
    assert!(
        output.contains("kafka.example:19092") && output.contains("advertised.listeners"),
        "{output}"
    );
    // A client with this problem prints the same explanation.
    let result =
        run_ottla(&["-b", &address, "--timeout", "5", "produce", "t", "-P", "/dev/null"]).unwrap();
    if result.code != Some(0) {
        check_failure("produce", &result, 4, &["advertised.listeners"]).unwrap();
    }
}

#[test]
fn controller_listener_rejects_client_requests() {
    let node = running_node(NodeOptions::default()).unwrap();
    let result =
        run_ottla(&["-b", node.controller_address(), "--timeout", "5", "topic", "list"]).unwrap();
    assert_ne!(result.code, Some(0), "{}", result.stdout);
    assert!(result.stderr.starts_with("error: "), "{}", result.stderr);
}

#[test]
fn startup_with_a_port_in_use_formats_nothing() {
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap();
    for (clients, http) in
        [(taken.to_string(), "none".to_owned()), ("127.0.0.1:0".to_owned(), taken.to_string())]
    {
        let dir = ottla_testkit::TempDir::new("taken").unwrap();
        let data = dir.path().join("data");
        let properties = [
            format!("listeners=PLAINTEXT://{clients},CONTROLLER://127.0.0.1:0"),
            format!("ottla.http.listener={http}"),
            format!("log.dirs={}", data.display()),
        ];
        let mut arguments = vec!["server"];
        arguments.extend(properties.iter().flat_map(|property| ["--override", property.as_str()]));
        let result = run_ottla(&arguments).unwrap();
        check_failure(&properties[0], &result, 7, &[&taken.to_string()]).unwrap();
        assert!(!data.join("meta.properties").exists(), "{properties:?}");
    }
}
