//! Opens the schema registry's listener, and secures it like one of the broker's Kafka listeners.

mod access;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_auth::host_name;
use ottla_config::{Loaded, Origin, RegistryConfig};
use ottla_node_context::BrokerPhase;
use ottla_registry_service::{
    AuthenticationError, Caller, ClientCredentials, RegistryListener, Security,
};
use ottla_tls::ServerTls;
use ottla_types::BoxFuture;

use self::access::RegistryCaller;
use crate::authentication::{AuthOutcome, ClientIdentity, HttpAuthenticator};
use crate::node::{StartError, wait_until_listener_may_open};
use crate::parts::NodeParts;

/// The request's name in the audit log.
const AUDIT_NAME: &str = "SchemaRegistry";

/// Reads the registry's settings. The default listener of a node without a config file is left out if it cannot be
/// secured.
pub(crate) fn read_config(loaded: &Loaded) -> Result<Option<RegistryConfig>, StartError> {
    match RegistryConfig::read(&loaded.config, &loaded.settings.texts()) {
        Err(reason) if is_default_listener(loaded) => {
            tracing::info!("not starting the schema registry: {reason}");
            Ok(None)
        }
        read => read.map_err(StartError::Security),
    }
}

/// Binds the registry's port, if there is one. The default listener is left out if its port is in use.
pub(crate) fn bind(loaded: &Loaded) -> Result<Option<RegistryListener>, StartError> {
    let Some(config) = read_config(loaded)? else { return Ok(None) };
    let address = config.listener.to_string();

    match RegistryListener::bind(config) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if is_default_listener(loaded) => {
            tracing::warn!(
                address,
                %error,
                "failed to bind the schema registry's port, so it is unavailable; set {} to another address, or to none",
                RegistryConfig::LISTENER
            );
            Ok(None)
        }
        Err(source) => Err(StartError::SchemaRegistry { address, source }),
    }
}

fn is_default_listener(loaded: &Loaded) -> bool {
    loaded.settings.get(RegistryConfig::LISTENER).is_none_or(|it| it.origin == Origin::BuiltIn)
}

pub(crate) fn serve(parts: &Arc<NodeParts>, listener: RegistryListener) -> std::io::Result<()> {
    let security = ListenerSecurity {
        parts: parts.clone(),
        listener: listener.security_listener().to_owned(),
        authenticator: HttpAuthenticator::default(),
    };
    parts.schemas.serve(listener, Arc::new(security))
}

/// The current certificate, users and ACLs of a Kafka listener. While it is removed, or its dynamic settings cannot be
/// applied, every client is rejected.
struct ListenerSecurity {
    parts: Arc<NodeParts>,
    listener: String,
    authenticator: HttpAuthenticator,
}

impl ListenerSecurity {
    async fn identify(
        &self,
        client: ClientCredentials<'_>,
    ) -> Result<Arc<dyn Caller>, AuthenticationError> {
        let parts = &*self.parts;
        if parts.node.registration.has_stale_metadata.load(Ordering::Relaxed) {
            let reason = "this broker's users and ACLs are stale because of a hung disk";
            return Err(AuthenticationError::Unavailable(reason.to_owned()));
        }

        let authenticated = self.authenticator.authenticate(
            &parts.authentication,
            &parts.node,
            &self.listener,
            &client,
        );
        let principal = match authenticated.await {
            Ok(principal) => principal,
            Err(failure) => {
                if let Some(cause) = &failure.cause {
                    AuthOutcome::Failed.record(&parts.node.metrics, &self.listener);
                    tracing::info!(peer = %client.peer, cause, "failed authentication with the schema registry");
                    tokio::time::sleep(parts.authentication.failure_delay).await;
                }
                return Err(AuthenticationError::Rejected(failure.message));
            }
        };

        let identity =
            ClientIdentity { principal, by_token: false, host: host_name(client.peer.ip()) };
        let now = parts.node.clock.now();
        Ok(Arc::new(RegistryCaller(parts.authorization.permissions(
            Arc::new(identity),
            AUDIT_NAME,
            now,
        ))))
    }

    fn closed_listener(&self) -> String {
        format!("listener {}, whose security the schema registry has, is not open", self.listener)
    }
}

impl Security for ListenerSecurity {
    fn wait_until_ready(&self) -> BoxFuture<'_, ()> {
        let ready = async {
            let mut phase = self.parts.node.registration.phase.subscribe();
            // This cannot fail: the node owns the sender.
            drop(phase.wait_for(|phase| *phase >= BrokerPhase::Running).await);
            self.parts.authorization.wait_until_loaded().await;
        };
        Box::pin(wait_until_listener_may_open(&self.parts, &self.listener, ready))
    }

    fn tls(&self) -> Result<Option<Arc<ServerTls>>, String> {
        let config = self.parts.node.config.load();
        let listener = config.listeners.broker().find(|it| it.name == self.listener);
        let listener = listener.ok_or_else(|| self.closed_listener())?;
        if !listener.protocol.has_tls() {
            return Ok(None);
        }

        let tls = self.parts.certificates.load().get(&self.listener).cloned();
        tls.map(Some).ok_or_else(|| self.closed_listener())
    }

    fn authenticate<'a>(
        &'a self,
        client: ClientCredentials<'a>,
    ) -> BoxFuture<'a, Result<Arc<dyn Caller>, AuthenticationError>> {
        Box::pin(self.identify(client))
    }
}
