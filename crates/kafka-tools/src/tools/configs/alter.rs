//! `kafka-configs --alter`.

use std::fs::File;
use std::io::Read;

use ottla_client::{
    Admin, AlterOp, ClientError, ConfigAlteration, ConfigResource, ResourceType, ScramAlteration,
    ScramMechanism,
};

use super::describe::{describe_configs, entity_quotas};
use super::{Entities, INVALID_CONFIG, UNSUPPORTED, check_broker_id, resource_type, singular};
use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{
    HASH_MAP_CAPACITY, parse_double, scala_filtered_order, scala_order, sort_in_hash_map_order,
};
use crate::joptsimple::Options;
use crate::output::print_line;

const CLIENT_QUOTAS: [&str; 4] =
    ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"];
const IP_QUOTAS: [&str; 1] = ["connection_creation_rate"];
/// Default and minimum number of SCRAM iterations.
const MIN_ITERATIONS: u32 = 4096;
const SALT_LEN: usize = 32;

/// Alters the configs and prints a confirmation.
pub(super) async fn run(admin: &Admin, options: &Options, entities: &Entities) -> ToolResult<()> {
    let changes = Changes { add: configs_to_add(options)?, delete: keys_to_delete(options) };
    let kind = entities.kind();
    let name = entities.names.first().map_or("", String::as_str);
    match resource_type(kind) {
        Some(ResourceType::BrokerLogger) => alter_loggers(admin, name, &changes).await?,
        Some(_) => alter_resource(admin, kind, name, &changes).await?,
        None if kind == "ips" => {
            let mut unknown = scala_union(changes.added_keys(), &changes.delete);
            let key_count = unknown.len();
            unknown.retain(|key| !IP_QUOTAS.contains(&key.as_str()));
            let unknown = scala_filtered_order(unknown, key_count);
            if !unknown.is_empty() {
                let text = "Only connection quota configs can be added for 'ips' using --bootstrap-server. \
                            Unexpected config names: ";
                return Err(EarlyExit::illegal_argument(format!("{text}{}", unknown.join(","))));
            }
            set_quotas(admin, entities, &changes).await?;
        }
        None => alter_user_or_client(admin, entities, &changes).await?,
    }

    print_line(&match name {
        "" => format!("Completed updating default config for {kind} in the cluster."),
        name => format!("Completed updating config for {} {name}.", singular(kind)),
    });
    Ok(())
}

struct Changes {
    add: Vec<(String, String)>,
    delete: Vec<String>,
}

impl Changes {
    /// The added and deleted keys that match the predicate.
    fn keys(&self, predicate: impl Fn(&str) -> bool) -> Vec<&str> {
        let all = self.add.iter().map(|(key, _)| key.as_str());
        all.chain(self.delete.iter().map(String::as_str)).filter(|key| predicate(key)).collect()
    }

    fn added_keys(&self) -> Vec<String> {
        self.add.iter().map(|(key, _)| key.clone()).collect()
    }

    fn alterations(&self) -> Vec<ConfigAlteration> {
        let delete = self.delete.iter().map(|name| ConfigAlteration {
            name: name.clone(),
            op: AlterOp::Delete,
            value: None,
        });
        let add = self.add.iter().map(|(name, value)| ConfigAlteration {
            name: name.clone(),
            op: AlterOp::Set,
            value: Some(value.clone()),
        });
        delete.chain(add).collect()
    }
}

