//! The settings of the broker's own schema registry: `ottla.schema.registry.*`.

use ottla_types::HostPort;

use crate::address::{Listener, host_port};
use crate::broker::{BrokerConfig, ClientAuth};
use crate::load::is_loopback;
use crate::reader::Reader;
use crate::settings::RawConfigs;

const SECURITY_LISTENER: &str = "ottla.schema.registry.security.listener.name";

/// The settings of a broker that serves the schema registry's API.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegistryConfig {
    /// The address to bind.
    pub listener: HostPort,
    /// The Kafka listener whose TLS settings and users apply, in upper case.
    pub security_listener: String,
    /// The replication factor with which `_schemas` is created.
    pub replication_factor: u32,
    /// Whether a compatible change that silently alters values is rejected.
    pub rejects_warnings: bool,
    /// The limit on the total size of all schemas.
    pub text_bytes_max: u64,
}

impl RegistryConfig {
    /// The key that enables the registry.
    pub const LISTENER: &str = "ottla.schema.registry.listener";
    /// The topic config that makes `_schemas` writable for this cluster's registry, and for no other producer.
    pub const MANAGED: &str = "ottla.schema.registry.managed";
    /// The topic config that marks an unfinished restore of `_schemas`.
    pub const RESTORING: &str = "ottla.schema.registry.restoring";

    /// Reads validated settings; `config` must have been parsed from `texts`. Returns `None` unless the node is a broker
    /// with a registry listener.
    ///
    /// # Errors
    /// Returns a message for the user if no Kafka listener can secure the registry.
    pub fn read(config: &BrokerConfig, texts: &RawConfigs) -> Result<Option<Self>, String> {
        let r = Reader::new(texts);
        let listener = r.text(Self::LISTENER).as_deref().and_then(host_port);
        let (Some(listener), true) = (listener, config.roles.broker) else { return Ok(None) };

        let named = r.text(SECURITY_LISTENER).filter(|name| !name.trim().is_empty());
        let security_listener = match named {
            Some(name) => find_listener(config, &name.trim().to_uppercase())?,
            None => select_listener(config)?,
        };

        let replication_factor = r.number_or_null("ottla.schema.registry.replication.factor");
        let replication_factor = replication_factor.and_then(|it| u32::try_from(it).ok());

        Ok(Some(Self {
            listener,
            security_listener: security_listener.name.clone(),
            replication_factor: replication_factor
                .unwrap_or(config.groups.offsets_topic.replication_factor),
            rejects_warnings: r.flag("ottla.schema.registry.reject.warnings"),
            text_bytes_max: r.bytes("ottla.schema.registry.max.bytes"),
        }))
    }

    /// Whether a topic's overrides set [`Self::MANAGED`].
    pub fn is_managed(overrides: &RawConfigs) -> bool {
        is_set(overrides, Self::MANAGED)
    }

    /// Whether a topic's overrides set [`Self::RESTORING`].
    pub fn is_restoring(overrides: &RawConfigs) -> bool {
        is_set(overrides, Self::RESTORING)
    }

    /// A warning if other machines can change schemas without authentication, or send passwords in the clear.
    pub(crate) fn exposure_warning(&self, config: &BrokerConfig) -> Option<String> {
        let address = &self.listener;
        if is_loopback(&address.to_string()) {
            return None;
        }

        let name = &self.security_listener;
        let listener = config.listeners.broker().find(|it| it.name == *name)?;
        let exposure = if !authenticates(config, listener) {
            "lets other machines change schemas without authentication"
        } else if !listener.protocol.has_tls() {
            "receives passwords without encryption"
        } else {
            return None;
        };
        Some(format!(
            "the schema registry on {address} {exposure}, because it has the security of listener {name}; \
             {SECURITY_LISTENER} selects another"
        ))
    }
}

fn is_set(overrides: &RawConfigs, name: &str) -> bool {
    overrides.get(name).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

fn find_listener<'a>(config: &'a BrokerConfig, name: &str) -> Result<&'a Listener, String> {
    let Some(listener) = config.listeners.broker().find(|it| it.name == name) else {
        let names = Vec::from_iter(config.listeners.broker().map(|it| it.name.as_str()));
        return Err(format!(
            "{SECURITY_LISTENER}: this broker has no listener {name}; it has {}",
            names.join(", ")
        ));
    };

    if has_only_kerberos(config, listener) {
        return Err(format!(
            "{SECURITY_LISTENER}: listener {name} has only Kerberos, which the schema registry does not support; \
             name one with PLAIN, SCRAM, OAUTHBEARER or client certificates"
        ));
    }
    Ok(listener)
}

