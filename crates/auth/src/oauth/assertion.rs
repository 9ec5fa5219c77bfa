//! JWT assertions (RFC 7523): a client authenticates to an identity provider with a JWT that it signs, instead of a
//! client secret.
//!
//! Keys, templates, the current time and random bytes are passed in as arguments.

use std::time::Duration;

use base64::Engine;
use ottla_types::{Secret, WallTime};
use serde_json::{Map, Value};

use super::grant::form_encode;
use super::jwt::BASE64;

/// The claims of an assertion: Kafka's `sasl.oauthbearer.assertion.claim.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssertionClaims {
    /// `iss`.
    pub issuer: Option<String>,
    /// `sub`.
    pub subject: Option<String>,
    /// `aud`.
    pub audience: Option<String>,
    /// The time from now until the assertion expires (`exp`).
    pub life: Duration,
    /// How far `nbf` is backdated, to tolerate a provider whose clock is behind.
    pub backdated: Duration,
    /// Whether to include a unique id (`jti`), which lets the provider reject replays.
    pub with_id: bool,
}

/// An assertion that has not been signed yet.
#[derive(Debug)]
pub struct UnsignedAssertion(String);

/// The assertion template is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a JSON object containing the objects `header` and `payload`")]
pub struct InvalidTemplate;

impl AssertionClaims {
    /// Encodes the header and claims. As in Kafka, a template overrides the issuer, subject and audience, but not the
    /// algorithm or the timestamps.
    ///
    /// # Errors
    /// Fails if the template is malformed.
    pub fn write(
        &self,
        algorithm: &str,
        template: Option<&str>,
        now: WallTime,
        random: [u8; 16],
    ) -> Result<UnsignedAssertion, InvalidTemplate> {
        let mut template: Map<String, Value> =
            serde_json::from_str(template.unwrap_or("{}")).map_err(|_| InvalidTemplate)?;
        let mut part = |name| match template.remove(name) {
            None | Some(Value::Null) => Ok(Map::new()),
            Some(Value::Object(part)) => Ok(part),
            Some(_) => Err(InvalidTemplate),
        };
        let mut header = part("header")?;
        let mut claims = part("payload")?;

        header.insert("alg".into(), algorithm.into());
        header.insert("typ".into(), "JWT".into());
        for (name, text) in [("iss", &self.issuer), ("sub", &self.subject), ("aud", &self.audience)]
        {
            if let Some(text) = text {
                claims.entry(name).or_insert_with(|| text.as_str().into());
            }
        }

        let times =
            [("iat", now), ("exp", now.plus(self.life)), ("nbf", now.minus(self.backdated))];
        claims.extend(times.map(|(name, time)| (name.into(), (time.as_millis() / 1_000).into())));
        if self.with_id {
            claims.insert("jti".into(), BASE64.encode(random).into());
        }

        let parts = [header, claims].map(|part| BASE64.encode(Value::Object(part).to_string()));
        Ok(UnsignedAssertion(parts.join(".")))
    }
}

impl UnsignedAssertion {
    /// The bytes to sign.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Appends the signature and returns the complete JWT.
    pub fn signed(self, signature: &[u8]) -> Secret {
        format!("{}.{}", self.0, BASE64.encode(signature)).into()
    }
}

/// How an assertion is used in a token request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssertionRole {
    /// As the authorization grant (RFC 7523, section 2.1), like Kafka's `JwtBearerJwtRetriever`.
    Grant,
    /// In place of the client secret in a client credentials grant (section 2.2).
    Credentials {
        /// The client id, which some providers require in addition to the assertion.
        client_id: Option<String>,
    },
}

impl AssertionRole {
    /// The form-encoded request body.
    pub fn body(&self, assertion: &Secret, scope: Option<&str>) -> Secret {
        let mut fields = match self {
            Self::Grant => vec![
                ("grant_type", Some("urn:ietf:params:oauth:grant-type:jwt-bearer")),
                ("assertion", Some(assertion.expose())),
            ],
            Self::Credentials { client_id } => vec![
                ("client_assertion_type", Some(CLIENT_ASSERTION)),
                ("client_assertion", Some(assertion.expose())),
                ("grant_type", Some("client_credentials")),
                ("client_id", client_id.as_deref()),
            ],
        };
        fields.push(("scope", scope));
        let pairs = fields
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", form_encode(value?))));
        pairs.collect::<Vec<_>>().join("&").into()
    }
}

const CLIENT_ASSERTION: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::jwt::Jwt;
    use super::*;

    fn assertion_from_template(template: &str) -> Result<UnsignedAssertion, InvalidTemplate> {
        let claims = AssertionClaims {
            issuer: Some("ada".into()),
            subject: None,
            audience: Some("set".into()),
            life: Duration::from_secs(300),
            backdated: Duration::from_secs(60),
            with_id: false,
        };
        claims.write("ES256", Some(template), WallTime::from_millis(1_000_999), [0; 16])
    }

    #[test]
    fn template_overrides_audience_but_not_timestamps_or_algorithm() {
        let template = r#"{"header":{"kid":"k","alg":"none"},"payload":{"aud":["a"],"exp":1}}"#;
        let token = assertion_from_template(template).unwrap().signed(b"sign");
        let token = Jwt::parse(token.expose()).unwrap();
        assert_eq!(Value::Object(token.header), json!({"kid": "k", "alg": "ES256", "typ": "JWT"}));
        let expected = json!({"iss": "ada", "aud": ["a"], "iat": 1000, "exp": 1300, "nbf": 940});
        assert_eq!(Value::Object(token.claims.0), expected);
        assert_eq!(token.signature, b"sign");
        for invalid in ["", "[]", r#"{"header":1}"#] {
            assert!(assertion_from_template(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn form_values_are_escaped() {
        let body = AssertionRole::Grant.body(&"a.b.c".into(), Some("read &x=1"));
        let expected = "grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer\
                        &assertion=a.b.c&scope=read+%26x%3D1";
        assert_eq!(body.expose(), expected);
    }
}