/// The union of `keys` and `more`, in the iteration order of Scala's `keys ++ more` on a set.
fn scala_union(mut keys: Vec<String>, more: &[String]) -> Vec<String> {
    for key in more {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    scala_order(keys)
}

fn configs_to_add(options: &Options) -> ToolResult<Vec<(String, String)>> {
    let mut configs: Vec<(String, String)> = Vec::new();
    let mut set = |key: &str, value: &str| match configs.iter_mut().find(|(known, _)| known == key)
    {
        Some((_, known)) => value.clone_into(known),
        None => configs.push((key.to_owned(), value.to_owned())),
    };

    if let Some(path) = options.value("add-config-file")? {
        Properties::load(path)?.entries().for_each(|(key, value)| set(key, value));
    }
    if let Some(text) = options.value("add-config")? {
        for (key, value) in parse_pairs(text)? {
            set(&key, &value);
        }
    }

    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "$._-".contains(letter);
    sort_in_hash_map_order(&mut configs, HASH_MAP_CAPACITY, |(key, _)| key);
    match configs.iter().find(|(key, _)| !key.chars().all(is_plain)) {
        Some((key, _)) => Err(EarlyExit::illegal_argument(format!(
            "Invalid character found for config key: {key}"
        ))),
        None => {
            let keys = scala_order(configs.iter().map(|(key, _)| key.clone()).collect());
            configs.sort_by_key(|(key, _)| keys.iter().position(|known| known == key));
            Ok(configs)
        }
    }
}

/// Parses `k1=v1,k2=[v1,v2]`.
fn parse_pairs(text: &str) -> ToolResult<Vec<(String, String)>> {
    let mut parts = split_outside_brackets(text, ',');
    // Like Java's `split`: empty strings at the end are dropped, unless the text has no separator.
    if parts.len() > 1 {
        let used = parts.iter().rposition(|part| !part.is_empty()).map_or(0, |last| last + 1);
        parts.truncate(used);
    }
    let pair = |part: &&str| match split_outside_brackets(part, '=')[..] {
        [key, value] => {
            let value: String = value.chars().filter(|letter| !"[]".contains(*letter)).collect();
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(EarlyExit::illegal_argument(
            "requirement failed: Invalid entity config: all configs to be added must be in the format \"key=val\" \
             or  \"key=[val1,val2]\" to group values which contain commas.",
        )),
    };
    parts.iter().map(pair).collect()
}

/// Splits a string at separators outside brackets.
fn split_outside_brackets(text: &str, separator: char) -> Vec<&str> {
    let is_outside = |after: &str| match after.split_once(']') {
        Some((before, _)) => before.contains('['),
        None => true,
    };
    let mut parts = Vec::new();
    let mut from = 0;
    for (at, _) in text.match_indices(separator) {
        let part = text.get(from..at);
        let after = text.get(at + 1..).unwrap_or_default();
        if is_outside(after) {
            parts.extend(part);
            from = at + 1;
        }
    }
    parts.extend(text.get(from..));
    parts
}

fn keys_to_delete(options: &Options) -> Vec<String> {
    let split_keys = |text| {
        let mut keys: Vec<&str> = str::split(text, ',').filter(|key| !key.is_empty()).collect();
        if keys.is_empty() {
            keys.push(text);
        }
        keys
    };
    let all_keys = options.values("delete-config").into_iter().flat_map(split_keys);
    all_keys.map(|raw_key| raw_key.trim().to_owned()).collect()
}

fn invalid_config(message: String) -> EarlyExit {
    EarlyExit::Exception { class: INVALID_CONFIG.to_owned(), message }
}

async fn alter_resource(
    admin: &Admin,
    kind: &str,
    name: &str,
    changes: &Changes,
) -> ToolResult<()> {
    if kind == "brokers" && !name.is_empty() {
        check_broker_id(kind, name)?;
    }
    send_alterations(admin, kind, name, changes).await.map_err(|error| match error {
        ClientError::Unsupported { .. } => EarlyExit::Exception {
            class: UNSUPPORTED.to_owned(),
            message: "The INCREMENTAL_ALTER_CONFIGS API is not supported by the cluster. The API is supported \
                      starting from version 2.3.0. You may want to use an older version of this tool to interact \
                      with your cluster, or upgrade your brokers to version 2.3.0 or newer to avoid this error."
                .to_owned(),
        },
        other => EarlyExit::execution_exception(other),
    })
}

async fn send_alterations(
    admin: &Admin,
    kind: &str,
    name: &str,
    changes: &Changes,
) -> Result<(), ClientError> {
    let Some(resource_type) = resource_type(kind) else { return Ok(()) };
    let resource = ConfigResource::new(resource_type, name);
    admin.alter_configs(&resource, &changes.alterations(), false).await
}

async fn alter_loggers(admin: &Admin, name: &str, changes: &Changes) -> ToolResult<()> {
    let existing = describe_configs(admin, "broker-loggers", name, false).await?;
    let is_unknown = |key: &&str| !existing.iter().any(|entry| entry.name == **key);
    let delete = changes.delete.iter().map(String::as_str);
    let all = delete.chain(changes.add.iter().map(|(key, _)| key.as_str()));
    let unknown: Vec<&str> = all.filter(is_unknown).collect();
    if !unknown.is_empty() {
        return Err(invalid_config(format!("Invalid broker logger(s): {}", unknown.join(","))));
    }
    send_alterations(admin, "broker-loggers", name, changes)
        .await
        .map_err(EarlyExit::execution_exception)
}

async fn alter_user_or_client(
    admin: &Admin,
    entities: &Entities,
    changes: &Changes,
) -> ToolResult<()> {
    check_keys(entities, changes)?;
    if !changes.keys(|key| CLIENT_QUOTAS.contains(&key)).is_empty() {
        return set_quotas(admin, entities, changes).await;
    }
    let [user] = entities.names.as_slice() else {
        return Err(EarlyExit::Exception {
            class: "java.lang.IllegalStateException".to_owned(),
            message: format!(
                "Altering user SCRAM credentials should never occur for more zero or multiple users: List({})",
                entities.names.join(", ")
            ),
        });
    };
    set_credentials(admin, user, changes).await
}

/// Checks that the keys are valid for the user or client entity.
fn check_keys(entities: &Entities, changes: &Changes) -> ToolResult<()> {
    // The only valid pair of types is `users` and `clients`.
    let has_client = entities.kind() == "clients" || entities.types.len() == 2;
    if has_client {
        return check_client_keys(changes);
    }

    check_user_keys(changes)?;
    if changes.keys(|key| scram_mechanism(key).is_some()).is_empty() {
        return Ok(());
    }
    check_scram_change(entities, changes)
}

/// A client has only quotas.
fn check_client_keys(changes: &Changes) -> ToolResult<()> {
    let (mechanisms, unknown) = classify_non_quota_keys(changes.added_keys());
    let added = scala_union(scala_filtered_order(unknown, changes.add.len()), &mechanisms);
    // Scala prints a union of more than four keys as `HashSet`.
    let collection = if added.len() > 4 { "HashSet" } else { "Set" };
    reject_keys("Only quota configs can be added for 'clients'", collection, &added)?;

    let (mechanisms, unknown) = classify_non_quota_keys(changes.delete.clone());
    let deleted = [unknown, mechanisms].concat();
    reject_keys("Only quota configs can be deleted for 'clients'", "ArrayBuffer", &deleted)
}

/// A user has quotas and SCRAM credentials.
fn check_user_keys(changes: &Changes) -> ToolResult<()> {
    let (_, unknown) = classify_non_quota_keys(changes.added_keys());
    let added = scala_filtered_order(unknown, changes.add.len());
    reject_keys("Only quota and SCRAM credential configs can be added for 'users'", "Set", &added)?;

    let (_, deleted) = classify_non_quota_keys(changes.delete.clone());
    reject_keys(
        "Only quota and SCRAM credential configs can be deleted for 'users'",
        "ArrayBuffer",
        &deleted,
    )
}

/// Fails if there are any `keys`, and prints them as the Scala type `collection`.
fn reject_keys(rule: &str, collection: &str, keys: &[String]) -> ToolResult<()> {
    if keys.is_empty() {
        return Ok(());
    }
    Err(EarlyExit::illegal_argument(format!(
        "{rule} using --bootstrap-server. Unexpected config names: {collection}({})",
        keys.join(", ")
    )))
}

/// Checks that a change of SCRAM credentials names its user and includes no quotas.
fn check_scram_change(entities: &Entities, changes: &Changes) -> ToolResult<()> {
    if entities.names.iter().any(String::is_empty) {
        return Err(EarlyExit::illegal_argument(
            "The use of --entity-default or --user-defaults is not allowed with User SCRAM Credentials using \
             --bootstrap-server.",
        ));
    }
    if !changes.keys(|key| CLIENT_QUOTAS.contains(&key)).is_empty() {
        return Err(EarlyExit::illegal_argument(
            "Cannot alter both quota and SCRAM credential configs simultaneously for 'users' using \
             --bootstrap-server.",
        ));
    }

    Ok(())
}

/// Drops the quota keys and partitions the rest into SCRAM mechanisms and unknown keys.
fn classify_non_quota_keys(keys: Vec<String>) -> (Vec<String>, Vec<String>) {
    let others = keys.into_iter().filter(|key| !CLIENT_QUOTAS.contains(&key.as_str()));
    others.partition(|key| scram_mechanism(key).is_some())
}

fn scram_mechanism(key: &str) -> Option<ScramMechanism> {
    ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == key)
}

async fn set_credentials(admin: &Admin, user: &str, changes: &Changes) -> ToolResult<()> {
    let delete = changes.delete.iter().filter_map(|key| scram_mechanism(key));
    let mut alterations: Vec<_> = delete.map(ScramAlteration::Delete).collect();

    let mut salts = [[0; SALT_LEN]; ScramMechanism::ALL.len()];
    let mut random = File::open("/dev/urandom")?;
    for ((key, text), salt) in changes.add.iter().zip(&mut salts) {
        let Some(mechanism) = scram_mechanism(key) else { continue };
        let (iterations, password) = parse_credential(mechanism, text)?;
        random.read_exact(salt)?;
        let password = password.as_bytes();
        alterations.push(ScramAlteration::Set { mechanism, iterations, salt, password });
    }

    if alterations.is_empty() {
        return Ok(());
    }
    admin.alter_scram_credentials(user, &alterations).await.map_err(EarlyExit::execution_exception)
}

/// Parses `iterations=8192,password=...`, where `iterations` is optional. Errors never quote the password.
fn parse_credential(mechanism: ScramMechanism, text: &str) -> ToolResult<(u32, &str)> {
    let split_fields = || {
        let Some(rest) = text.strip_prefix("iterations=") else {
            return Some((None, text.strip_prefix("password=")?));
        };
        let (number, rest) = rest.split_once(',')?;
        let digits = number.strip_prefix('-').unwrap_or(number);
        let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then_some((Some(number), rest.strip_prefix("password=")?))
    };

    let (iterations, password) = split_fields().ok_or_else(|| {
        let name = mechanism.name().replace('-', "_");
        EarlyExit::illegal_argument(format!("Invalid credential property {name}=[hidden]"))
    })?;
    let Some(number) = iterations.filter(|number| *number != "-1") else {
        return Ok((MIN_ITERATIONS, password));
    };

    let failed = |_| EarlyExit::illegal_argument(format!("For input string: \"{number}\""));
    let iterations: i32 = number.parse().map_err(failed)?;
    match u32::try_from(iterations) {
        Ok(count) if count >= MIN_ITERATIONS => Ok((count, password)),
        _ => Err(EarlyExit::illegal_argument(format!(
            "Iterations {iterations} is less than the minimum {MIN_ITERATIONS} required for {}",
            mechanism.name()
        ))),
    }
}

async fn set_quotas(admin: &Admin, entities: &Entities, changes: &Changes) -> ToolResult<()> {
    if entities.types.len() != entities.names.len() {
        let text = "Exactly one entity name must be specified for every entity type";
        return Err(EarlyExit::illegal_argument(text));
    }

    let old = entity_quotas(admin, entities).await?;
    let is_set = |key: &String| {
        old.first().is_some_and(|entity| entity.values.iter().any(|(name, _)| name == key))
    };
    let missing: Vec<&str> =
        changes.delete.iter().filter(|key| !is_set(key)).map(String::as_str).collect();
    if !missing.is_empty() {
        return Err(invalid_config(format!("Invalid config(s): {}", missing.join(","))));
    }

    let names =
        entities.names.iter().map(|name| Some(name.as_str()).filter(|name| !name.is_empty()));
    let entity: Vec<_> = entities.quota_types()?.into_iter().zip(names).collect();

    let mut ops = Vec::new();
    for (key, value) in &changes.add {
        let number = parse_double(value).ok_or_else(|| {
            EarlyExit::illegal_argument(format!(
                "Cannot parse quota configuration value for {key}: {value}"
            ))
        })?;
        ops.push((key.as_str(), Some(number)));
    }
    ops.extend(changes.delete.iter().map(|key| (key.as_str(), None)));

    admin.alter_client_quotas(&entity, &ops).await.map_err(EarlyExit::execution_exception)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_escape_commas_and_equals_signs() {
        let check = |text: &str, expected: &[(&str, &str)]| {
            let found = parse_pairs(text).unwrap();
            let found: Vec<_> = found.iter().map(|(key, value)| (&**key, &**value)).collect();
            assert_eq!(found, expected, "{text}");
        };
        check("a=1,b = 2 ", &[("a", "1"), ("b", "2")]);
        check("a=[1,2],b=3", &[("a", "1,2"), ("b", "3")]);
        check("a=[x=1,y=2]", &[("a", "x=1,y=2")]);
        check("a=,", &[("a", "")]);
        check(",,", &[]);
        for malformed in ["a", "a=1,b", "a=1=2", ""] {
            assert!(parse_pairs(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn credentials_parse_and_errors_hide_password() {
        let check = |text: &str, expected: Result<(u32, &str), &str>| {
            let found =
                parse_credential(ScramMechanism::Sha256, text).map_err(EarlyExit::into_message);
            assert_eq!(found, expected.map_err(str::to_owned), "{text}");
        };
        check("password=x", Ok((4096, "x")));
        check("iterations=8192,password=x,y=z", Ok((8192, "x,y=z")));
        check("iterations=-1,password=", Ok((4096, "")));
        let too_few = "is less than the minimum 4096 required for SCRAM-SHA-256";
        check("iterations=1,password=x", Err(&format!("Iterations 1 {too_few}")));
        check("iterations=-,password=x", Err("For input string: \"-\""));
        for malformed in ["secret", "", "iterations=8192", "iterations=a,password=x"] {
            check(malformed, Err("Invalid credential property SCRAM_SHA_256=[hidden]"));
        }
    }
}
