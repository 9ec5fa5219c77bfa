//! The OAuth 2 client credentials grant (RFC 6749, section 4.4), with which a client requests a token from an identity
//! provider.
//!
//! This module only builds requests and parses responses; the caller sends them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_types::Secret;
use serde_json::Value;

use super::{OAuthError, sanitize};

/// The credentials for a token request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCredentials {
    /// The client id registered with the provider.
    pub id: String,
    /// The client secret.
    pub secret: Secret,
    /// The requested scope.
    pub scope: Option<String>,
    /// `sasl.oauthbearer.header.urlencode`: whether the id, secret and scope are form-encoded. The RFC requires this,
    /// but not every provider supports it.
    pub url_encoded: bool,
}

impl ClientCredentials {
    /// The value of the `Authorization` header.
    pub fn authorization(&self) -> Secret {
        let secret = Secret::from(self.form_encode_if_enabled(self.secret.expose()));
        let pair =
            Secret::from(format!("{}:{}", self.form_encode_if_enabled(&self.id), secret.expose()));
        format!("Basic {}", STANDARD.encode(pair.expose())).into()
    }

    /// The request body, an HTML form.
    pub fn body(&self) -> String {
        let scope = self
            .scope
            .as_deref()
            .map(|scope| format!("&scope={}", self.form_encode_if_enabled(scope)));
        format!("grant_type=client_credentials{}", scope.unwrap_or_default())
    }

    fn form_encode_if_enabled(&self, text: &str) -> String {
        if self.url_encoded { form_encode(text) } else { text.to_owned() }
    }
}

/// Encodes `text` as Java's `URLEncoder` does.
pub(super) fn form_encode(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b' ' => out.push('+'),
            byte if byte.is_ascii_alphanumeric() || b".-*_".contains(&byte) => {
                out.push(char::from(byte));
            }
            byte => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

/// Extracts the access token from a provider's response.
///
/// # Errors
///
/// Fails if the response contains no token. The error does not quote the response, which may contain secrets.
pub fn granted_token(response: &[u8]) -> Result<Secret, OAuthError> {
    let response: Value = serde_json::from_slice(response)
        .map_err(|_| OAuthError::Answer("the body is not valid JSON".to_owned()))?;
    let token = response.get("access_token").and_then(Value::as_str).map(str::trim);
    token
        .filter(|token| !token.is_empty())
        .map(Secret::from)
        .ok_or_else(|| OAuthError::Answer("`access_token` is missing".to_owned()))
}

/// Extracts the reason from a provider's error response (RFC 6749, section 5.2), if the format is recognized.
pub fn parse_token_error(response: &[u8]) -> Option<String> {
    let response: Value = serde_json::from_slice(response).ok()?;
    let text = |name: &str| response.get(name).and_then(Value::as_str).map(sanitize);
    let error = text("error").or_else(|| text("errorCode"))?;
    let description = text("error_description").or_else(|| text("errorSummary"));
    Some(match description {
        Some(description) => format!("{error}: {description}"),
        None => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_encoded_as_by_kafka_clients() {
        let mut client = ClientCredentials {
            id: "billing app".into(),
            secret: "p:ss+ü".into(),
            scope: Some("read write".into()),
            url_encoded: false,
        };
        // Base64 of `billing app:p:ss+ü`.
        assert_eq!(client.authorization().expose(), "Basic YmlsbGluZyBhcHA6cDpzcyvDvA==");
        assert_eq!(client.body(), "grant_type=client_credentials&scope=read write");
        client.url_encoded = true;
        // Base64 of `billing+app:p%3Ass%2B%C3%BC`.
        let expected = "Basic YmlsbGluZythcHA6cCUzQXNzJTJCJUMzJUJD";
        assert_eq!(client.authorization().expose(), expected);
        assert_eq!(client.body(), "grant_type=client_credentials&scope=read+write");
        client.scope = None;
        assert_eq!(client.body(), "grant_type=client_credentials");
        assert!(!format!("{client:?}").contains("p:ss"));
    }

    #[test]
    fn response_yields_token_or_error_reason() {
        let token = granted_token(br#"{"access_token":" a.b.c ","expires_in":300}"#).unwrap();
        assert_eq!(token.expose(), "a.b.c");
        for response in ["", "[]", r#"{"access_token":" "}"#, r#"{"access_token":{"hush":1}}"#] {
            let error = granted_token(response.as_bytes()).unwrap_err().to_string();
            assert!(!error.contains("hush"), "{error}");
        }
        let reason = |response: &str| parse_token_error(response.as_bytes());
        assert_eq!(reason(r#"{"error":"invalid_client"}"#).as_deref(), Some("invalid_client"));
        assert_eq!(
            reason(r#"{"errorCode":"E1","errorSummary":"no\nway"}"#).as_deref(),
            Some("E1: no way")
        );
        assert_eq!(reason("<html>"), None);
    }
}
