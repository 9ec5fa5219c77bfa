//! Validates signed tokens, following the rules of Kafka's broker-side validator.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_types::WallTime;

use super::jwt::{Claims, Jwt, to_wall_time};
use super::{ExternalVerifier, JsonWebKeys, OAuthError, OAuthToken};

/// The broker's validator for signed tokens, configured by `sasl.oauthbearer.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTokens {
    /// `expected.audience`: a token must name one of these. If the list is empty, a token that names an audience is
    /// rejected.
    pub audiences: Vec<String>,
    /// `expected.issuer`: the required issuer.
    pub issuer: Option<String>,
    /// `scope.claim.name`.
    pub scope_claim: String,
    /// `sub.claim.name`: the claim that contains the principal name.
    pub user_claim: String,
    /// `clock.skew.seconds`: the tolerated clock skew.
    pub clock_skew: Duration,
}

/// Kafka's defaults.
impl Default for SignedTokens {
    fn default() -> Self {
        Self {
            audiences: Vec::new(),
            issuer: None,
            scope_claim: "scope".into(),
            user_claim: "sub".into(),
            clock_skew: Duration::from_secs(30),
        }
    }
}

impl SignedTokens {
    /// Validates a token. Rejects ES512 and Ed448 signatures, which need [`Self::check_with`].
    ///
    /// # Errors
    ///
    /// Fails if no key matches (the caller should refresh the keys), or the signature or a claim is invalid.
    pub fn check(
        &self,
        token: &str,
        keys: &JsonWebKeys,
        now: WallTime,
    ) -> Result<OAuthToken, OAuthError> {
        let jwt = Jwt::parse(token.trim())?;
        keys.verify(&jwt, None)?;
        self.check_claims(&jwt.claims, now)
    }

    /// Like [`Self::check`], but passes ES512 and Ed448 signatures to `verifier`.
    ///
    /// # Errors
    ///
    /// See [`Self::check`].
    pub fn check_with(
        &self,
        token: &str,
        keys: &JsonWebKeys,
        verifier: &dyn ExternalVerifier,
        now: WallTime,
    ) -> Result<OAuthToken, OAuthError> {
        let jwt = Jwt::parse(token.trim())?;
        keys.verify(&jwt, Some(verifier))?;
        self.check_claims(&jwt.claims, now)
    }

    /// Whether the token is signed with an unknown key but has valid claims, in which case the keys should be
    /// refreshed.
    pub fn lacks_key(&self, token: &str, keys: &JsonWebKeys, now: WallTime) -> bool {
        Jwt::parse(token.trim()).is_ok_and(|jwt| {
            matches!(keys.candidate_keys(&jwt), Err(OAuthError::UnknownKey(_)))
                && self.check_claims(&jwt.claims, now).is_ok()
        })
    }

    fn check_claims(&self, claims: &Claims, now: WallTime) -> Result<OAuthToken, OAuthError> {
        let (expires, issued) = self.check_times(claims, now)?;

        let audiences = claims.strings("aud")?;
        let audience_matches =
            audiences.iter().any(|audience| self.audiences.iter().any(|a| a == audience));
        let needs_audience = claims.get("aud").is_some() || !self.audiences.is_empty();
        if needs_audience && !audience_matches {
            return Err(OAuthError::invalid_token(format!(
                "the audience is {audiences:?}, but `sasl.oauthbearer.expected.audience` is {:?}",
                self.audiences
            )));
        }

        if let Some(issuer) = &self.issuer
            && claims.required_string("iss")? != issuer
        {
            return Err(OAuthError::invalid_token(
                "the issuer does not match `sasl.oauthbearer.expected.issuer`",
            ));
        }

        let user = claims.required_string(&self.user_claim)?.trim().to_owned();
        let scope = self.parse_scope(claims)?;
        Ok(OAuthToken { user, scope, expires, issued: Some(issued) })
    }

    /// As in Kafka, a string claim is one scope value, even with spaces. Blank or duplicate values are rejected.
    fn parse_scope(&self, claims: &Claims) -> Result<BTreeSet<String>, OAuthError> {
        let mut scope = BTreeSet::new();
        let has_scope = claims
            .get(&self.scope_claim)
            .is_some_and(|claim| claim.is_string() || claim.is_array());
        if !has_scope {
            return Ok(scope);
        }

        for value in claims.strings(&self.scope_claim)? {
            let value = value.trim();
            let is_new = scope.insert(value.to_owned());
            if value.is_empty() || !is_new {
                return Err(OAuthError::invalid_token(
                    "the scope contains a blank or duplicate value",
                ));
            }
        }
        Ok(scope)
    }

