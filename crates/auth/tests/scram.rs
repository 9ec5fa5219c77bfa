//! Valid and invalid SCRAM exchanges through the public API. Corrupt messages are covered in `corruption.rs`.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

use ottla_auth::{
    NonceBytes, ScramClient, ScramCredential, ScramDecoy, ScramError, ScramMechanism, ScramServer,
};
use ottla_testkit::CountingAllocator;

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const NONCES: [NonceBytes; 2] = [[1; 24], [2; 24]];
const MECHANISM: ScramMechanism = ScramMechanism::Sha256;

fn decoy() -> ScramDecoy {
    ScramDecoy::new(b"of all brokers", 4_096)
}

/// Runs an exchange against a server that stores `credential`. Returns the challenge and the result.
fn authenticate(
    user: &str,
    password: &str,
    credential: Option<ScramCredential>,
) -> (String, Result<(), ScramError>) {
    let (message, client) = ScramClient::start(MECHANISM, user, password.into(), false, &NONCES[0]);
    let server = ScramServer::start(MECHANISM, &message).unwrap();
    assert_eq!(server.user(), user);
    let (challenge, server) = server.challenge(credential, &decoy(), &NONCES[1]).unwrap();
    let (proof, client) = client.answer(&challenge).unwrap();
    let result = server.finish(&proof).and_then(|response| client.verify(&response));
    (String::from_utf8(challenge).unwrap(), result)
}

#[test]
fn unknown_user_is_indistinguishable_from_wrong_password() {
    let credential =
        ScramCredential::new(MECHANISM, b"secret", b"0123456789abcdefghijklmnop", 4_096);
    let (known, result) = authenticate("CN=alice,O=shop", "secret", Some(credential.clone()));
    assert_eq!(result, Ok(()));
    let (_, wrong) = authenticate("alice", "wrong", Some(credential));
    assert_eq!(wrong, Err(ScramError::Credentials));
    let (unknown, result) = authenticate("bob", "secret", None);
    assert_eq!(result, Err(ScramError::Credentials));
    assert_eq!(unknown.len(), known.len());
    // The decoy salt is stable for a name and differs between names.
    assert_eq!(authenticate("bob", "other", None).0, unknown);
    assert_ne!(authenticate("eve", "other", None).0, unknown);
}

/// Each hash allocates, so the allocation count measures the number of hashes.
#[test]
fn unknown_user_costs_the_same_as_wrong_password() {
    for mechanism in ScramMechanism::ALL {
        let (first, client) = ScramClient::start(mechanism, "bob", "x".into(), false, &NONCES[0]);
        let salt = b"0123456789abcdefghijklmnop";
        let stored = ScramCredential::new(mechanism, b"secret", salt, 4_096);
        let allocations = [Some(stored), None].map(|credential| {
            let server = ScramServer::start(mechanism, &first).unwrap();
            let (challenged, before) =
                CountingAllocator::measure(|| server.challenge(credential, &decoy(), &NONCES[1]));
            let (challenge, server) = challenged.unwrap();
            let (proof, _) = client.clone().answer(&challenge).unwrap();
            let (result, after) = CountingAllocator::measure(|| server.finish(&proof));
            assert_eq!(result, Err(ScramError::Credentials));
            (before.count, after.count)
        });
        assert_eq!(allocations[0], allocations[1]);
        assert!(allocations[0].0 > 4 && allocations[0].1 > 3, "{allocations:?}");
    }
}

#[test]
fn client_first_message_marks_token_auth_and_is_rejected_if_malformed() {
    let (message, _) = ScramClient::start(MECHANISM, "id", "hmac".into(), true, &NONCES[0]);
    assert!(message.ends_with(b",tokenauth=true"));
    assert!(ScramServer::start(MECHANISM, &message).unwrap().is_by_token());
    let start = |message: &str| ScramServer::start(MECHANISM, message.as_bytes()).map(|_| ());
    assert_eq!(start("n,a=alice,n=alice,r=x"), Ok(()));
    assert_eq!(start("n,a=bob,n=alice,r=x"), Err(ScramError::OtherUser));
    for malformed in [
        "",
        "n,,",
        "y,,n=a,r=x",
        "p=x,,n=a,r=x",
        "n,,n=,r=x",
        "n,,n=a",
        "n,,n=a=b,r=x",
        "n,,m=x,n=a,r=x",
    ] {
        assert!(matches!(start(malformed), Err(ScramError::Malformed { .. })), "{malformed}");
    }
}

#[test]
fn too_few_iterations_are_rejected_by_both_sides() {
    let credential = ScramCredential::new(MECHANISM, b"secret", b"salt", 4_095);
    let (message, client) = ScramClient::start(MECHANISM, "a", "secret".into(), false, &NONCES[0]);
    let server = ScramServer::start(MECHANISM, &message).unwrap();
    let error = server.challenge(Some(credential), &decoy(), &NONCES[1]).unwrap_err();
    assert_eq!(error, ScramError::Iterations(4_095));
    let nonce = message.rsplit(|&byte| byte == b'=').next().unwrap();
    let nonce = String::from_utf8_lossy(nonce);
    for (iterations, expected) in
        [(4_095, "iteration count 4095 "), (u32::MAX, "iteration count 4294967295 ")]
    {
        let challenge = format!("r={nonce}more,s=c2FsdA==,i={iterations}");
        let error = client.clone().answer(challenge.as_bytes()).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}
