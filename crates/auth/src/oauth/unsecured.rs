//! Unsigned tokens, which any client can create. As in Kafka, they are meant for development and testing.

use std::time::Duration;

use base64::Engine;
use ottla_types::{Secret, WallTime};
use serde_json::{Map, Value, json};

use super::jwt::{BASE64, Jwt, to_wall_time};
use super::{OAuthError, OAuthToken};
use crate::JaasModule;

/// The broker's validator for unsecured tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsecuredTokens {
    /// The claim that contains the principal name.
    pub user_claim: String,
    /// The claim that contains the scope.
    pub scope_claim: String,
    /// The scope values that a token must have.
    pub required_scope: Vec<String>,
    /// The tolerated clock skew.
    pub clock_skew: Duration,
}

impl Default for UnsecuredTokens {
    fn default() -> Self {
        Self {
            user_claim: "sub".into(),
            scope_claim: "scope".into(),
            required_scope: Vec::new(),
            clock_skew: Duration::ZERO,
        }
    }
}

/// The value of an option, unless it is blank.
fn option<'a>(module: &'a JaasModule, name: &str) -> Option<&'a str> {
    module.option(name).map(|value| value.expose().trim()).filter(|value| !value.is_empty())
}

impl UnsecuredTokens {
    /// Reads the `unsecuredValidator...` options of the broker's login module.
    ///
    /// # Errors
    ///
    /// Fails if the clock skew is not a number.
    pub fn from_module(module: &JaasModule) -> Result<Self, OAuthError> {
        let option_or = |name, default: &str| option(module, name).unwrap_or(default).to_owned();
        let skew = option_or("unsecuredValidatorAllowableClockSkewMs", "0");
        let skew = skew.parse().map_err(|_| {
            OAuthError::invalid_token(
                "option `unsecuredValidatorAllowableClockSkewMs` must be a number of milliseconds",
            )
        })?;
        Ok(Self {
            user_claim: option_or("unsecuredValidatorPrincipalClaimName", "sub"),
            scope_claim: option_or("unsecuredValidatorScopeClaimName", "scope"),
            required_scope: option_or("unsecuredValidatorRequiredScope", "")
                .split_ascii_whitespace()
                .map(str::to_owned)
                .collect(),
            clock_skew: Duration::from_millis(skew),
        })
    }

    /// Validates a token.
    ///
    /// # Errors
    ///
    /// Fails if the token is malformed, signed or not currently valid, or lacks a required scope.
    pub fn check(&self, token: &str, now: WallTime) -> Result<OAuthToken, OAuthError> {
        let jwt = Jwt::parse(token)?;
        if jwt.header("alg") != Some("none") || !jwt.signature.is_empty() {
            return Err(OAuthError::invalid_token(
                "it is signed, but the broker is configured for unsecured tokens",
            ));
        }

        let user = jwt.claims.required_string(&self.user_claim)?.to_owned();
        let expires = jwt.claims.epoch_seconds("exp")?;
        let expires = expires.ok_or_else(|| OAuthError::invalid_token("claim `exp` is missing"))?;
        let issued = jwt.claims.epoch_seconds("iat")?;

        if issued.is_some_and(|issued| to_wall_time(issued) > now.plus(self.clock_skew)) {
            return Err(OAuthError::invalid_token(
                "it was issued in the future: check for clock skew",
            ));
        }
        if to_wall_time(expires) <= now.minus(self.clock_skew) {
            return Err(OAuthError::invalid_token("it has expired"));
        }
        if issued.is_some_and(|issued| expires <= issued) {
            return Err(OAuthError::invalid_token("it expires before it was issued"));
        }

        // A string claim is a single scope value, even if it contains spaces.
        let scope = jwt.claims.strings(&self.scope_claim)?;
        let scope = scope.into_iter().map(str::trim).filter(|value| !value.is_empty());
        let token = OAuthToken {
            user,
            scope: scope.map(str::to_owned).collect(),
            expires: to_wall_time(expires),
            issued: issued.map(to_wall_time),
        };

        if self.required_scope.iter().all(|required| token.scope.contains(required)) {
            Ok(token)
        } else {
            Err(OAuthError::Scope(self.required_scope.clone()))
        }
    }
}

