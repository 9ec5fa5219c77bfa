//! Tests with brokers that are down, do not respond, or throttle the client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::{Client, ClientError, ClientOptions, HostPort};
use ottla_codec::Str;
use ottla_net::{BoundListener, ListenerOptions};
use ottla_protocol::*;
use tokio::net::TcpListener;

use super::{
    MockBroker, api_versions_body, default_response, encode, mock_broker_on_port,
    mock_broker_with_port, with_timeout,
};

/// A port without a listener.
fn free_port() -> u16 {
    BoundListener::bind(ListenerOptions::new("X", "127.0.0.1", 0)).unwrap().address().port()
}

/// Starts a mock broker whose Metadata response lists itself and brokers on the ports in `others`, and no topics.
fn broker_with_peers(others: Vec<u16>) -> MockBroker {
    mock_broker_with_port(|own_port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Metadata => {
                let ports = std::iter::once(own_port).chain(others.iter().copied());
                let brokers = ports.zip(1..).map(|(port, node_id)| {
                    metadata_response::MetadataResponseBroker {
                        node_id,
                        host: Str::from_static("127.0.0.1"),
                        port: i32::from(port),
                        ..Default::default()
                    }
                });
                let brokers = brokers.collect();
                encode(&MetadataResponse { brokers, ..Default::default() }, version)
            }
            _ => default_response(own_port, 1, api, version, body),
        }
    })
}

#[tokio::test]
async fn client_tries_known_brokers_before_bootstrap_addresses() {
    let (last, discovered) = (broker_with_peers(Vec::new()), broker_with_peers(Vec::new()));
    let first = broker_with_peers(vec![discovered.port]);
    let at = |port| HostPort::new("127.0.0.1", port);
    let mut options = ClientOptions::new(vec![at(first.port), at(last.port)]);
    options.api_timeout = Duration::from_secs(5);
    let client = Client::new(options);
    let brokers = async || {
        let fetch_metadata = async {
            loop {
                // The first call after a broker stops may find its connection closed.
                match client.metadata(Some(&[]), false).await {
                    Ok(metadata) => break metadata,
                    Err(ClientError::Call(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        };
        with_timeout(fetch_metadata)
            .await
            .brokers
            .iter()
            .map(|node| node.address.port)
            .collect::<Vec<_>>()
    };
    assert_eq!(brokers().await, [first.port, discovered.port]);
    drop(first.server);
    assert_eq!(brokers().await, [discovered.port]);
    // No known broker responds any more, so the client falls back to the bootstrap addresses.
    drop(discovered.server);
    assert_eq!(brokers().await, [last.port]);
}

#[tokio::test]
async fn unresponsive_broker_does_not_exhaust_the_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = broker_with_peers(Vec::new());
    let mut options = broker.options();
    options.bootstrap.insert(0, HostPort::from(silent.local_addr().unwrap()));
    with_timeout(Client::new(options.clone()).metadata(Some(&[]), false)).await.unwrap();

    // With only the unresponsive address, the client reports what it is waiting for.
    options.bootstrap.truncate(1);
    let client = Client::new(options.clone());
    let mut waits = client.waits();

    let reported = tokio::select! {
        result = client.metadata(Some(&[]), false) => panic!("no wait was reported: {result:?}"),
        reported = waits.next(Duration::from_millis(50)) => reported.unwrap().to_string(),
    };
    assert!(reported.starts_with("waiting for 127.0.0.1:"), "{reported}");

    options.connection.request_timeout = Duration::from_millis(300);
    let failed = with_timeout(Client::new(options).metadata(Some(&[]), false)).await;
    assert!(failed.unwrap_err().is_outage());
}

#[tokio::test]
async fn client_waits_for_a_starting_node() {
    let port = free_port();
    let mut options = ClientOptions::new(vec![HostPort::new("127.0.0.1", port)]);
    assert!(Client::new(options.clone()).connect_to_any_broker().await.is_err());
    options.start_patience = Duration::from_secs(10);
    let client = Client::new(options);
    let mut waits = client.waits();
    let start = async {
        let reported = waits.next(Duration::from_millis(1)).await.unwrap();
        (
            reported,
            mock_broker_on_port(port, |port| {
                move |api, version, body| default_response(port, 1, api, version, body)
            }),
        )
    };
    let (connected, (reported, _broker)) =
        with_timeout(async { tokio::join!(client.connect_to_any_broker(), start) }).await;
    assert_eq!(connected.unwrap().address().port, port);
    assert!(reported.to_string().starts_with("connecting to "), "{reported}");
}

#[tokio::test]
async fn client_waits_for_the_throttle_time() {
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Metadata => {
                encode(&MetadataResponse { throttle_time_ms: 200, ..Default::default() }, version)
            }
            ApiKey::ApiVersions => api_versions_body(version, &super::SUPPORTED_APIS),
            _ => default_response(port, 1, api, version, body),
        }
    });
    let client = broker.client();
    client.metadata(Some(&[]), false).await.unwrap();
    let responded_at = Instant::now();
    client.metadata(Some(&[]), false).await.unwrap();
    assert!(Duration::from_millis(190) <= responded_at.elapsed(), "{:?}", responded_at.elapsed());
}
