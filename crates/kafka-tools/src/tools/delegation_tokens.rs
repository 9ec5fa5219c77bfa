//! `kafka-delegation-tokens`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_auth::Principal;
use ottla_client::Client;
use ottla_protocol::create_delegation_token_request::CreatableRenewers;
use ottla_protocol::describe_delegation_token_request::DescribeDelegationTokenOwner;
use ottla_protocol::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest,
};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, check_error_code};
use crate::handle_help_or_version;
use crate::java::format_list;
use crate::java_time::format_local;
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::print_line;

const OWNER: &str = "owner-principal";
const RENEWER: &str = "renewer-principal";
const MAX_LIFETIME: &str = "max-life-time-period";
const RENEW_PERIOD: &str = "renew-time-period";
const EXPIRY_PERIOD: &str = "expiry-time-period";

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "String", "REQUIRED: the brokers to connect to."),
    option_with_argument(
        "command-config",
        "String",
        "REQUIRED: a properties file with the client's authentication configs.",
    ),
    flag("create", "Create a token."),
    flag("renew", "Renew a token, extending its expiry time."),
    flag("expire", "Expire a token early."),
    flag(
        "describe",
        "Show the tokens that you are authorized to describe, or those of --owner-principal.",
    ),
    option_with_argument(OWNER, "String", "The owner, as User:NAME."),
    option_with_argument(RENEWER, "String", "A user who may renew the token, as User:NAME."),
    option_with_argument(
        MAX_LIFETIME,
        "Long",
        "The maximum lifetime in milliseconds, including renewals; -1 uses the broker's limit.",
    ),
    option_with_argument(
        RENEW_PERIOD,
        "Long",
        "The new expiry time in milliseconds from now; -1 uses the broker's default.",
    ),
    option_with_argument(
        EXPIRY_PERIOD,
        "Long",
        "The new expiry time in milliseconds from now; -1 expires the token immediately.",
    ),
    option_with_argument("hmac", "String", "The token's HMAC, in base64."),
];

/// Each action with its required and its disallowed options.
const ACTIONS: [(&str, &[&str], &[&str]); 4] = [
    ("create", &[MAX_LIFETIME], &["hmac", RENEW_PERIOD, EXPIRY_PERIOD]),
    ("renew", &["hmac", RENEW_PERIOD], &[RENEWER, MAX_LIFETIME, EXPIRY_PERIOD, OWNER]),
    ("expire", &["hmac", EXPIRY_PERIOD], &[MAX_LIFETIME, RENEW_PERIOD, OWNER]),
    ("describe", &[], &[RENEW_PERIOD, MAX_LIFETIME, "hmac", EXPIRY_PERIOD]),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(
        &options,
        "This tool helps to create, renew, expire, or describe delegation tokens.",
    )?;

    let selected: Vec<_> = ACTIONS.into_iter().filter(|(action, ..)| options.has(action)).collect();
    let [(action, required, disallowed)] = selected[..] else {
        let text =
            "Command must include exactly one action: --create, --renew, --expire or --describe";
        return Err(EarlyExit::Usage(text.to_owned()));
    };

    options.require(&["bootstrap-server", "command-config"]).map_err(EarlyExit::Usage)?;
    options
        .require(required)
        .and_then(|()| options.check_mutually_exclusive(action, disallowed))
        .map_err(EarlyExit::Usage)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let admin = admin(
        options.value("bootstrap-server")?.unwrap_or_default(),
        &properties,
        "adminclient-1",
    )?;

    match action {
        "create" => create(admin.client(), &options).await,
        "describe" => describe(admin.client(), &options).await,
        _ => renew_or_expire(admin.client(), &options, action).await,
    }
}

async fn create(client: &Client, options: &Options) -> ToolResult<()> {
    let renewers = principals(options, RENEWER)?;
    let owners = principals(options, OWNER)?;
    let max_lifetime_ms: i64 = options.number(MAX_LIFETIME)?.unwrap_or(-1);
    let renewer_list = format_list(&renewers);
    print_line(&format!(
        "Calling create token operation with renewers :{renewer_list} , max-life-time-period :{max_lifetime_ms}"
    ));

    let renewer = |principal: &Principal| CreatableRenewers {
        principal_type: principal.kind().into(),
        principal_name: principal.name().into(),
    };
    let mut request = CreateDelegationTokenRequest {
        renewers: renewers.iter().map(renewer).collect(),
        max_lifetime_ms,
        ..Default::default()
    };
    if let Some(owner) = owners.first() {
        request.owner_principal_type = Some(owner.kind().into());
        request.owner_principal_name = Some(owner.name().into());
    }

    let token =
        client.send_to_any_broker(&request).await.map_err(EarlyExit::execution_exception)?;
    check_token_error(token.error_code)?;

    print_line(&format!("Created delegation token with tokenId : {}\n", token.token_id));
    print_table([[
        token.token_id.to_string(),
        STANDARD.encode(&token.hmac),
        format!("{}:{}", token.principal_type, token.principal_name),
        format!(
            "{}:{}",
            token.token_requester_principal_type, token.token_requester_principal_name
        ),
        renewer_list,
        format_timestamp(token.issue_timestamp_ms),
        format_timestamp(token.expiry_timestamp_ms),
        format_timestamp(token.max_timestamp_ms),
    ]]);
    Ok(())
}

