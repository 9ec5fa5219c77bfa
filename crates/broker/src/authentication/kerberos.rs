//! The server side of GSSAPI (RFC 4752): a client presents a Kerberos ticket for this broker.

use std::path::Path;

use ottla_auth::{JaasModule, KerberosRules};
use ottla_sys::{GssContext, GssCredential};

/// This broker's Kerberos credentials, and the rules that map Kerberos principals to user names.
#[derive(Debug)]
pub(crate) struct KerberosAcceptor {
    credential: GssCredential,
    rules: KerberosRules,
}

impl KerberosAcceptor {
    /// Reads the options of Java's `Krb5LoginModule` and loads the keys that they specify.
    ///
    /// # Errors
    /// Fails if there are no keys or a rule is invalid. The message explains how to fix it.
    pub(crate) fn new(module: &JaasModule, rules: &[String]) -> Result<Self, String> {
        let option = |name| module.option(name).map(|text| text.expose());
        let principal = option("principal")
            .ok_or("the login module has no `principal`, such as kafka/host.example.com@REALM")?;
        let keytab = option("keyTab").map(|path| path.strip_prefix("file:").unwrap_or(path));
        let credential = GssCredential::server(principal, keytab.map(Path::new))
            .map_err(|error| format!("{error}; the login module's principal is {principal}"))?;
        let realm = ottla_sys::gss_default_realm().unwrap_or_default();
        let rules = KerberosRules::parse(&realm, rules.iter().map(String::as_str));
        Ok(Self { credential, rules: rules.map_err(|error| error.to_string())? })
    }
}

/// The message that a GSSAPI exchange expects next from the client.
#[derive(Debug)]
pub(crate) enum GssapiState {
    /// Waiting for the client's ticket.
    Ticket(GssContext),
    /// The ticket was accepted; waiting for the client's empty message before offering a security layer.
    Ack(GssContext),
    /// Waiting for the client to choose a security layer.
    LayerChoice(GssContext),
}

/// The result of processing one message.
pub(crate) enum GssapiStep {
    /// Send these bytes and wait for the next message.
    Next(GssapiState, Vec<u8>),
    /// The client is authenticated as this user.
    Authenticated(String),
}

/// The GSSAPI security layer offer: no security layer, and therefore a maximum message size of zero.
const SECURITY_LAYER_OFFER: [u8; 4] = [1, 0, 0, 0];

impl GssapiState {
    pub(crate) const fn new() -> Self {
        Self::Ticket(GssContext::new())
    }

    /// Processes one client message. Errors are meant for the broker's log.
    pub(crate) fn step(
        self,
        message: &[u8],
        kerberos: &KerberosAcceptor,
    ) -> Result<GssapiStep, String> {
        match self {
            Self::Ticket(mut context) => {
                let step = context.accept(&kerberos.credential, message);
                let step = step.map_err(|error| error.to_string())?;

                if !step.is_done {
                    return Ok(GssapiStep::Next(Self::Ticket(context), step.message));
                }
                // A client that does not request mutual authentication gets no token back.
                if step.message.is_empty() {
                    return offer_security_layer(context);
                }
                Ok(GssapiStep::Next(Self::Ack(context), step.message))
            }
            Self::Ack(context) if message.is_empty() => offer_security_layer(context),
            Self::Ack(_) => Err("expected an empty message from the client".to_owned()),
            Self::LayerChoice(mut context) => {
                let choice = context.unwrap(message).map_err(|error| error.to_string())?;
                // The authorization id follows the first four bytes. As in Kafka, only the ticket determines the
                // principal.
                if choice.len() < 4 || choice.first() != SECURITY_LAYER_OFFER.first() {
                    return Err("the client chose a security layer that was not offered".to_owned());
                }

                let name = context.peer().ok_or("the client's ticket has no principal name")?;
                kerberos
                    .rules
                    .apply(name)
                    .map(GssapiStep::Authenticated)
                    .map_err(|error| error.to_string())
            }
        }
    }
}

fn offer_security_layer(mut context: GssContext) -> Result<GssapiStep, String> {
    let layer_offer = context.wrap(&SECURITY_LAYER_OFFER).map_err(|error| error.to_string())?;
    Ok(GssapiStep::Next(GssapiState::LayerChoice(context), layer_offer))
}
