//! Tests with brokers that are down, do not respond, or throttle the client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::{Client, ClientError, ClientOptions, HostPort};
use ottla_codec::Str;
use ottla_net::{BoundListener, ListenerOptions};
use ottla_protocol::*;
use tokio::net::TcpListener;

use super::{World, encode, in_time, usual, versions, world_at, world_on};

/// A port without a listener.
fn free_port() -> u16 {
    BoundListener::bind(ListenerOptions::new("X", "127.0.0.1", 0)).unwrap().address().port()
}

/// A broker in a cluster without topics whose other brokers have these ports.
fn one_of(others: Vec<u16>) -> World {
    world_at(|own| {
        move |api, version, body: Bytes| match api {
            ApiKey::Metadata => {
                let ports = std::iter::once(own).chain(others.iter().copied());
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
            _ => usual(own, 1, api, version, body),
        }
    })
}

#[tokio::test]
async fn any_broker_that_is_known_is_asked_and_then_the_bootstrap_addresses() {
    let (last, known) = (one_of(Vec::new()), one_of(Vec::new()));
    let first = one_of(vec![known.port]);
    let at = |port| HostPort::new("127.0.0.1", port);
    let mut options = ClientOptions::new(vec![at(first.port), at(last.port)]);
    options.api_timeout = Duration::from_secs(5);
    let client = Client::new(options);
    let brokers = async || {
        let answer = async {
            loop {
                // The first call after a broker stops may find its connection closed.
                match client.metadata(Some(&[]), false).await {
                    Ok(metadata) => break metadata,
                    Err(ClientError::Call(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        };
        in_time(answer).await.brokers.iter().map(|node| node.address.port).collect::<Vec<_>>()
    };
    assert_eq!(brokers().await, [first.port, known.port]);
    drop(first.server);
    assert_eq!(brokers().await, [known.port]);
    // No known broker responds any more, so the client falls back to the bootstrap addresses.
    drop(known.server);
    assert_eq!(brokers().await, [last.port]);
}

#[tokio::test]
async fn a_broker_that_accepts_and_keeps_silent_does_not_use_up_the_time() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = one_of(Vec::new());
    let mut options = world.options();
    options.bootstrap.insert(0, HostPort::from(silent.local_addr().unwrap()));
    in_time(Client::new(options.clone()).metadata(Some(&[]), false)).await.unwrap();

    // With only this address, the call fails after the request timeout, and the client reports what it was waiting for.
    options.bootstrap.truncate(1);
    options.connection.request_timeout = Duration::from_millis(300);
    let client = Client::new(options);
    let mut waits = client.waits();
    let (failed, told) =
        tokio::join!(client.metadata(Some(&[]), false), waits.next(Duration::from_millis(50)));
    assert!(failed.unwrap_err().is_outage());
    let told = told.unwrap().to_string();
    assert!(told.starts_with("waiting for 127.0.0.1:"), "{told}");
}

#[tokio::test]
async fn a_node_that_is_being_started_is_waited_for() {
    let port = free_port();
    let mut options = ClientOptions::new(vec![HostPort::new("127.0.0.1", port)]);
    assert!(Client::new(options.clone()).bootstrap().await.is_err());
    options.start_patience = Duration::from_secs(10);
    let client = Client::new(options);
    let mut waits = client.waits();
    let start = async {
        let told = waits.next(Duration::from_millis(1)).await.unwrap();
        (told, world_on(port, |port| move |api, version, body| usual(port, 1, api, version, body)))
    };
    let (reached, (told, _world)) =
        in_time(async { tokio::join!(client.bootstrap(), start) }).await;
    assert_eq!(reached.unwrap().address().port, port);
    assert!(told.to_string().starts_with("connecting to "), "{told}");
}

#[tokio::test]
async fn a_client_keeps_silent_for_as_long_as_a_quota_asks() {
    let world = world_at(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Metadata => {
                encode(&MetadataResponse { throttle_time_ms: 200, ..Default::default() }, version)
            }
            ApiKey::ApiVersions => versions(version, &super::OFFERED),
            _ => usual(port, 1, api, version, body),
        }
    });
    let client = world.client();
    client.metadata(Some(&[]), false).await.unwrap();
    let answered = Instant::now();
    client.metadata(Some(&[]), false).await.unwrap();
    assert!(Duration::from_millis(190) <= answered.elapsed(), "{:?}", answered.elapsed());
}
