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
use crate::early_exit::{EarlyExit, ToolResult, refuse};
use crate::help_or_version;
use crate::java::list;
use crate::java_time::local;
use crate::joptsimple::{OptionSpec, Options, flag, with_argument};
use crate::output::print_line;

const OWNER: &str = "owner-principal";
const RENEWER: &str = "renewer-principal";
const LIFE: &str = "max-life-time-period";
const RENEWAL: &str = "renew-time-period";
const EXPIRY: &str = "expiry-time-period";

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument("bootstrap-server", "String", "REQUIRED: the brokers to connect to."),
    with_argument(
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
    with_argument(OWNER, "String", "The owner, as User:NAME."),
    with_argument(RENEWER, "String", "A user who may renew the token, as User:NAME."),
    with_argument(
        LIFE,
        "Long",
        "The maximum lifetime in milliseconds, including renewals; -1 uses the broker's limit.",
    ),
    with_argument(
        RENEWAL,
        "Long",
        "The new expiry time in milliseconds from now; -1 uses the broker's default.",
    ),
    with_argument(
        EXPIRY,
        "Long",
        "The new expiry time in milliseconds from now; -1 expires the token immediately.",
    ),
    with_argument("hmac", "String", "The token's HMAC, in base64."),
];

/// Each action with its required and its disallowed options.
const ACTIONS: [(&str, &[&str], &[&str]); 4] = [
    ("create", &[LIFE], &["hmac", RENEWAL, EXPIRY]),
    ("renew", &["hmac", RENEWAL], &[RENEWER, LIFE, EXPIRY, OWNER]),
    ("expire", &["hmac", EXPIRY], &[LIFE, RENEWAL, OWNER]),
    ("describe", &[], &[RENEWAL, LIFE, "hmac", EXPIRY]),
];

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    help_or_version(
        &options,
        "This tool helps to create, renew, expire, or describe delegation tokens.",
    )?;
    let chosen: Vec<_> = ACTIONS.into_iter().filter(|(action, ..)| options.has(action)).collect();
    let [(action, needed, refused)] = chosen[..] else {
        let text =
            "Command must include exactly one action: --create, --renew, --expire or --describe";
        return Err(EarlyExit::Usage(text.to_owned()));
    };
    options.require(&["bootstrap-server", "command-config"]).map_err(EarlyExit::Usage)?;
    options
        .require(needed)
        .and_then(|()| options.exclude(action, refused))
        .map_err(EarlyExit::Usage)?;
    let properties = Properties::of_file(options.one("command-config")?)?;
    let admin =
        admin(options.one("bootstrap-server")?.unwrap_or_default(), &properties, "adminclient-1")?;
    match action {
        "create" => create(admin.client(), &options).await,
        "describe" => describe(admin.client(), &options).await,
        _ => move_end(admin.client(), &options, action).await,
    }
}

async fn create(client: &Client, options: &Options) -> ToolResult<()> {
    let (renewers, owners) = (principals(options, RENEWER)?, principals(options, OWNER)?);
    let life: i64 = options.number(LIFE)?.unwrap_or(-1);
    let shown = list(&renewers);
    print_line(&format!(
        "Calling create token operation with renewers :{shown} , max-life-time-period :{life}"
    ));
    let renewer = |one: &Principal| CreatableRenewers {
        principal_type: one.kind().into(),
        principal_name: one.name().into(),
    };
    let mut request = CreateDelegationTokenRequest {
        renewers: renewers.iter().map(renewer).collect(),
        max_lifetime_ms: life,
        ..Default::default()
    };
    if let Some(owner) = owners.first() {
        request.owner_principal_type = Some(owner.kind().into());
        request.owner_principal_name = Some(owner.name().into());
    }
    let token = client.any(&request).await.map_err(EarlyExit::of_future)?;
    check(token.error_code)?;
    print_line(&format!("Created delegation token with tokenId : {}\n", token.token_id));
    print_table([[
        token.token_id.to_string(),
        STANDARD.encode(&token.hmac),
        format!("{}:{}", token.principal_type, token.principal_name),
        format!(
            "{}:{}",
            token.token_requester_principal_type, token.token_requester_principal_name
        ),
        shown,
        minute(token.issue_timestamp_ms),
        minute(token.expiry_timestamp_ms),
        minute(token.max_timestamp_ms),
    ]]);
    Ok(())
}

