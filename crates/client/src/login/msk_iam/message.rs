//! The SASL messages of IAM authentication with Amazon MSK.
//!
//! The client presigns the HTTP request `GET /?Action=kafka-cluster:Connect` with Signature Version 4, but never sends
//! it. AWS_MSK_IAM carries the query parameters as a JSON object, and OAUTHBEARER carries the whole URL as its token.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_auth::OAuthMessage;
use serde_json::Value;

use super::AwsCredentials;

const VERSION: &str = "2020_10_22";
const SERVICE: &str = "kafka-cluster";
const ACTION: &str = "kafka-cluster:Connect";
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
const USER_AGENT: &str = concat!("ottla/", env!("CARGO_PKG_VERSION"));

/// The inputs of one signature.
#[derive(Debug)]
pub(super) struct Signer {
    pub(super) credentials: AwsCredentials,
    pub(super) region: String,
    pub(super) time: SystemTime,
}

impl Signer {
    /// The AWS_MSK_IAM message for the broker at `host`.
    pub(super) fn native_message(&self, host: &str) -> Result<Vec<u8>, String> {
        let mut fields = self.presign(host)?;
        let unsigned = [("version", VERSION), ("host", host), ("user-agent", USER_AGENT)];
        fields.extend(unsigned.map(|(name, value)| (name, value.to_owned())));

        let fields = fields.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value));
        Ok(fields.collect::<Value>().to_string().into_bytes())
    }

    /// The OAUTHBEARER message. Its token is for the region's endpoint, not for a particular broker.
    pub(super) fn oauth_message(&self) -> Result<Vec<u8>, String> {
        let host = format!("kafka.{}.amazonaws.com", self.region);
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(self.presign(&host)?)
            .append_pair("User-Agent", USER_AGENT)
            .finish();

        let token = URL_SAFE_NO_PAD.encode(format!("https://{host}/?{query}"));
        let message = OAuthMessage::new(token.into(), BTreeMap::new());
        Ok(message.map_err(|error| error.to_string())?.to_bytes())
    }

    /// The query parameters of the presigned request, not percent-encoded.
    fn presign(&self, host: &str) -> Result<Vec<(&'static str, String)>, String> {
        let failed = |error: &dyn std::error::Error| format!("failed to sign the request: {error}");

        let identity = Credentials::new(
            self.credentials.access_key_id.expose(),
            self.credentials.secret_access_key.expose(),
            self.credentials.session_token.as_ref().map(|token| token.expose().to_owned()),
            None,
            "ottla",
        )
        .into();

        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(SIGNATURE_LIFETIME);

        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(SERVICE)
            .time(self.time)
            .settings(settings)
            .build()
            .map_err(|error| failed(&error))?
            .into();

        let target = format!("/?Action={ACTION}");
        let headers = [("host", host)].into_iter();
        let request = SignableRequest::new("GET", target, headers, SignableBody::empty())
            .map_err(|error| failed(&error))?;

        let signed = sign(request, &params).map_err(|error| failed(&error))?;
        let (instructions, _) = signed.into_parts();
        let (_, signature) = instructions.into_parts();

        let mut parameters = vec![("Action", ACTION.to_owned())];
        parameters.extend(signature.into_iter().map(|(name, value)| (name, value.into_owned())));
        Ok(parameters)
    }
}

/// Checks the response with which a broker accepts an AWS_MSK_IAM message.
pub(in crate::login) fn check_response(bytes: &[u8]) -> Result<(), String> {
    let response: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let field = |name| response.get(name).and_then(Value::as_str);
    if field("version") != Some(VERSION) || field("request-id").is_none() {
        return Err(format!("the broker's response is not that of AWS_MSK_IAM version {VERSION}"));
    }

    Ok(())
}

/// The expected signatures are from botocore 1.45.11 (`SigV4QueryAuth`) for AWS_MSK_IAM, and from
/// aws-msk-iam-sasl-signer-python 1.0.2 for OAUTHBEARER, both with a fixed clock.
#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "session/token+a==";

    fn signer(session_token: Option<&str>) -> Signer {
        let credentials = AwsCredentials {
            access_key_id: "AKIDEXAMPLE".into(),
            secret_access_key: "example/secret+key".into(),
            session_token: session_token.map(Into::into),
        };
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        Signer { credentials, region: "eu-west-1".to_owned(), time }
    }

    #[test]
    fn native_message_matches_aws_signer() {
        let host = "b-1.demo.abc123.c2.kafka.eu-west-1.amazonaws.com";
        for (token, signature) in [
            (None, "22e02e3f2c6f416377d322679d16e25634a1493cc27f46a3b99b631a07243705"),
            (Some(TOKEN), "62a796fc0f97fdbe1d6f0dfdfa13a0cdee9cabbe9ec935f79acaabebbc1e1a6d"),
        ] {
            let mut expected = serde_json::json!({
                "version": "2020_10_22",
                "host": host,
                "user-agent": USER_AGENT,
                "action": "kafka-cluster:Connect",
                "x-amz-algorithm": "AWS4-HMAC-SHA256",
                "x-amz-credential": "AKIDEXAMPLE/20231114/eu-west-1/kafka-cluster/aws4_request",
                "x-amz-date": "20231114T221320Z",
                "x-amz-expires": "900",
                "x-amz-signedheaders": "host",
                "x-amz-signature": signature,
            });
            if let Some(token) = token {
                expected["x-amz-security-token"] = token.into();
            }

            let message = signer(token).native_message(host).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&message).unwrap(), expected);
        }
    }

    #[test]
    fn oauth_token_matches_aws_signer() {
        let message = OAuthMessage::parse(&signer(Some(TOKEN)).oauth_message().unwrap()).unwrap();
        let url = URL_SAFE_NO_PAD.decode(message.token.expose()).unwrap();

        let expected = concat!(
            "https://kafka.eu-west-1.amazonaws.com/?Action=kafka-cluster%3AConnect",
            "&X-Amz-Algorithm=AWS4-HMAC-SHA256",
            "&X-Amz-Credential=AKIDEXAMPLE%2F20231114%2Feu-west-1%2Fkafka-cluster%2Faws4_request",
            "&X-Amz-Date=20231114T221320Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host",
            "&X-Amz-Signature=ffb8ed908ea9ecb58c7e0a9e3de0af66c7000737512c62f1dd9179641a40b134",
            "&X-Amz-Security-Token=session%2Ftoken%2Ba%3D%3D",
            "&User-Agent=ottla%2F",
            env!("CARGO_PKG_VERSION"),
        );
        assert_eq!(String::from_utf8(url).unwrap(), expected);
    }
}
