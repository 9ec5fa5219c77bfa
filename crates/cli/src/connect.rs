//! Creates a client from the connection arguments. Unless `--quiet` is set, slow operations are reported on stderr.

use std::time::Duration;

use ottla_admin::Failure;
use ottla_cli_support::{METADATA_MAX_AGE, report_waits, startup_timeout};
use ottla_client::{Admin, Client, ClientOptions, HostPort, ProducerOptions, Settings};

use crate::args::{ConnectionArgs, Origin};

/// Creates an admin client for the brokers in `args`.
pub(crate) fn create_admin(args: &ConnectionArgs) -> Result<Admin, Failure> {
    match &args.admin {
        Some(admin) => Ok(admin.clone()),
        None => Ok(Admin::new(start_client(build_client_options(args)?, args))),
    }
}

pub(crate) fn start_client(options: ClientOptions, args: &ConnectionArgs) -> Client {
    let client = Client::new(options);
    if !args.quiet {
        report_waits(&client);
    }
    client
}

/// The client options that the command line and the loaded client configs specify.
///
/// # Errors
/// Fails if a client config is invalid.
pub fn build_client_options(args: &ConnectionArgs) -> Result<ClientOptions, Failure> {
    Ok(build_settings(args)?.client)
}

/// The options of the client and its producers and consumers. Command-line options override client configs.
pub(crate) fn build_settings(args: &ConnectionArgs) -> Result<Settings, Failure> {
    let bootstrap = HostPort::parse_list(&args.brokers).map_err(|error| {
        Failure::usage(error.to_string()).with_hint("Set the brokers with -b or OTTLA_BROKERS.")
    })?;

    let mut properties = args.configs.properties.clone();
    // A value from the environment, or a default, only fills in a missing config.
    let mut set = |key: &str, value: String, origin: Origin| {
        if origin == Origin::CommandLine || !properties.contains_key(key) {
            properties.insert(key.to_owned(), value);
        }
    };

    let timeout_ms = args.timeout.max(1).saturating_mul(1000);
    for key in ["request.timeout.ms", "default.api.timeout.ms", "delivery.timeout.ms"] {
        set(key, timeout_ms.to_string(), args.origins.timeout);
    }
    set("client.id", args.client_id.clone(), args.origins.client_id);
    set("batch.size", ProducerOptions::default().batch_bytes.to_string(), Origin::Default);
    // Without this key, the client would not check the other security configs.
    set("security.protocol", "PLAINTEXT".to_owned(), Origin::Default);
    if args.origins.timeout == Origin::CommandLine {
        properties.remove("max.block.ms");
    }

    let mut options = ClientOptions::new(bootstrap);
    options.metadata_max_age = METADATA_MAX_AGE;
    let mut settings =
        Settings::new(options, &properties).map_err(|error| args.configs.failure(&error))?;

    let client = &mut settings.client;
    client.start_patience = startup_timeout(client.api_timeout);
    client.connection.outbound.connect_timeout = client.api_timeout.min(MAX_CONNECT_TIMEOUT);
    settings.producer.may_reorder = false;
    Ok(settings)
}

/// Upper bound on the connect timeout; a broker that takes longer is down, or the address is wrong.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