    /// Validates the time claims and returns the expiration and issue times, which are both required.
    fn check_times(
        &self,
        claims: &Claims,
        now: WallTime,
    ) -> Result<(WallTime, WallTime), OAuthError> {
        // Compare whole seconds, as the RFC and Kafka do.
        let time =
            |name| Ok(claims.epoch_seconds(name)?.map(|seconds| to_wall_time(seconds.trunc())));
        let missing = |name| OAuthError::invalid_token(format!("claim `{name}` is missing"));
        let expires = time("exp")?.ok_or_else(|| missing("exp"))?;
        let issued = time("iat")?.ok_or_else(|| missing("iat"))?;

        if expires <= now.minus(self.clock_skew) {
            return Err(OAuthError::invalid_token("it has expired"));
        }
        if time("nbf")?.is_some_and(|start| start > now.plus(self.clock_skew) || start > expires) {
            return Err(OAuthError::invalid_token(
                "it is not valid yet (`nbf`): check for clock skew",
            ));
        }
        if issued > expires {
            return Err(OAuthError::invalid_token("it expires before it was issued"));
        }

        Ok((expires, issued))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime::from_millis(1_700_000_000_000);
    const TIMES: &str = r#""iat":1699999000,"exp":1700003600"#;

    /// Each case lists the claims, the expected audiences and issuer, and whether Kafka 4.3.1 accepts the token.
    #[test]
    fn claims_are_validated_as_in_kafka() {
        let is_accepted = |claims: &str, audiences: &[&str], issuer: Option<&str>| {
            let validator = SignedTokens {
                audiences: audiences.iter().map(|&audience| audience.to_owned()).collect(),
                issuer: issuer.map(str::to_owned),
                ..SignedTokens::default()
            };
            let claims = format!("{{{claims}}}").replace("TIMES", TIMES);
            validator.check_claims(&Claims(serde_json::from_str(&claims).unwrap()), NOW).is_ok()
        };
        for (claims, audiences, issuer, expected) in [
            (r#""sub":"a",TIMES"#, &[][..], None, true),
            (r#""sub":"a","aud":"x",TIMES"#, &[], None, false),
            (r#""sub":"a","aud":[],TIMES"#, &[], None, false),
            (r#""sub":"a","aud":"x",TIMES"#, &["x", "y"], None, true),
            (r#""sub":"a","aud":"z",TIMES"#, &["x", "y"], None, false),
            (r#""sub":"a","aud":["x",5],TIMES"#, &["x"], None, false),
            (r#""sub":"a",TIMES"#, &["x"], None, false),
            (r#""sub":"a","iss":"i",TIMES"#, &[], None, true),
            (r#""sub":"a","iss":"i",TIMES"#, &[], Some("i"), true),
            (r#""sub":"a","iss":"j",TIMES"#, &[], Some("i"), false),
            (r#""sub":"a",TIMES"#, &[], Some("i"), false),
            (r#""sub":"a","iat":1699999000"#, &[], None, false),
            (r#""sub":"a","exp":1700003600"#, &[], None, false),
            (r#""sub":"a","iat":1699999000,"exp":1699999971"#, &[], None, true),
            (r#""sub":"a","iat":1699999000,"exp":1699999970"#, &[], None, false),
            (r#""sub":"a","iat":1700009000,"exp":1700009999"#, &[], None, true),
            (r#""sub":"a","iat":1700003600,"exp":1700003600"#, &[], None, true),
            (r#""sub":"a","iat":1700003601,"exp":1700003600"#, &[], None, false),
            (r#""sub":"a","nbf":1700000030,TIMES"#, &[], None, true),
            (r#""sub":"a","nbf":1700000031,TIMES"#, &[], None, false),
            (r#""sub":"a","iat":1699999000.5,"exp":1700003600.5"#, &[], None, true),
            (r#""sub":"a","iat":"1699999000","exp":1700003600"#, &[], None, false),
            (r#""sub":5,TIMES"#, &[], None, false),
            (r#"TIMES"#, &[], None, false),
            (r#""sub":"a","scope":["r","r"],TIMES"#, &[], None, false),
            (r#""sub":"a","scope":"",TIMES"#, &[], None, false),
        ] {
            assert_eq!(
                is_accepted(claims, audiences, issuer),
                expected,
                "{claims} {audiences:?} {issuer:?}"
            );
        }
    }
}