async fn describe(client: &Client, options: &Options) -> ToolResult<()> {
    let owners = principals(options, OWNER)?;
    let whose = if owners.is_empty() {
        "current user.".to_owned()
    } else {
        format!("owners: {}", list(&owners))
    };
    print_line(&format!("Calling describe token operation for {whose}"));
    let owner = |one: &Principal| DescribeDelegationTokenOwner {
        principal_type: one.kind().into(),
        principal_name: one.name().into(),
    };
    // Kafka's tool sends an empty list, which matches no tokens, although its help says that all are listed.
    let owners = (!owners.is_empty()).then(|| owners.iter().map(owner).collect());
    let found = client
        .any(&DescribeDelegationTokenRequest { owners })
        .await
        .map_err(EarlyExit::of_future)?;
    check(found.error_code)?;
    print_line(&format!("Total number of tokens : {}", found.tokens.len()));
    print_table(found.tokens.iter().map(|token| {
        [
            token.token_id.to_string(),
            STANDARD.encode(&token.hmac),
            format!("{}:{}", token.principal_type, token.principal_name),
            format!(
                "{}:{}",
                token.token_requester_principal_type, token.token_requester_principal_name
            ),
            list(
                token
                    .renewers
                    .iter()
                    .map(|one| format!("{}:{}", one.principal_type, one.principal_name)),
            ),
            minute(token.issue_timestamp),
            minute(token.expiry_timestamp),
            minute(token.max_timestamp),
        ]
    }));
    Ok(())
}

/// Handles `--renew` and `--expire`. Kafka's tool echoes the token's HMAC; this one hides it to keep it out of script
/// logs.
async fn move_end(client: &Client, options: &Options, action: &str) -> ToolResult<()> {
    let period: i64 = options.number(RENEWAL)?.or(options.number(EXPIRY)?).unwrap_or(-1);
    print_line(&format!(
        "Calling {action} token operation with hmac :[hidden] , {action}-time-period :{period}"
    ));
    let hmac = STANDARD.decode(options.one("hmac")?.unwrap_or_default().trim());
    let hmac = hmac.map_err(|_| EarlyExit::illegal_argument("--hmac is not base64"))?.into();
    let answer = if action == "renew" {
        let request = RenewDelegationTokenRequest { hmac, renew_period_ms: period };
        client.any(&request).await.map(|it| (it.error_code, it.expiry_timestamp_ms))
    } else {
        let request = ExpireDelegationTokenRequest { hmac, expiry_time_period_ms: period };
        client.any(&request).await.map(|it| (it.error_code, it.expiry_timestamp_ms))
    };
    let (code, end) = answer.map_err(EarlyExit::of_future)?;
    check(code)?;
    print_line(&format!("Completed {action} operation. New expiry date : {}", minute(end)));
    Ok(())
}

fn check(code: i16) -> ToolResult<()> {
    refuse(code, None).map_err(EarlyExit::in_future)
}

fn principals(options: &Options, name: &str) -> ToolResult<Vec<Principal>> {
    let parse = |text: &str| {
        text.trim()
            .parse::<Principal>()
            .map_err(|error| EarlyExit::illegal_argument(error.to_string()))
    };
    options.all(name).into_iter().map(parse).collect()
}

fn minute(millis: i64) -> String {
    local(millis, "%Y-%m-%dT%H:%M")
}

fn print_table(rows: impl IntoIterator<Item = [String; 8]>) {
    let head =
        ["TOKENID", "HMAC", "OWNER", "REQUESTER", "RENEWERS", "ISSUEDATE", "EXPIRYDATE", "MAXDATE"];
    let lines = [head.map(str::to_owned)].into_iter().chain(rows).map(|row| {
        let cells = row.iter().zip([15, 30, 15, 15, 25, 15, 15, 15]);
        cells.map(|(cell, width)| format!("{cell:<width$}")).collect::<Vec<_>>().join(" ")
    });
    print_line(&lines.collect::<Vec<_>>().join("\n\n"));
}
