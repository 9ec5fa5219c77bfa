//! JWT signatures (RFC 7518): signing with a private key in any PEM format that a key store may use, and verifying the
//! algorithms that `ring` lacks.

use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::{EcGroup, EcKey, EcPoint};
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey};
use openssl::sha::sha512;
use openssl::sign::Verifier;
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

/// Whether `signature` is a valid ES512 signature of `message`. `point` is the public key, an uncompressed point on
/// P-521, and `signature` consists of two 66-byte integers.
pub fn verify_es512(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    const INTEGER_BYTES: usize = 66;
    let integers = signature.split_at_checked(INTEGER_BYTES);
    let Some((r, s)) = integers.filter(|(_, s)| s.len() == INTEGER_BYTES) else { return false };

    let verify = || -> Result<bool, ErrorStack> {
        let group = EcGroup::from_curve_name(Nid::SECP521R1)?;
        let mut context = BigNumContext::new()?;
        let point = EcPoint::from_bytes(&group, point, &mut context)?;
        // Decoding rejects points that are not on the curve, but not the point at infinity.
        if point.is_infinity(&group) {
            return Ok(false);
        }

        let key = EcKey::from_public_key(&group, &point)?;
        let signature =
            EcdsaSig::from_private_components(BigNum::from_slice(r)?, BigNum::from_slice(s)?)?;
        signature.verify(&sha512(message), &key)
    };
    verify().unwrap_or(false)
}

/// Whether `signature` is a valid Ed448 signature of `message` for the 57-byte public `key` (RFC 8037).
pub fn verify_ed448(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    PKey::public_key_from_raw_bytes(key, Id::ED448)
        .and_then(|key| Verifier::new_without_digest(&key)?.verify_oneshot(signature, message))
        .unwrap_or(false)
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
    fn es512_accepts_only_the_exact_key_message_and_signature() {
        let group = EcGroup::from_curve_name(Nid::SECP521R1).unwrap();
        let key = EcKey::generate(&group).unwrap();
        let form = openssl::ec::PointConversionForm::UNCOMPRESSED;
        let point =
            key.public_key().to_bytes(&group, form, &mut BigNumContext::new().unwrap()).unwrap();
        let signed = EcdsaSig::sign(&sha512(b"m"), &key).unwrap();
        let r = signed.r().to_vec_padded(66).unwrap();
        let signature = [r.clone(), signed.s().to_vec_padded(66).unwrap()].concat();
        let padded = [r, signed.s().to_vec_padded(67).unwrap()].concat();

        assert!(verify_es512(&point, b"m", &signature));
        assert!(!verify_es512(&point, b"n", &signature));
        for invalid in [&[][..], &[0; 132], &[0xff; 132], &padded, &signed.to_der().unwrap()] {
            assert!(!verify_es512(&point, b"m", invalid));
        }
        for invalid in [&[][..], &[0], &[4; 133]] {
            assert!(!verify_es512(invalid, b"m", &signature));
        }
    }

    #[test]
    fn ed448_accepts_only_the_exact_key_message_and_signature() {
        let private = PKey::generate_ed448().unwrap();
        let key = private.raw_public_key().unwrap();
        let mut signer = openssl::sign::Signer::new_without_digest(&private).unwrap();
        let signature = signer.sign_oneshot_to_vec(b"m").unwrap();

        assert!(verify_ed448(&key, b"m", &signature));
        assert!(!verify_ed448(&key, b"n", &signature));
        assert!(!verify_ed448(&key, b"m", &[0; 114]) && !verify_ed448(&key, b"m", &[]));
        assert!(!verify_ed448(&key[1..], b"m", &signature));
    }

    #[test]
    fn wrong_key_type_error_names_the_required_key() {
        let key = include_str!("../tests/stores/self-signed.pem").into();
        assert_eq!(JwtAlgorithm::Es256.sign(b"m", &key, None, "k").unwrap().len(), 64);
        let error = JwtAlgorithm::Rs256.sign(b"m", &key, None, "k").unwrap_err().to_string();
        assert_eq!(error, "k cannot be used: RS256 requires an RSA key with at least 2048 bits");
    }
}
