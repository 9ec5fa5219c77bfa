//! The identity provider's public keys (JWKS, RFC 7517) and signature verification.

use std::fmt;

use base64::Engine;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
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

/// Verifies the signatures that this crate's cryptography library does not support. `ottla-tls` has functions for both.
pub trait ExternalVerifier {
    /// Whether `signature` is a valid ES512 signature of `message`. `point` is an uncompressed point on P-521.
    fn verify_es512(&self, point: &[u8], message: &[u8], signature: &[u8]) -> bool;

    /// Whether `signature` is a valid Ed448 signature of `message`.
    fn verify_ed448(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool;
}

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
    P521(Vec<u8>),
    Ed25519(Vec<u8>),
    Ed448(Vec<u8>),
}

/// Prints only the key type: the key is public, but long.
impl fmt::Debug for KeyMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rsa { .. } => "RSA",
            Self::P256(_) => "P-256",
            Self::P384(_) => "P-384",
            Self::P521(_) => "P-521",
            Self::Ed25519(_) => "Ed25519",
            Self::Ed448(_) => "Ed448",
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

    pub(super) fn verify(
        &self,
        jwt: &Jwt<'_>,
        external: Option<&dyn ExternalVerifier>,
    ) -> Result<(), OAuthError> {
        let (algorithm, keys) = self.candidate_keys(jwt)?;
        let message = jwt.signing_input.as_bytes();

        let mut reason = "signature verification failed";
        for key in keys {
            match key.material.verify(algorithm, message, &jwt.signature, external) {
                Some(true) => return Ok(()),
                Some(false) => {}
                None => reason = "ES512 and Ed448 signatures require an `ExternalVerifier`",
            }
        }
        Err(OAuthError::invalid_token(reason))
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
    const ALGORITHMS: [&str; 10] =
        ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"];

    /// Parses a JWK. Returns `None` if it is malformed, of an unsupported type, or not for signatures.
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key.get(name).and_then(Value::as_str);
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }

        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => KeyMaterial::Rsa {
                modulus: decode_number(key, "n")?,
                exponent: decode_number(key, "e")?,
            },
            ("EC", Some("P-256")) => KeyMaterial::P256(decode_ec_point(key, 32)?),
            ("EC", Some("P-384")) => KeyMaterial::P384(decode_ec_point(key, 48)?),
            ("EC", Some("P-521")) => KeyMaterial::P521(decode_ec_point(key, 66)?),
            ("OKP", Some("Ed25519")) => KeyMaterial::Ed25519(decode_edwards_key(key, 32)?),
            ("OKP", Some("Ed448")) => KeyMaterial::Ed448(decode_edwards_key(key, 57)?),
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
            Self::P521(_) => algorithm == "ES512",
            Self::Ed25519(_) | Self::Ed448(_) => algorithm == "EdDSA",
        }
    }

    /// Returns `None` if the key needs an external verifier and there is none.
    fn verify(
        &self,
        algorithm: &str,
        signing_input: &[u8],
        signature: &[u8],
        external: Option<&dyn ExternalVerifier>,
    ) -> Option<bool> {
        Some(match self {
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
            Self::Ed25519(key) => {
                UnparsedPublicKey::new(&ED25519, key).verify(signing_input, signature).is_ok()
            }
            Self::P521(point) => external?.verify_es512(point, signing_input, signature),
            Self::Ed448(key) => external?.verify_ed448(key, signing_input, signature),
        })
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

/// Returns an elliptic curve key as an uncompressed point (SEC 1), whose coordinates have `coordinate_len` bytes each.
fn decode_ec_point(key: &Value, coordinate_len: usize) -> Option<Vec<u8>> {
    const UNCOMPRESSED_POINT: u8 = 4;

    let mut point = vec![UNCOMPRESSED_POINT];
    for name in ["x", "y"] {
        let coordinate = decode_number(key, name)?;
        let padding = coordinate_len.checked_sub(coordinate.len())?;
        point.extend(std::iter::repeat_n(0, padding));
        point.extend(coordinate);
    }
    Some(point)
}

fn decode_edwards_key(key: &Value, key_len: usize) -> Option<Vec<u8>> {
    decode_member(key, "x").filter(|bytes| bytes.len() == key_len)
}

/// Returns a number without leading zeros. Some providers add a sign byte to a number, or omit its leading zeros. Kafka
/// accepts both.
fn decode_number(key: &Value, name: &str) -> Option<Vec<u8>> {
    Some(decode_member(key, name)?.into_iter().skip_while(|&byte| byte == 0).collect())
}

fn decode_member(key: &Value, name: &str) -> Option<Vec<u8>> {
    BASE64.decode(key.get(name)?.as_str()?).ok()
}
