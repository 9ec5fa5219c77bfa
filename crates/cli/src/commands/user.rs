//! `ottla user`: manages SCRAM users and their passwords.

use std::io::{BufRead as _, IsTerminal as _, Read as _};

use clap::{Args, Subcommand, ValueEnum};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::decode_text;
use ottla_client::{Admin, Login, ScramAlteration, ScramMechanism};
use ottla_types::Secret;
use serde::Serialize;

use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::TableRow;
use crate::terminal::Terminal;

/// Commands of `ottla user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users and their SCRAM mechanisms
    List,
    /// Add a SCRAM user; the password is read from the first line of stdin, which must be piped or redirected
    Add(AddArgs),
    /// Change a user's password; the new one is read from the first line of stdin, which must be piped or redirected
    Password {
        /// User name
        #[arg(value_name = "USER")]
        user: String,
    },
    /// Delete a user's credentials; the user's ACLs are kept
    Delete {
        /// User name
        #[arg(value_name = "USER")]
        user: String,
        /// Do not ask for confirmation when deleting the user that you are authenticated as
        #[arg(short, long)]
        yes: bool,
    },
}

/// Arguments of `ottla user add`.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// User name
    #[arg(value_name = "USER")]
    user: String,
    /// SCRAM mechanism
    #[arg(long, value_enum, default_value_t = Mechanism::ScramSha512, value_name = "NAME")]
    mechanism: Mechanism,
    /// Number of hash iterations, from 4096 to 16384
    #[arg(long, default_value_t = DEFAULT_ITERATIONS, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(4096..=16384))]
    iterations: u32,
}

/// The default SCRAM iteration count in Kafka's tools.
const DEFAULT_ITERATIONS: u32 = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mechanism {
    /// SCRAM-SHA-256
    #[value(name = "SCRAM-SHA-256")]
    ScramSha256,
    /// SCRAM-SHA-512
    #[value(name = "SCRAM-SHA-512")]
    ScramSha512,
}

impl Mechanism {
    fn to_scram_mechanism(self) -> ScramMechanism {
        match self {
            Self::ScramSha256 => ScramMechanism::Sha256,
            Self::ScramSha512 => ScramMechanism::Sha512,
        }
    }
}

/// One of a user's SCRAM credentials.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Credential {
    user: String,
    mechanism: &'static str,
    iterations: i32,
}

impl TableRow for Credential {
    const HEADER: &'static [&'static str] = &["user", "mechanism", "iterations"];

    fn cells(&self) -> Vec<String> {
        vec![self.user.clone(), self.mechanism.to_owned(), self.iterations.to_string()]
    }
}

pub(crate) async fn run(
    command: UserCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        UserCommand::List => {
            terminal.print_rows(fetch_credentials(&admin, &[]).await?, "No SCRAM users.")?
        }
        UserCommand::Add(AddArgs { user, mechanism, iterations }) => {
            let existing = fetch_credentials(&admin, &[&user]).await?;
            let mechanism = mechanism.to_scram_mechanism();
            if existing.iter().any(|existing| existing.mechanism == mechanism.name()) {
                let message = format!("user {user} already exists");
                let hint = format!("Run `ottla user password {user}` to change the password.");
                return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
            }

            set_password(&admin, &user, &[(mechanism, iterations)], terminal).await?;
            terminal.info(format!("user {user} added, with {}", mechanism.name()));
        }
        UserCommand::Password { user } => {
            let existing = fetch_user_mechanisms(&admin, &user).await?;
            set_password(&admin, &user, &existing, terminal).await?;
            terminal.info(format!("password of user {user} changed"));
        }
        UserCommand::Delete { user, yes } => {
            let login = &admin.client().options().connection.login;
            if matches!(login, Some(Login::Scram { user: current_user, .. }) if *current_user == user)
            {
                let warning = format!("you are authenticated as {user} and will be locked out");
                terminal.confirm_with_warning(yes, Some(&warning), "Delete this user?")?;
            }

            // A request may alter only one credential per user.
            for (mechanism, _) in fetch_user_mechanisms(&admin, &user).await? {
                let deletion = [ScramAlteration::Delete(mechanism)];
                admin.alter_scram_credentials(&user, &deletion).await?;
            }
            terminal.info(format!("user {user} deleted"));
        }
    }

    Ok(Exit::Ok)
}

async fn fetch_credentials(admin: &Admin, users: &[&str]) -> Result<Vec<Credential>, Failure> {
    let mut all = Vec::new();
    for (user, credentials) in admin.describe_scram_credentials(users).await? {
        all.extend(credentials?.into_iter().map(|credential| Credential {
            user: user.clone(),
            mechanism: credential.mechanism.name(),
            iterations: credential.iterations,
        }));
    }
    Ok(all)
}

/// A user's SCRAM mechanisms, each with its iteration count.
async fn fetch_user_mechanisms(
    admin: &Admin,
    user: &str,
) -> Result<Vec<(ScramMechanism, u32)>, Failure> {
    let existing = fetch_credentials(admin, &[user]).await?;
    let existing = existing.into_iter().filter_map(|existing| {
        let mechanism = ScramMechanism::ALL.into_iter().find(|m| m.name() == existing.mechanism)?;
        Some((mechanism, u32::try_from(existing.iterations).unwrap_or(DEFAULT_ITERATIONS)))
    });
    let existing: Vec<_> = existing.collect();
    if existing.is_empty() {
        let message = format!("user {user} does not exist");
        let hint = "Run `ottla user list` to see the existing users.";
        return Err(Failure::new(Exit::NotFound, message).with_hint(hint));
    }
    Ok(existing)
}

async fn set_password(
    admin: &Admin,
    user: &str,
    targets: &[(ScramMechanism, u32)],
    terminal: Terminal,
) -> Result<(), Failure> {
    let password = match terminal.is_embedded() {
        true => crate::capture::password().unwrap_or_default(),
        false => read_password(user)?,
    };
    if password.expose().is_empty() {
        return Err(Failure::usage("the password is empty"));
    }
    for &(mechanism, iterations) in targets {
        let salt: [u8; 32] = ottla_sys::random_bytes();
        let password = password.expose().as_bytes();
        let change = ScramAlteration::Set { mechanism, iterations, salt: &salt, password };
        admin.alter_scram_credentials(user, &[change]).await?;
    }
    Ok(())
}

const MAX_PASSWORD_INPUT_BYTES: u64 = 64 << 10;

/// Reads the password from redirected stdin, because a terminal would echo it and a command-line argument would appear
/// in the process list.
fn read_password(user: &str) -> Result<Secret, Failure> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        let hint = format!("For example: ottla user add {user} < FILE");
        return Err(
            Failure::usage("the password must be piped or redirected to stdin").with_hint(hint)
        );
    }

    let mut input = stdin.lock().take(MAX_PASSWORD_INPUT_BYTES);
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    // In UTF-16, that byte may be half of any character.
    if bytes.contains(&0) || std::str::from_utf8(&bytes).is_err() {
        input.read_to_end(&mut bytes)?;
    }
    if input.limit() == 0 {
        return Err(Failure::usage("the password is too long: the limit is 64 KiB"));
    }

    let text = decode_text(&bytes).ok().filter(|text| !text.contains('\0')).ok_or_else(|| {
        Failure::usage("the password is not UTF-8 or UTF-16 text")
            .with_hint("Save the file as UTF-8.")
    })?;
    Ok(Secret::from(text.lines().next().unwrap_or_default()))
}
