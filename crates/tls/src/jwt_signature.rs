//! JWT signatures (RFC 7518), with a private key in any PEM format that a key store may use.

use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use ottla_types::Secret;
use rustls::SignatureScheme;
use rustls::sign::SigningKey as _;

use crate::error::{StoreError, TlsError};
use crate::pem;
use crate::signature_scheme::PrivateKey;

/// The signing algorithms that Kafka clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JwtAlgorithm {
    /// RSA with PKCS #1 v1.5 and SHA-256.
    Rs256,
    /// ECDSA on P-256 with SHA-256.
    Es256,
}

impl JwtAlgorithm {
    /// Looks up an algorithm by name, ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Rs256, Self::Es256]
            .into_iter()
            .find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
    }

    /// The algorithm's name in a JWT header.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Es256 => "ES256",
        }
    }

    /// Signs `message` with a PEM private key. `place` names the key in errors.
    ///
    /// # Errors
    /// Fails if there is no key, the password is wrong, or the key does not match the algorithm.
    pub fn sign(
        self,
        message: &[u8],
        key: &Secret,
        password: Option<&Secret>,
        place: &str,
    ) -> Result<Vec<u8>, TlsError> {
        let key = pem::parse_private_key(key.expose(), password.map(Secret::expose));
        let key = key.map_err(|error| error.with_location(place))?;
        let key = key.ok_or_else(|| TlsError::NoPrivateKey { place: place.to_owned() })?;
        let (scheme, required_key) = match self {
            Self::Rs256 => {
                (SignatureScheme::RSA_PKCS1_SHA256, "an RSA key with at least 2048 bits")
            }
            Self::Es256 => (SignatureScheme::ECDSA_NISTP256_SHA256, "an EC key on P-256"),
        };
        let wrong_key_type = || {
            StoreError::Malformed(format!("{} requires {required_key}", self.name()))
                .with_location(place)
        };
        let signer = PrivateKey::new(key).and_then(|key| key.choose_scheme(&[scheme]));
        let signature =
            signer.and_then(|signer| signer.sign(message).ok()).ok_or_else(wrong_key_type)?;
        match self {
            Self::Rs256 => Ok(signature),
            Self::Es256 => to_fixed_width(&signature).map_err(|_| wrong_key_type()),
        }
    }
}

/// Converts an ECDSA signature from DER, as TLS uses it, to the two 32-byte integers that a JWT uses.
fn to_fixed_width(signature: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let signature = EcdsaSig::from_der(signature)?;
    Ok([signature.r().to_vec_padded(32)?, signature.s().to_vec_padded(32)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_der::{INTEGER, SEQUENCE, encode};

    #[test]
    fn ecdsa_integers_are_padded_and_lose_their_sign_byte() {
        let (short, signed) = (encode(INTEGER, &[&[7]]), encode(INTEGER, &[&[0], &[0xff; 32]]));
        let found = to_fixed_width(&encode(SEQUENCE, &[&short, &signed])).unwrap();
        assert_eq!(found, [&[0; 31][..], &[7], &[0xff; 32]].concat());
    }

    #[test]
    fn wrong_key_type_error_names_the_required_key() {
        let key = include_str!("../tests/stores/self-signed.pem").into();
        assert_eq!(JwtAlgorithm::Es256.sign(b"m", &key, None, "k").unwrap().len(), 64);
        let error = JwtAlgorithm::Rs256.sign(b"m", &key, None, "k").unwrap_err().to_string();
        assert_eq!(error, "k cannot be used: RS256 requires an RSA key with at least 2048 bits");
    }
}