async fn describe(client: &Client, options: &Options) -> ToolResult<()> {
    let owners = principals(options, OWNER)?;
    let subject = if owners.is_empty() {
        "current user.".to_owned()
    } else {
        format!("owners: {}", format_list(&owners))
    };
    print_line(&format!("Calling describe token operation for {subject}"));

    let owner = |principal: &Principal| DescribeDelegationTokenOwner {
        principal_type: principal.kind().into(),
        principal_name: principal.name().into(),
    };
    // Without owners, send null to list all tokens. Kafka's tool sends an empty list, which matches none.
    let owners = if owners.is_empty() { None } else { Some(owners.iter().map(owner).collect()) };
    let response = client
        .send_to_any_broker(&DescribeDelegationTokenRequest { owners })
        .await
        .map_err(EarlyExit::execution_exception)?;
    check_token_error(response.error_code)?;

    print_line(&format!("Total number of tokens : {}", response.tokens.len()));
    print_table(response.tokens.iter().map(|token| {
        [
            token.token_id.to_string(),
            STANDARD.encode(&token.hmac),
            format!("{}:{}", token.principal_type, token.principal_name),
            format!(
                "{}:{}",
                token.token_requester_principal_type, token.token_requester_principal_name
            ),
            format_list(token.renewers.iter().map(|principal| {
                format!("{}:{}", principal.principal_type, principal.principal_name)
            })),
            format_timestamp(token.issue_timestamp),
            format_timestamp(token.expiry_timestamp),
            format_timestamp(token.max_timestamp),
        ]
    }));
    Ok(())
}

/// Handles `--renew` and `--expire`. Kafka's tool echoes the token's HMAC; this one hides it to keep it out of script
/// logs.
async fn renew_or_expire(client: &Client, options: &Options, action: &str) -> ToolResult<()> {
    let period: i64 =
        options.number(RENEW_PERIOD)?.or(options.number(EXPIRY_PERIOD)?).unwrap_or(-1);
    print_line(&format!(
        "Calling {action} token operation with hmac :[hidden] , {action}-time-period :{period}"
    ));

    let hmac = STANDARD.decode(options.value("hmac")?.unwrap_or_default().trim());
    let hmac = hmac.map_err(|_| EarlyExit::illegal_argument("--hmac is not valid base64"))?.into();
    let response = if action == "renew" {
        let request = RenewDelegationTokenRequest { hmac, renew_period_ms: period };
        client.send_to_any_broker(&request).await.map(|it| (it.error_code, it.expiry_timestamp_ms))
    } else {
        let request = ExpireDelegationTokenRequest { hmac, expiry_time_period_ms: period };
        client.send_to_any_broker(&request).await.map(|it| (it.error_code, it.expiry_timestamp_ms))
    };
    let (code, expiry_ms) = response.map_err(EarlyExit::execution_exception)?;
    check_token_error(code)?;

    print_line(&format!(
        "Completed {action} operation. New expiry date : {}",
        format_timestamp(expiry_ms)
    ));
    Ok(())
}

fn check_token_error(code: i16) -> ToolResult<()> {
    check_error_code(code, None).map_err(EarlyExit::wrap_in_execution_exception)
}

fn principals(options: &Options, name: &str) -> ToolResult<Vec<Principal>> {
    let parse = |text: &str| {
        text.trim()
            .parse::<Principal>()
            .map_err(|error| EarlyExit::illegal_argument(error.to_string()))
    };
    options.values(name).into_iter().map(parse).collect()
}

fn format_timestamp(millis: i64) -> String {
    format_local(millis, "%Y-%m-%dT%H:%M")
}

fn print_table(rows: impl IntoIterator<Item = [String; 8]>) {
    let header =
        ["TOKENID", "HMAC", "OWNER", "REQUESTER", "RENEWERS", "ISSUEDATE", "EXPIRYDATE", "MAXDATE"];
    let lines = [header.map(str::to_owned)].into_iter().chain(rows).map(|row| {
        let cells = row.iter().zip([15, 30, 15, 15, 25, 15, 15, 15]);
        cells.map(|(cell, width)| format!("{cell:<width$}")).collect::<Vec<_>>().join(" ")
    });
    print_line(&lines.collect::<Vec<_>>().join("\n\n"));
}