/// Creates a token from the options of a client's login module, such as `unsecuredLoginStringClaim_sub="alice"`.
///
/// # Errors
///
/// Fails if an option is invalid, such as a number claim that is not numeric.
pub fn unsecured_token(module: &JaasModule, now: WallTime) -> Result<Secret, OAuthError> {
    let invalid = |name: &str| OAuthError::invalid_token(format!("option `{name}` is invalid"));
    #[expect(
        clippy::cast_precision_loss,
        reason = "current timestamps in milliseconds fit in an f64"
    )]
    let seconds = now.as_millis() as f64 / 1_000.0;
    let lifetime = option(module, "unsecuredLoginLifetimeSeconds").unwrap_or("3600");
    let lifetime: u32 = lifetime.parse().map_err(|_| invalid("unsecuredLoginLifetimeSeconds"))?;

    let mut claims = Map::new();
    claims.insert("exp".into(), json!(seconds + f64::from(lifetime)));
    claims.insert("iat".into(), json!(seconds));

    for (name, value) in module.options() {
        let value = value.expose();
        let (claim, value) = if let Some(claim) = name.strip_prefix("unsecuredLoginStringClaim_") {
            (claim, json!(value))
        } else if let Some(claim) = name.strip_prefix("unsecuredLoginNumberClaim_") {
            (claim, json!(value.parse::<f64>().map_err(|_| invalid(name))?))
        } else if let Some(claim) = name.strip_prefix("unsecuredLoginListClaim_") {
            (claim, parse_list(value))
        } else {
            continue;
        };

        // `exp` and `iat` are reserved: they are derived from the current time.
        if claim.is_empty() || claims.contains_key(claim) {
            return Err(invalid(name));
        }
        claims.insert(claim.into(), value);
    }

    let part = |value: Value| BASE64.encode(value.to_string());
    Ok(format!("{}.{}.", part(json!({"alg": "none"})), part(Value::Object(claims))).into())
}

/// Parses a list whose first character is the delimiter: `|read|write`.
fn parse_list(text: &str) -> Value {
    let mut chars = text.chars();
    let Some(separator) = chars.next() else { return json!([]) };
    let items = chars.as_str();
    if items.is_empty() { json!([]) } else { json!(items.split(separator).collect::<Vec<_>>()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime::from_millis(1_700_000_000_000);

    /// Validates an unsecured token with these claims.
    fn check(validator: &UnsecuredTokens, claims: &Value) -> Result<OAuthToken, OAuthError> {
        let claims = BASE64.encode(claims.to_string());
        validator.check(&format!("{}.{claims}.", BASE64.encode(r#"{"alg":"none"}"#)), NOW)
    }

    #[test]
    fn broker_accepts_token_created_by_client() {
        let text = r#"OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="alice"
            unsecuredLoginListClaim_scope="|read|write" unsecuredLoginLifetimeSeconds="60"
            unsecuredValidatorRequiredScope="write";"#;
        let module = JaasModule::parse_all(text).unwrap().remove(0);
        let token = unsecured_token(&module, NOW).unwrap();
        let validator = UnsecuredTokens::from_module(&module).unwrap();
        let accepted = validator.check(token.expose(), NOW).unwrap();
        assert_eq!(accepted.user, "alice");
        assert_eq!(accepted.scope, ["read", "write"].map(str::to_owned).into());
        assert_eq!(accepted.expires, NOW.plus(Duration::from_secs(60)));
        let expiry = NOW.plus(Duration::from_secs(60));
        assert_eq!(
            validator.check(token.expose(), expiry),
            Err(OAuthError::invalid_token("it has expired"))
        );
    }

    #[test]
    fn token_with_an_invalid_claim_is_rejected() {
        let validator = UnsecuredTokens {
            required_scope: vec!["read".into()],
            clock_skew: Duration::from_secs(1),
            ..UnsecuredTokens::default()
        };
        let seconds = 1_700_000_000;
        let valid = json!({"sub": "a", "scope": "read", "exp": seconds + 9, "iat": seconds + 1});
        assert!(check(&validator, &valid).is_ok());
        for (claim, value) in [
            ("sub", json!(5)),
            ("sub", json!(" ")),
            ("exp", json!(seconds - 1)),
            ("exp", json!("soon")),
            ("exp", Value::Null),
            ("iat", json!(seconds + 2)),
            ("exp", json!(seconds + 1)),
        ] {
            let mut claims = valid.clone();
            claims[claim] = value;
            assert!(matches!(check(&validator, &claims), Err(OAuthError::Token(_))), "{claims}");
        }
        let mut claims = valid;
        claims["scope"] = json!("read write");
        let error = check(&validator, &claims).unwrap_err();
        assert_eq!(
            error.answer().unwrap(),
            br#"{"status":"insufficient_scope", "scope":"[read]"}"#
        );
    }
}
