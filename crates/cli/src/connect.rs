//! Creates a client from the connection arguments. Unless `--quiet` is set, slow operations are reported on stderr.

use std::path::Path;
use std::time::Duration;

use ottla_cli_support::SystemLookup;
use ottla_cli_support::{METADATA_MAX_AGE, report_waits, startup_timeout};
use ottla_client::{Admin, Client, ClientOptions, HostPort, Security};

use crate::args::ConnectionArgs;
use crate::exit::Failure;

/// Creates a client for the brokers in `args`.
pub(crate) fn create_client(args: &ConnectionArgs) -> Result<Client, Failure> {
    let client = Client::new(build_client_options(args)?);
    if !args.quiet {
        report_waits(&client);
    }
    Ok(client)
}

pub(crate) fn build_client_options(args: &ConnectionArgs) -> Result<ClientOptions, Failure> {
    let bootstrap = HostPort::parse_list(&args.brokers).map_err(|error| {
        Failure::usage(error.to_string()).with_hint("Set the brokers with -b or OTTLA_BROKERS.")
    })?;
    let timeout = Duration::from_secs(args.timeout.max(1));
    let mut options = ClientOptions::new(bootstrap);
    options.api_timeout = timeout;
    options.start_patience = startup_timeout(timeout);
    options.metadata_max_age = METADATA_MAX_AGE;
    options.connection.request_timeout = timeout;
    options.connection.outbound.connect_timeout = timeout.min(MAX_CONNECT_TIMEOUT);
    options.connection.client_id.clone_from(&args.client_id);
    if let Some(path) = &args.command_config {
        read_security(path)?.apply(&mut options.connection);
    }
    Ok(options)
}

/// Reads the TLS and SASL settings from a client properties file.
fn read_security(path: &Path) -> Result<Security, Failure> {
    let invalid = |error: &dyn std::error::Error| {
        let (file, text) = (path.display(), ottla_types::format_with_causes(error));
        Failure::usage(format!("{file}: {text}"))
            .with_hint(format!("{file} was specified by --command-config or OTTLA_CLIENT_CONFIG."))
    };
    let bytes = std::fs::read(path).map_err(|error| invalid(&error))?;
    let entries = ottla_config::properties::read(&bytes).map_err(|error| invalid(&error))?;
    let properties = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
    let properties = ottla_config::resolve_client_settings(properties, &SystemLookup)
        .map_err(|error| invalid(&error))?;
    Security::from_properties(&properties).map_err(|error| invalid(&error))
}

/// Like [`create_client`], but wraps the client in an [`Admin`].
pub(crate) fn create_admin(args: &ConnectionArgs) -> Result<Admin, Failure> {
    Ok(Admin::new(create_client(args)?))
}

/// Upper bound on the connect timeout; a broker that takes longer is down, or the address is wrong.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
