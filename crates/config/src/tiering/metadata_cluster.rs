//! Rejects settings with which Kafka keeps `__remote_log_metadata` in another cluster. Ottla would start an empty one.

use super::plugin_keys::PluginKeys;
use crate::address::{host_port, parse_listener_endpoint};
use crate::is_loopback;
use crate::reader::Reader;
use crate::value::split_list;

/// Strimzi sets such a key to the cluster itself, which is accepted.
pub(super) fn reject_other_cluster(r: &Reader<'_>, keys: &mut PluginKeys<'_>) {
    let listeners = [r.list("listeners"), r.list("advertised.listeners")].concat();
    let is_own =
        |server: &String| listeners.iter().any(|listener| names_listener(server, listener));

    for client in ["common.client", "producer", "consumer", "admin"] {
        let key = format!("remote.log.metadata.{client}.bootstrap.servers");
        if keys.text(&key).is_some_and(|servers| !split_list(&servers).iter().any(is_own)) {
            keys.reject(
                &key,
                "it names no listener of this broker, and Ottla cannot use the __remote_log_metadata of another \
                 cluster; remove the key, and if it names another cluster, run `ottla tier rebuild` afterwards",
            );
        }
    }
}

/// Whether `server` is the listener's address, or a Kubernetes service whose domain has the listener's host.
fn names_listener(server: &str, listener: &str) -> bool {
    // Kafka's clients ignore a scheme.
    let address = server.split_once("://").map_or(server, |(_, address)| address);
    let Some(server) = host_port(address) else { return false };
    let Some((_, host, port)) = parse_listener_endpoint(listener) else { return false };
    let labels =
        |host: &str| format!(".{}.", host.to_ascii_lowercase().trim_end_matches(".cluster.local"));

    server.port == port
        && (is_loopback(&server.host)
            || host.is_some_and(|host| labels(&host).contains(&labels(&server.host))))
}