/// If any listener authenticates, so must the registry: an internal PLAINTEXT listener is often a super user.
fn select_listener(config: &BrokerConfig) -> Result<&Listener, String> {
    let needs_authentication = config.security.authorizer.is_some()
        || config.listeners.broker().any(|it| authenticates(config, it));
    let is_usable = |listener: &&Listener| {
        !needs_authentication
            || (authenticates(config, listener) && !has_only_kerberos(config, listener))
    };

    // The inter-broker listener's certificate is the least likely to have the names that clients use.
    let usable = config.listeners.broker().filter(is_usable);
    let best =
        usable.min_by_key(|it| (it.name == config.listeners.inter_broker, !it.protocol.has_tls()));

    best.ok_or_else(|| {
        format!(
            "the schema registry needs a listener with PLAIN, SCRAM, OAUTHBEARER or required client certificates, \
             because this broker has authentication or ACLs. To serve it to User:ANONYMOUS instead, set \
             {SECURITY_LISTENER} to a listener without authentication"
        )
    })
}

fn authenticates(config: &BrokerConfig, listener: &Listener) -> bool {
    let security = config.security.listeners.get(&listener.name);
    let requires_certificate =
        security.is_some_and(|it| it.tls.client_auth == ClientAuth::Required);

    listener.protocol.has_sasl() || (listener.protocol.has_tls() && requires_certificate)
}

fn has_only_kerberos(config: &BrokerConfig, listener: &Listener) -> bool {
    let security = config.security.listeners.get(&listener.name);

    listener.protocol.has_sasl()
        && security.is_none_or(|it| it.sasl.mechanisms.iter().all(|name| name == "GSSAPI"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUTHORIZER: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    /// The selected listener of a broker whose inter-broker listener is A, or the error.
    fn select(protocols: [&str; 2], more: &[&str]) -> String {
        let [a, b] = protocols;
        let map = format!("listener.security.protocol.map=A:{a},B:{b},C:PLAINTEXT");
        let lines = [
            "process.roles=broker",
            "node.id=1",
            "controller.quorum.voters=2@c:1",
            "controller.listener.names=C",
            "listeners=A://a:1,B://a:2",
            "inter.broker.listener.name=A",
            "sasl.enabled.mechanisms=SCRAM-SHA-512",
            "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
            "ottla.schema.registry.listener=a:8081",
            &map,
        ];
        let pairs = lines.iter().chain(more).filter_map(|line| line.split_once('='));
        let texts = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();

        match RegistryConfig::read(&BrokerConfig::read(&texts).unwrap(), &texts) {
            Ok(config) => config.unwrap().security_listener,
            Err(message) => message,
        }
    }

    #[test]
    fn registry_is_anonymous_only_without_security_or_on_request() {
        let named = "ottla.schema.registry.security.listener.name=a";
        let kerberos = "listener.name.b.sasl.enabled.mechanisms=GSSAPI";
        let jaas = "listener.name.b.gssapi.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule \
                    required useKeyTab=true storeKey=true keyTab=\"/etc/kafka.keytab\" principal=\"kafka/host@R\";";
        let rejected = "the schema registry needs a listener with";

        for (protocols, more, expected) in [
            (["PLAINTEXT", "PLAINTEXT"], &[][..], "B"),
            (["PLAINTEXT", "SASL_PLAINTEXT"], &[], "B"),
            (["SASL_PLAINTEXT", "PLAINTEXT"], &[], "A"),
            (["SSL", "PLAINTEXT"], &["ssl.client.auth=required"], "A"),
            (["PLAINTEXT", "PLAINTEXT"], &[AUTHORIZER], rejected),
            (["PLAINTEXT", "SSL"], &[AUTHORIZER, "ssl.client.auth=requested"], rejected),
            (["PLAINTEXT", "SASL_PLAINTEXT"], &[kerberos, jaas], rejected),
            (["PLAINTEXT", "SASL_PLAINTEXT"], &[AUTHORIZER, named], "A"),
        ] {
            let selected = select(protocols, more);
            assert!(selected.starts_with(expected), "{protocols:?} {more:?}: {selected}");
        }
    }
}
