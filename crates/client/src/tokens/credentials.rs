//! The credentials that a client presents to an identity provider to get a token: its secret, or an assertion.
//!
//! Files are read for each request, because other programs replace them, as Kubernetes does with its tokens.

#[cfg(feature = "tls")]
use std::time::Duration;

#[cfg(feature = "tls")]
use ottla_auth::AssertionClaims;
use ottla_auth::{AssertionRole, ClientCredentials, JaasModule};
use ottla_net::Endpoint;
#[cfg(feature = "tls")]
use ottla_tls::JwtAlgorithm;
use ottla_types::Secret;

use super::SettingLookup;
#[cfg(feature = "tls")]
use super::{now, parse_number};
use crate::login::LoginError;

pub(super) enum ProviderCredentials {
    Secret(ClientCredentials),
    Assertion { assertion: Box<Assertion>, role: AssertionRole, scope: Option<String> },
}

pub(super) enum Assertion {
    /// The path of an assertion that another program has signed.
    File(String),
    #[cfg(feature = "tls")]
    Signed {
        claims: AssertionClaims,
        algorithm: JwtAlgorithm,
        key_file: String,
        passphrase: Option<Secret>,
        template_file: Option<String>,
    },
}

const ASSERTION_FILE_KEY: &str = "sasl.oauthbearer.assertion.file";
const ISSUER_KEY: &str = "sasl.oauthbearer.assertion.claim.iss";

impl ProviderCredentials {
    /// Selects the credentials in Kafka's order of preference: an assertion file, a self-signed assertion, the client
    /// secret. The `sasl.oauthbearer.*` keys (Kafka 4.1) take precedence over the equivalent login module options.
    pub(super) fn from_settings(
        module: &JaasModule,
        setting: SettingLookup<'_, '_>,
    ) -> Result<Self, LoginError> {
        let text = |name: &str, option: &str| {
            let option = || module.option(option).map(Secret::expose).map(str::trim);
            let text = setting(name).or_else(option).filter(|text| !text.is_empty());
            text.map(str::to_owned)
        };

        let id = "sasl.oauthbearer.client.credentials.client.id";
        let secret = "sasl.oauthbearer.client.credentials.client.secret";
        let client_id = text(id, "clientId");
        let scope = text("sasl.oauthbearer.scope", "scope");

        let retriever = setting("sasl.oauthbearer.jwt.retriever.class");
        let role = if retriever.is_some_and(|class| class.ends_with(".JwtBearerJwtRetriever")) {
            AssertionRole::Grant
        } else if setting(ASSERTION_FILE_KEY).is_some() || setting(ISSUER_KEY).is_some() {
            AssertionRole::Credentials { client_id }
        } else {
            return Ok(Self::Secret(ClientCredentials {
                id: client_id.ok_or(LoginError::NotSet(id))?,
                secret: text(secret, "clientSecret").ok_or(LoginError::NotSet(secret))?.into(),
                scope,
                url_encoded: is_enabled(setting, "sasl.oauthbearer.header.urlencode"),
            }));
        };

        Ok(Self::Assertion { assertion: Box::new(Assertion::from_settings(setting)?), role, scope })
    }

    pub(super) fn reads_files(&self) -> bool {
        match self {
            Self::Secret(_) => false,
            // Either the assertion or its signing key is in a file.
            Self::Assertion { .. } => true,
        }
    }

    /// Returns the `Authorization` header and form body of a token request. Fails if the assertion cannot be built.
    pub(super) async fn build_token_request(&self) -> Result<(Option<Secret>, Secret), String> {
        Ok(match self {
            Self::Secret(client) => (Some(client.authorization()), client.body().into()),
            Self::Assertion { assertion, role, scope } => {
                (None, role.body(&assertion.build().await?, scope.as_deref()))
            }
        })
    }
}

impl Assertion {
    fn from_settings(setting: SettingLookup<'_, '_>) -> Result<Self, LoginError> {
        match setting(ASSERTION_FILE_KEY) {
            Some(path) => Ok(Self::File(path.to_owned())),
            #[cfg(feature = "tls")]
            None => Self::signed(setting),
            #[cfg(not(feature = "tls"))]
            None => Err(LoginError::TlsDisabled("signing an assertion")),
        }
    }

    #[cfg(feature = "tls")]
    fn signed(setting: SettingLookup<'_, '_>) -> Result<Self, LoginError> {
        let text = |name| setting(name).map(str::to_owned);
        let seconds = |name, default_seconds: u32| {
            parse_number(setting, name)
                .map(|set| Duration::from_secs(set.unwrap_or(default_seconds).into()))
        };

        let key = "sasl.oauthbearer.assertion.algorithm";
        let name = setting(key).unwrap_or("RS256");
        let unsupported = || LoginError::Unsupported { key, value: name.to_owned() };
        let key_file = "sasl.oauthbearer.assertion.private.key.file";

        Ok(Self::Signed {
            claims: AssertionClaims {
                issuer: text(ISSUER_KEY),
                subject: text("sasl.oauthbearer.assertion.claim.sub"),
                audience: text("sasl.oauthbearer.assertion.claim.aud"),
                life: seconds("sasl.oauthbearer.assertion.claim.exp.seconds", 300)?,
                backdated: seconds("sasl.oauthbearer.assertion.claim.nbf.seconds", 60)?,
                with_id: is_enabled(setting, "sasl.oauthbearer.assertion.claim.jti.include"),
            },
            algorithm: JwtAlgorithm::from_name(name).ok_or_else(unsupported)?,
            key_file: text(key_file).ok_or(LoginError::NotSet(key_file))?,
            passphrase: text("sasl.oauthbearer.assertion.private.key.passphrase").map(Secret::from),
            template_file: text("sasl.oauthbearer.assertion.template.file"),
        })
    }

    async fn build(&self) -> Result<Secret, String> {
        match self {
            Self::File(path) => read_secret_file("assertion", path).await,
            #[cfg(feature = "tls")]
            Self::Signed { claims, algorithm, key_file, passphrase, template_file } => {
                let template = match template_file {
                    Some(path) => Some(read_secret_file("template", path).await?),
                    None => None,
                };
                let template = template.as_ref().map(Secret::expose);
                let unsigned =
                    claims.write(algorithm.name(), template, now(), ottla_sys::random_bytes());
                let path = template_file.as_deref().unwrap_or_default();
                let unsigned = unsigned.map_err(|error| format!("template {path}: {error}"))?;

                let key = read_secret_file("key", key_file).await?;
                let description = format!("key {key_file}");
                let signature =
                    algorithm.sign(unsigned.as_bytes(), &key, passphrase.as_ref(), &description);
                Ok(unsigned.signed(&signature.map_err(|error| error.to_string())?))
            }
        }
    }
}

fn is_enabled(setting: SettingLookup<'_, '_>, name: &str) -> bool {
    setting(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
}

async fn read_secret_file(what: &str, path: &str) -> Result<Secret, String> {
    let bytes =
        Endpoint::file(path).get().await.map_err(|error| format!("{what} {path}: {error}"))?;
    let text = str::from_utf8(&bytes)
        .map_err(|_| format!("{what} {path}: not valid UTF-8; save the file as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').trim().into())
}
