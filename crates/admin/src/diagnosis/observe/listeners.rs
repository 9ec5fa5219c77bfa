//! Observes the addresses that the brokers advertise on the listeners that this client does not use.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::{Admin, HostPort};
use ottla_types::NodeId;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::broker::fetch_status;
use crate::diagnosis::observations::{
    BrokerObservation, Endpoint, Listeners, Observed, Probe, Vantage,
};
use crate::diagnosis::{Gap, listeners};

/// Short, because a firewall may drop every probe, and the console's overview waits for them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a stopping broker takes from closing its first listener to closing its last.
const LISTENERS_CLOSE_TIME: Duration = Duration::from_millis(200);
/// The probes run concurrently, and each takes one of the broker's file descriptors.
const PROBES_MAX: usize = 64;

/// The document of `ottla.status.listeners`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Page {
    current: String,
    inter_broker: String,
    endpoints: Vec<PageEndpoint>,
}

#[derive(Deserialize)]
struct PageEndpoint {
    broker: u32,
    listener: String,
    host: String,
    port: u16,
}

pub(super) async fn observe(
    admin: &Admin,
    brokers: &[BrokerObservation],
    vantage: Vantage,
) -> Observed<Listeners> {
    let Page { current, inter_broker, endpoints } = fetch_page(admin, brokers).await?;
    let endpoints = endpoints.into_iter().map(|it| Endpoint {
        broker: NodeId(it.broker),
        listener: it.listener,
        address: HostPort::new(it.host, it.port),
        probe: None,
    });
    let mut found = Listeners { current, inter_broker, endpoints: endpoints.collect() };

    // On a client's machine, the other listeners are not expected to be reachable.
    if vantage == Vantage::Broker {
        let probes = found.endpoints.iter().enumerate();
        let probes = probes.filter(|(_, it)| listeners::needs_probe(&found, it, brokers));
        let probes = probes
            .take(PROBES_MAX)
            .map(async |(index, it)| (index, probe_running_broker(it, brokers).await));

        for (index, result) in join_all(probes).await {
            if let Some(endpoint) = found.endpoints.get_mut(index) {
                endpoint.probe = Some(result);
            }
        }
    }
    Ok(found)
}

/// Every broker knows all registrations, so the first one that has the page is enough.
async fn fetch_page(admin: &Admin, brokers: &[BrokerObservation]) -> Observed<Page> {
    for broker in brokers.iter().filter(|it| it.runs_ottla() == Some(true)) {
        let text = fetch_status(admin, &broker.node, "ottla.status.listeners").await;
        let text = text.map_err(|it| Gap::from_error(&it, "DescribeConfigs on the cluster"))?;

        // An earlier release has no such page.
        if !text.is_empty() {
            return serde_json::from_str(&text).map_err(Gap::unknown);
        }
    }

    let asked = brokers.iter().max_by_key(|it| it.is_serving());
    let gap = asked.and_then(|it| it.configs.clone().err());
    Err(gap.unwrap_or_else(|| Gap::unknown("no broker lists them")))
}

/// A refusal says nothing about the address if the broker has stopped since it responded.
async fn probe_running_broker(endpoint: &Endpoint, brokers: &[BrokerObservation]) -> Probe {
    let result = probe(&endpoint.address).await;
    let broker = brokers.iter().find(|it| it.node.id == endpoint.broker);
    let (Probe::Refused, Some(broker)) = (&result, broker) else { return result };

    tokio::time::sleep(LISTENERS_CLOSE_TIME).await;
    match probe(&broker.node.address).await {
        Probe::Connects => probe(&endpoint.address).await,
        Probe::Refused | Probe::Failed(_) => {
            Probe::Failed("the broker has just stopped".to_owned())
        }
    }
}

/// Opens a TCP connection, and closes it without sending anything.
async fn probe(address: &HostPort) -> Probe {
    let connecting = TcpStream::connect((address.host.as_str(), address.port));

    match timeout(PROBE_TIMEOUT, connecting).await {
        Ok(Ok(_)) => Probe::Connects,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Probe::Refused,
        Ok(Err(error)) => Probe::Failed(error.to_string()),
        Err(_) => Probe::Failed("timed out".to_owned()),
    }
}
