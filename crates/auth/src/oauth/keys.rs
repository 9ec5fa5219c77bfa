//! The identity provider's public keys (JWKS, RFC 7517) and signature verification.

use std::fmt;

use base64::Engine;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey,
};
use serde_json::Value;

use super::jwt::{BASE64, Jwt};
use super::{OAuthError, sanitize};

/// The document is not a valid JWKS.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid JWKS document: {0}")]
pub struct InvalidKeys(String);

/// A JWKS document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JsonWebKeys(Vec<Key>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    id: Option<String>,
    /// The algorithm the key is restricted to, if any.
    algorithm: Option<String>,
    material: KeyMaterial,
}

#[derive(Clone, PartialEq, Eq)]
enum KeyMaterial {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point: 0x04, x and y.
    P256(Vec<u8>),
    P384(Vec<u8>),
}

/// Prints only the key type: the key is public, but long.
impl fmt::Debug for KeyMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rsa { .. } => "RSA",
            Self::P256(_) => "P-256",
            Self::P384(_) => "P-384",
        })
    }
}

impl JsonWebKeys {
    /// Parses a JWKS document. Skips keys that are not signing keys or have an unsupported type.
    ///
    /// # Errors
    ///
    /// Fails if the document is not valid JSON or has no `keys` array.
    pub fn parse(text: &str) -> Result<Self, InvalidKeys> {
        let document: Value =
            serde_json::from_str(text).map_err(|error| InvalidKeys(error.to_string()))?;
        let keys = document.get("keys").and_then(Value::as_array);
        let keys = keys.ok_or_else(|| InvalidKeys("the `keys` array is missing".into()))?;
        Ok(Self(keys.iter().filter_map(Key::parse).collect()))
    }

    /// The number of usable keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no usable keys.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn verify(&self, jwt: &Jwt<'_>) -> Result<(), OAuthError> {
        let (algorithm, mut keys) = self.candidate_keys(jwt)?;
        if keys
            .any(|key| key.material.verify(algorithm, jwt.signing_input.as_bytes(), &jwt.signature))
        {
            Ok(())
        } else {
            Err(OAuthError::invalid_token("signature verification failed"))
        }
    }

    /// Returns the token's algorithm and the keys that may have signed it. On success there is at least one.
    pub(super) fn candidate_keys<'a>(
        &'a self,
        jwt: &'a Jwt<'_>,
    ) -> Result<(&'a str, impl Iterator<Item = &'a Key>), OAuthError> {
        let algorithm = jwt.header("alg").unwrap_or_default();
        if !Key::ALGORITHMS.contains(&algorithm) {
            let supported = Key::ALGORITHMS.join(", ");
            return Err(OAuthError::invalid_token(format!(
                "unsupported signature algorithm `{}`; expected one of {supported}",
                sanitize(algorithm)
            )));
        }
        if jwt.header.contains_key("crit") {
            return Err(OAuthError::invalid_token(
                "the header requires an unsupported extension (`crit`)",
            ));
        }
        let id = jwt.header("kid");
        let is_candidate = move |key: &&Key| {
            id.is_none_or(|id| key.id.as_deref() == Some(id))
                && key.algorithm.as_deref().is_none_or(|key_algorithm| key_algorithm == algorithm)
                && key.material.supports(algorithm)
        };
        let mut keys = self.0.iter().filter(is_candidate).peekable();
        if keys.peek().is_none() {
            return Err(OAuthError::UnknownKey(sanitize(id.unwrap_or("(no key id)"))));
        }
        Ok((algorithm, keys))
    }
}

impl Key {
    const ALGORITHMS: [&str; 8] =
        ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"];

    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key.get(name).and_then(Value::as_str);
        let bytes = |name: &str| BASE64.decode(text(name)?).ok();
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let point = |len: usize| {
            let (x, y) = (bytes("x")?, bytes("y")?);
            (x.len() == len && y.len() == len).then(|| [vec![4], x, y].concat())
        };
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                // Some providers include a leading zero byte, which signature verification rejects.
                let trim =
                    |bytes: Vec<u8>| bytes.into_iter().skip_while(|&byte| byte == 0).collect();
                KeyMaterial::Rsa { modulus: trim(bytes("n")?), exponent: trim(bytes("e")?) }
            }
            ("EC", Some("P-256")) => KeyMaterial::P256(point(32)?),
            ("EC", Some("P-384")) => KeyMaterial::P384(point(48)?),
            _ => return None,
        };
        Some(Self {
            id: text("kid").map(str::to_owned),
            algorithm: text("alg").map(str::to_owned),
            material,
        })
    }
}

impl KeyMaterial {
    fn supports(&self, algorithm: &str) -> bool {
        match self {
            Self::Rsa { .. } => rsa_parameters(algorithm).is_some(),
            Self::P256(_) => algorithm == "ES256",
            Self::P384(_) => algorithm == "ES384",
        }
    }

    fn verify(&self, algorithm: &str, signing_input: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Rsa { modulus: n, exponent: e } => {
                rsa_parameters(algorithm).is_some_and(|parameters| {
                    RsaPublicKeyComponents { n, e }
                        .verify(parameters, signing_input, signature)
                        .is_ok()
                })
            }
            Self::P256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
                .verify(signing_input, signature)
                .is_ok(),
            Self::P384(point) => UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point)
                .verify(signing_input, signature)
                .is_ok(),
        }
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &RSA_PSS_2048_8192_SHA256,
        "PS384" => &RSA_PSS_2048_8192_SHA384,
        "PS512" => &RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}
