//! IAM authentication against a mock of an Amazon MSK broker, which verifies signatures without AWS's library.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_auth::OAuthMessage;
use ottla_client::{ClientError, Connection, ConnectionOptions, Security, SecurityError};
use ottla_types::ErrorCode;
use ring::{digest, hmac};

use super::*;

const SECRET: &str = "example/secret+key";
const ACCEPTED: &str = r#"{"version":"2020_10_22","request-id":"1"}"#;

const CLIENT_HANDLER: &str = "sasl.client.callback.handler.class";
const LOGIN_HANDLER: &str = "sasl.login.callback.handler.class";
const OAUTH_CLASS: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";

type Properties = [(&'static str, &'static str)];

const NATIVE: &Properties = &[
    ("sasl.mechanism", "AWS_MSK_IAM"),
    (CLIENT_HANDLER, "software.amazon.msk.auth.iam.IAMClientCallbackHandler"),
];
const OAUTH: &Properties = &[
    ("sasl.mechanism", "OAUTHBEARER"),
    (LOGIN_HANDLER, OAUTH_CLASS),
    (CLIENT_HANDLER, OAUTH_CLASS),
];

#[tokio::test]
async fn valid_signature_is_accepted() {
    for properties in [NATIVE, OAUTH] {
        let broker = msk_broker(ACCEPTED);
        connect(&broker, properties, SECRET).await.unwrap();
        assert_eq!(broker.count(ApiKey::SaslAuthenticate), 1);
    }
}

#[tokio::test]
async fn wrong_secret_is_rejected_and_not_shown() {
    for properties in [NATIVE, OAUTH] {
        let error = connect(&msk_broker(ACCEPTED), properties, "hunter2").await.unwrap_err();
        let text = format!("{error} {error:?}");
        assert!(matches!(error, ClientError::Refused(_)), "{text}");
        assert!(text.contains("Access denied") && !text.contains("hunter2"), "{text}");
    }
}

#[tokio::test]
async fn malformed_response_fails_authentication() {
    for response in ["", "[]", r#"{"version":"2020_10_22"}"#, r#"{"version":"1","request-id":"1"}"#]
    {
        let error = connect(&msk_broker(response), NATIVE, SECRET).await.unwrap_err();
        assert!(matches!(error, ClientError::Login { .. }), "{response}: {error}");
    }
}

#[test]
fn other_callback_handlers_are_rejected() {
    for properties in [
        &[NATIVE[0], (CLIENT_HANDLER, "com.example.Handler")][..],
        &[OAUTH[0], OAUTH[1], (CLIENT_HANDLER, "com.example.Handler")],
        &[OAUTH[0], (CLIENT_HANDLER, OAUTH_CLASS)],
    ] {
        let error = security(properties, "").unwrap_err().to_string();
        assert!(error.contains("callback.handler.class"), "{properties:?}: {error}");
    }
}

#[test]
fn only_login_without_credentials_reads_the_environment() {
    for properties in [NATIVE, OAUTH] {
        let login = |options: &str| security(properties, options).unwrap().login.unwrap();
        assert!(login("").reads_environment_or_files());
        assert!(login("awsRegion=us-east-1").reads_environment_or_files());

        let login =
            login("awsAccessKeyId=hunter2 awsSecretAccessKey=hunter2 awsSessionToken=hunter2");
        assert!(!login.reads_environment_or_files());
        assert!(!format!("{login:?}").contains("hunter2"));
    }
}

fn security(properties: &Properties, options: &str) -> Result<Security, SecurityError> {
    let jaas = format!("software.amazon.msk.auth.iam.IAMLoginModule required {options};");
    let common = [("security.protocol", "SASL_PLAINTEXT"), ("sasl.jaas.config", jaas.as_str())];
    let all = common.iter().chain(properties).map(|(key, value)| ((*key).into(), (*value).into()));
    Security::from_properties(&all.collect())
}

async fn connect(
    broker: &MockBroker,
    properties: &Properties,
    secret: &str,
) -> Result<(), ClientError> {
    let jaas_options = format!(
        r#"awsAccessKeyId=AKIDEXAMPLE awsSecretAccessKey="{secret}" awsSessionToken="a/b+c=" awsRegion=eu-west-1"#
    );
    let mut options = ConnectionOptions::default();
    security(properties, &jaas_options).unwrap().apply(&mut options);

    let address = HostPort::new("127.0.0.1", broker.port);
    with_timeout(Connection::open(address, &options)).await.map(drop)
}

/// A broker that responds to a valid AWS_MSK_IAM message with `accepted`.
fn msk_broker(accepted: &'static str) -> MockBroker {
    let mut mechanism = String::new();
    mock_broker(move |api, version, body| match api {
        ApiKey::ApiVersions => {
            let apis = [(ApiKey::SaslHandshake, 0, 1), (ApiKey::SaslAuthenticate, 0, 2)];
            api_versions_body(version, &apis)
        }
        ApiKey::SaslHandshake => {
            mechanism = decode::<SaslHandshakeRequest>(version, body).mechanism.to_string();
            encode(&SaslHandshakeResponse::default(), version)
        }
        ApiKey::SaslAuthenticate => {
            let message = decode::<SaslAuthenticateRequest>(version, body).auth_bytes;
            let mut response = SaslAuthenticateResponse::default();
            let is_valid = if mechanism == "AWS_MSK_IAM" {
                response.auth_bytes = accepted.as_bytes().to_vec().into();
                is_signed("127.0.0.1", &serde_json::from_slice(&message).unwrap())
            } else {
                assert_eq!(mechanism, "OAUTHBEARER");
                is_signed("kafka.eu-west-1.amazonaws.com", &token_fields(&message))
            };

            if !is_valid {
                response.error_code = ErrorCode::SaslAuthenticationFailed.code();
                response.error_message = Some(Str::from_static("[1]: Access denied"));
            }
            encode(&response, version)
        }
        _ => panic!("{} is not scripted", api.name()),
    })
}

/// The URL in an OAUTHBEARER message, as the fields of an AWS_MSK_IAM message.
fn token_fields(message: &[u8]) -> BTreeMap<String, String> {
    let token = OAuthMessage::parse(message).unwrap().token;
    let url = String::from_utf8(URL_SAFE_NO_PAD.decode(token.expose()).unwrap()).unwrap();
    let (host, query) = url.strip_prefix("https://").unwrap().split_once("/?").unwrap();

    let pairs = form_urlencoded::parse(query.as_bytes());
    let fields = pairs.map(|(name, value)| (name.to_lowercase(), value.into_owned()));
    fields.chain([("host".to_owned(), host.to_owned())]).collect()
}

/// Whether `fields` have a Signature Version 4 for `host`, made with [`SECRET`].
fn is_signed(host: &str, fields: &BTreeMap<String, String>) -> bool {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let sha256 = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };

    let names = [
        "Action",
        "X-Amz-Algorithm",
        "X-Amz-Credential",
        "X-Amz-Date",
        "X-Amz-Expires",
        "X-Amz-Security-Token",
        "X-Amz-SignedHeaders",
    ];
    let pairs = names.map(|name| (name, &fields[&name.to_lowercase()]));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));

    let time = &fields["x-amz-date"];
    let scope = format!("{}/eu-west-1/kafka-cluster/aws4_request", &time[..8]);
    let key = scope.split('/').fold(format!("AWS4{SECRET}").into_bytes(), mac);
    let signature = mac(key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&request)));

    fields["host"] == host && fields["x-amz-signature"] == hex(&signature)
}
