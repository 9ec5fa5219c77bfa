//! Checks that the cost of parsing and of ACL changes, measured in allocations, grows linearly with the input size.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ottla_auth::{
    Acl, Authorizer, JaasModule, JsonWebKeys, KerberosRules, OAuthMessage, Operation, PlainMessage,
    Principal, ResourceType, ScramMechanism, ScramServer, TlsNameRules, UnsecuredTokens,
};
use ottla_testkit::CountingAllocator;
use ottla_types::{Uuid, WallTime};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const NOW: WallTime = WallTime::from_millis(1_700_000_000_000);

fn parse_scram(message: &str) {
    let _ = ScramServer::start(ScramMechanism::Sha256, message.as_bytes());
}

fn parse_plain(message: &str) {
    let _ = PlainMessage::parse(message.as_bytes()).map(|message| message.check(None));
}

fn parse_oauth(message: &str) {
    let _ = OAuthMessage::parse(message.as_bytes());
}

fn check_claims(claims: &str) {
    let token = format!("eyJhbGciOiJub25lIn0.{}.", URL_SAFE_NO_PAD.encode(claims));
    let _ = UnsecuredTokens::default().check(&token, NOW);
}

fn parse_jwks(text: &str) {
    let _ = JsonWebKeys::parse(text);
}

fn parse_jaas(text: &str) {
    let _ = JaasModule::parse_all(text);
}

fn parse_principals(text: &str) {
    let _ = Principal::parse_list(text);
}

fn parse_tls_rules(text: &str) {
    let _ = TlsNameRules::parse(text);
}

fn map_tls_name(name: &str) {
    let rules = TlsNameRules::parse("RULE:x/y/,RULE:(.|..)*?/$1$1/U").unwrap();
    let _ = rules.apply(name);
}

fn parse_kerberos_rules(text: &str) {
    let _ = KerberosRules::parse("R", [text]);
}

fn map_kerberos_name(name: &str) {
    let rules = KerberosRules::parse("R", ["RULE:[2:$1$2@$0](.*)s/a|@.*/bb/g/L"]).unwrap();
    let _ = rules.apply(name);
}

fn parse_operation(text: &str) {
    let _ = text.parse::<Operation>();
}

type Parser = fn(&str);

/// Each parser with its input as `[prefix, repeated part, suffix]`.
const INPUTS: [(Parser, [&str; 3]); 30] = [
    (parse_plain, ["\0a\0", "b", ""]),
    (parse_plain, ["", "\0", ""]),
    (parse_scram, ["n,,n=a,r=b", ",c=d", ""]),
    (parse_scram, ["n,,n=", "=2C", ",r=b"]),
    (parse_scram, ["n,a=", "=3D", ",n=a,r=b"]),
    (parse_scram, ["", ",", ""]),
    (parse_oauth, ["n,,\x01auth=Bearer x\x01", "a=b\x01", "\x01"]),
    (parse_oauth, ["n,,\x01auth=Bearer ", "x", "\x01\x01"]),
    (parse_oauth, ["n,,\x01auth=Bearer ", " ", "x\x01\x01"]),
    (check_claims, [r#"{"sub":"a","exp":1e10,"scope":[""#, "a\",\"", "\"]}"]),
    (check_claims, [r#"{"sub":"a","exp":1e10,"x":"#, "[", "]}"]),
    (check_claims, [r#"{"sub":"a","exp":1"#, "0", "}"]),
    (parse_jwks, [r#"{"keys":["#, r#"{"kty":"RSA","n":"AQAB","e":"AQAB"},"#, "{}]}"]),
    (parse_jaas, ["a required", " b=\"c\"", ";"]),
    (parse_jaas, ["a required b=\"", "\\\"", "\";"]),
    (parse_jaas, ["", "a required;", ""]),
    (parse_jaas, ["a required ", "/**/", ";"]),
    (parse_jaas, ["a required ", "\"", ";"]),
    (parse_principals, ["", "User:a;", ""]),
    (parse_tls_rules, ["", "DEFAULT,", ""]),
    (parse_tls_rules, ["", "RULE:a/b/L,", ""]),
    (parse_tls_rules, ["RULE:", "a", "/b/"]),
    (parse_tls_rules, ["RULE:(a)/", "$1", "/"]),
    (map_tls_name, ["CN=", "a", ""]),
    (parse_kerberos_rules, ["RULE:[1:", "$1", "]"]),
    (parse_kerberos_rules, ["RULE:[1:$1](", "a", ")s/a/b/"]),
    (map_kerberos_name, ["", "a", "/b@R"]),
    (map_kerberos_name, ["", "a/", "b@R"]),
    (parse_operation, ["", "_", "READ"]),
    (parse_operation, ["", "READ", ""]),
];

#[test]
fn allocations_grow_linearly_with_input() {
    for (parse, [before, repeated, after]) in INPUTS {
        let allocated = [300, 3_000].map(|times| {
            let input = format!("{before}{}{after}", repeated.repeat(times));
            let (_, bytes) = CountingAllocator::allocations();
            parse(&input);
            CountingAllocator::allocations().1 - bytes
        });
        assert!(
            allocated[1] < 15 * allocated[0] + 10_000,
            "{before}{repeated}{after}: {allocated:?} bytes"
        );
    }
    // In the same test, because the byte counts above include the allocations of all threads.
    let [few, many] = [300, 3_000].map(allocations_to_add_and_remove_acls);
    assert!(many < 15 * few, "{few} and {many} allocations for ACL changes");
    let [few, many] = [300, 3_000].map(largest_allocation_to_remove_one_principal);
    assert!(many < 2 * few, "{few} and {many} bytes to remove one of a topic's ACLs");
}

fn largest_allocation_to_remove_one_principal(principals: u64) -> u64 {
    let mut authorizer = Authorizer::new([], true);
    let acl = |number| {
        let principal = Principal::user(&format!("u{number}"));
        (
            Uuid::from_parts(1, number),
            Acl::allow(principal, Operation::Read, ResourceType::Topic, "t"),
        )
    };
    authorizer.apply_changes([], (0..principals).map(acl));
    let remove = || authorizer.clone().apply_changes([Uuid::from_parts(1, 0)], []);
    CountingAllocator::measure(remove).1.largest as u64
}

/// Changes one ACL at a time, each in a clone of the authorizer, as a broker does.
fn allocations_to_add_and_remove_acls(count: u64) -> u64 {
    let mut authorizer = Authorizer::new([], true);
    let ((), stats) = CountingAllocator::measure(|| {
        for number in (0..count).chain(0..count) {
            let (id, name) = (Uuid::from_parts(1, number), format!("topic-{number}"));
            let acl = Acl::allow(Principal::user("a"), Operation::Read, ResourceType::Topic, &name);
            let mut next = authorizer.clone();
            next.apply_changes([id], []);
            if next.len() == authorizer.len() {
                next.apply_changes([], [(id, acl)]);
            }
            authorizer = next;
        }
    });
    assert!(authorizer.is_empty());
    stats.count
}
