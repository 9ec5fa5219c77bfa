//! Signatures of JWTs (RFC 7518), with a private key in any form of PEM that a key store may have.

use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use ottla_types::Secret;
use rustls::SignatureScheme;
use rustls::sign::SigningKey as _;

use crate::error::{Fault, TlsError};
use crate::pem;
use crate::scheme::PrivateKey;

/// The algorithms with which Kafka's clients sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JwtAlgorithm {
    /// RSA with PKCS #1 v1.5 and SHA-256.
    Rs256,
    /// ECDSA on P-256 with SHA-256.
    Es256,
}

impl JwtAlgorithm {
    /// By its name, in any case of letters.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Rs256, Self::Es256].into_iter().find(|one| one.name().eq_ignore_ascii_case(name))
    }

    /// Its name in the header of a JWT.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Es256 => "ES256",
        }
    }

    /// Signs `message` with the key in a text of PEM; errors call that text `place`.
    ///
    /// # Errors
    /// There is no key, the password does not open it, or it is for another algorithm.
    pub fn sign(
        self,
        message: &[u8],
        key: &Secret,
        password: Option<&Secret>,
        place: &str,
    ) -> Result<Vec<u8>, TlsError> {
        let key = pem::private_key(key.expose(), password.map(Secret::expose));
        let key = key.map_err(|fault| fault.at(place))?;
        let key = key.ok_or_else(|| TlsError::NoPrivateKey { place: place.to_owned() })?;
        let (scheme, wanted) = match self {
            Self::Rs256 => (SignatureScheme::RSA_PKCS1_SHA256, "RSA with at least 2048 bits"),
            Self::Es256 => (SignatureScheme::ECDSA_NISTP256_SHA256, "EC on P-256"),
        };
        let unfit =
            || Fault::Malformed(format!("{} needs a key of {wanted}", self.name())).at(place);
        let signer = PrivateKey::new(key).and_then(|key| key.choose_scheme(&[scheme]));
        let signature = signer.and_then(|signer| signer.sign(message).ok()).ok_or_else(unfit)?;
        match self {
            Self::Rs256 => Ok(signature),
            Self::Es256 => fixed_width(&signature).map_err(|_| unfit()),
        }
    }
}

/// TLS writes the two numbers of ECDSA in DER, a JWT as 32 bytes each.
fn fixed_width(signature: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let signature = EcdsaSig::from_der(signature)?;
    Ok([signature.r().to_vec_padded(32)?, signature.s().to_vec_padded(32)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_der::{INTEGER, SEQUENCE, encode};

    #[test]
    fn short_numbers_are_padded_and_signs_are_dropped() {
        let (short, signed) = (encode(INTEGER, &[&[7]]), encode(INTEGER, &[&[0], &[0xff; 32]]));
        let found = fixed_width(&encode(SEQUENCE, &[&short, &signed])).unwrap();
        assert_eq!(found, [&[0; 31][..], &[7], &[0xff; 32]].concat());
    }

    #[test]
    fn a_key_for_another_algorithm_is_explained() {
        let key = include_str!("../tests/stores/self-signed.pem").into();
        assert_eq!(JwtAlgorithm::Es256.sign(b"m", &key, None, "k").unwrap().len(), 64);
        let error = JwtAlgorithm::Rs256.sign(b"m", &key, None, "k").unwrap_err().to_string();
        assert_eq!(error, "k cannot be used: RS256 needs a key of RSA with at least 2048 bits");
    }
}
