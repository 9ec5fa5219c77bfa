//! The client side of GSSAPI (RFC 4752): presents a Kerberos ticket for the broker.

use std::path::PathBuf;

use ottla_auth::JaasModule;
use ottla_sys::{GssContext, GssCredential, GssError, GssSource};

/// The Kerberos principal of a client, and the source of its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KerberosLogin {
    /// The principal name with its realm; `None` uses the default principal.
    pub principal: Option<String>,
    /// The keytab file; `None` uses the ticket obtained by `kinit`.
    pub keytab: Option<PathBuf>,
    /// The ticket cache; `None` uses the default cache.
    pub cache: Option<String>,
    /// The brokers' service name, `sasl.kerberos.service.name`.
    pub service: String,
}

impl KerberosLogin {
    /// Reads the options of Java's `Krb5LoginModule`. If `service` is `None`, the module must set `serviceName`.
    pub(super) fn from_module(module: &JaasModule, service: Option<&str>) -> Option<Self> {
        let option = |name| module.option(name).map(|text| text.expose().to_owned());
        let is_set = |name| option(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let path = |text: String| text.strip_prefix("file:").map(str::to_owned).unwrap_or(text);
        Some(Self {
            principal: option("principal"),
            keytab: match option("keyTab") {
                Some(keytab) if is_set("useKeyTab") => Some(path(keytab).into()),
                _ => None,
            },
            cache: option("ticketCache").map(|cache| format!("FILE:{}", path(cache))),
            service: service.map(str::to_owned).or_else(|| option("serviceName"))?,
        })
    }

    fn credential(&self) -> Result<GssCredential, GssError> {
        let source = match &self.keytab {
            Some(path) => GssSource::Keytab(path),
            None => GssSource::Cache(self.cache.as_deref()),
        };
        GssCredential::client(self.principal.as_deref(), source)
    }
}

/// The client side of the GSSAPI exchange with one broker.
pub(super) struct GssapiExchange {
    login: KerberosLogin,
    /// The host-based service name, `service@host`.
    service: String,
    context: GssContext,
    /// The client principal, set once the security context is established.
    principal: Option<String>,
}

impl GssapiExchange {
    pub(super) async fn start(
        login: &KerberosLogin,
        host: &str,
    ) -> Result<(Vec<u8>, Self), GssError> {
        let service = format!("{}@{host}", login.service);
        let login = login.clone();
        let context = GssContext::new();
        let exchange = Self { login, service, context, principal: None };
        exchange.step(Vec::new()).await
    }

    /// Returns the response to a broker message, and the next state, which is `None` after the last message.
    pub(super) async fn respond(
        mut self,
        message: Vec<u8>,
    ) -> Result<(Vec<u8>, Option<Self>), String> {
        let to_message = |error: GssError| error.to_string();
        let Some(user) = &self.principal else {
            let (response, next) = self.step(message).await.map_err(to_message)?;
            return Ok((response, Some(next)));
        };
        let offer = self.context.unwrap(&message).map_err(to_message)?;
        if offer.first().is_none_or(|layers| layers & 1 == 0) {
            return Err("the broker requires a GSSAPI security layer, which is not supported; use TLS instead".into());
        }
        // Reply format: the security layer (1 = none), the maximum message size (three bytes, zero), the principal.
        let choice = [&[1, 0, 0, 0], user.as_bytes()].concat();
        Ok((self.context.wrap(&choice).map_err(to_message)?, None))
    }

    /// Advances the security context on a blocking thread, because the library may contact the KDC.
    async fn step(mut self, message: Vec<u8>) -> Result<(Vec<u8>, Self), GssError> {
        let result = tokio::task::spawn_blocking(move || {
            let credential = self.login.credential()?;
            let step = self.context.initiate(&credential, &self.service, &message)?;
            self.principal = step.is_done.then(|| credential.user().to_owned());
            Ok((step.message, self))
        });
        match result.await {
            Ok(result) => result,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}
