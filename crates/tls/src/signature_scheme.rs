//! Creates and verifies handshake signatures with OpenSSL instead of rustls, whose crypto provider lacks P-521, Ed448
//! and RSA-PSS keys, and whose parser rejects certificates that Java accepts.

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKey, PKeyRef, Private, Public};
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Signer, Verifier};
use rustls::{ProtocolVersion, SignatureAlgorithm, SignatureScheme};

/// The minimum RSA key size, in bits.
const RSA_BITS_MIN: u32 = 2048;

/// The supported key types, as listed in error messages.
pub(crate) const SUPPORTED_KEYS: &str =
    "RSA with at least 2048 bits, EC on P-256, P-384 or P-521, Ed25519 and Ed448";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyType {
    Rsa,
    /// An RSA key that is restricted to PSS.
    RsaPss,
    Ec(Nid),
    Ed25519,
    Ed448,
}

impl KeyType {
    /// Returns `None` if the key is too weak or TLS has no scheme for it.
    fn of<T: HasPublic>(key: &PKeyRef<T>) -> Option<Self> {
        let kind = match key.id() {
            Id::RSA | Id::RSA_PSS if key.bits() < RSA_BITS_MIN => return None,
            Id::RSA => Self::Rsa,
            Id::RSA_PSS => Self::RsaPss,
            Id::EC => Self::Ec(key.ec_key().ok()?.group().curve_name()?),
            Id::ED25519 => Self::Ed25519,
            Id::ED448 => Self::Ed448,
            _ => return None,
        };
        SCHEMES.iter().any(|scheme| scheme.key == kind).then_some(kind)
    }
}

/// A signature scheme of RFC 8446, section 4.2.3.
#[derive(Clone, Copy, Debug)]
struct Scheme {
    code: u16,
    key: KeyType,
    /// `None` for EdDSA.
    digest: Option<Nid>,
    is_pss: bool,
}

const fn scheme(code: u16, key: KeyType, digest: Option<Nid>, is_pss: bool) -> Scheme {
    Scheme { code, key, digest, is_pss }
}

/// The supported schemes in order of preference. None uses SHA-1.
const SCHEMES: [Scheme; 14] = [
    scheme(0x0403, KeyType::Ec(Nid::X9_62_PRIME256V1), Some(Nid::SHA256), false),
    scheme(0x0503, KeyType::Ec(Nid::SECP384R1), Some(Nid::SHA384), false),
    scheme(0x0603, KeyType::Ec(Nid::SECP521R1), Some(Nid::SHA512), false),
    scheme(0x0807, KeyType::Ed25519, None, false),
    scheme(0x0808, KeyType::Ed448, None, false),
    scheme(0x0804, KeyType::Rsa, Some(Nid::SHA256), true),
    scheme(0x0805, KeyType::Rsa, Some(Nid::SHA384), true),
    scheme(0x0806, KeyType::Rsa, Some(Nid::SHA512), true),
    scheme(0x0809, KeyType::RsaPss, Some(Nid::SHA256), true),
    scheme(0x080a, KeyType::RsaPss, Some(Nid::SHA384), true),
    scheme(0x080b, KeyType::RsaPss, Some(Nid::SHA512), true),
    scheme(0x0401, KeyType::Rsa, Some(Nid::SHA256), false),
    scheme(0x0501, KeyType::Rsa, Some(Nid::SHA384), false),
    scheme(0x0601, KeyType::Rsa, Some(Nid::SHA512), false),
];

impl Scheme {
    fn signer(self, key: &PKeyRef<Private>) -> Result<Signer<'_>, ErrorStack> {
        let mut signer = match self.digest.and_then(MessageDigest::from_nid) {
            Some(digest) => Signer::new(digest, key)?,
            None => Signer::new_without_digest(key)?,
        };
        if self.is_pss {
            signer.set_rsa_padding(Padding::PKCS1_PSS)?;
            signer.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        Ok(signer)
    }

    fn verifier(self, key: &PKeyRef<Public>) -> Result<Verifier<'_>, ErrorStack> {
        let mut verifier = match self.digest.and_then(MessageDigest::from_nid) {
            Some(digest) => Verifier::new(digest, key)?,
            None => Verifier::new_without_digest(key)?,
        };
        if self.is_pss {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        Ok(verifier)
    }

    fn allows(self, key: KeyType, version: ProtocolVersion) -> bool {
        let is_tls12 = version == ProtocolVersion::TLSv1_2;
        match (self.key, key) {
            // In TLS 1.2 a signature scheme specifies only the digest, not the curve.
            (KeyType::Ec(_), KeyType::Ec(_)) if is_tls12 => true,
            (KeyType::Rsa, KeyType::Rsa) => self.is_pss || is_tls12,
            (expected, key) => expected == key,
        }
    }
}

/// The schemes with which a peer may sign.
pub(crate) fn supported_schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|scheme| scheme.code.into()).collect()
}

/// Whether a handshake can be signed with the key.
pub(crate) fn is_supported(key: &PKeyRef<Public>) -> bool {
    KeyType::of(key).is_some()
}

/// Whether the signature is valid, and its scheme is allowed for the key and the protocol version.
pub(crate) fn verify(
    key: &PKeyRef<Public>,
    version: ProtocolVersion,
    code: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let scheme = SCHEMES.iter().find(|scheme| scheme.code == u16::from(code));
    let Some((scheme, kind)) = scheme.zip(KeyType::of(key)) else { return false };
    let is_valid = || scheme.verifier(key)?.verify_oneshot(signature, message);
    scheme.allows(kind, version) && is_valid().unwrap_or(false)
}

/// A private key for rustls.
#[derive(Debug)]
pub(crate) struct PrivateKey {
    key: PKey<Private>,
    kind: KeyType,
}

impl PrivateKey {
    /// Returns `None` if the key is not one of [`SUPPORTED_KEYS`].
    pub(crate) fn new(key: PKey<Private>) -> Option<Self> {
        KeyType::of(&key).map(|kind| Self { key, kind })
    }
}

impl rustls::sign::SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        let is_usable = |scheme: &&Scheme| {
            scheme.key == self.kind
                && offered.iter().any(|code| u16::from(*code) == scheme.code)
                // An RSA-PSS key may be restricted to one digest.
                && (self.kind != KeyType::RsaPss || scheme.signer(&self.key).is_ok())
        };
        let scheme = *SCHEMES.iter().find(is_usable)?;
        Some(Box::new(SchemeSigner { key: self.key.clone(), scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.kind {
            KeyType::Rsa | KeyType::RsaPss => SignatureAlgorithm::RSA,
            KeyType::Ec(_) => SignatureAlgorithm::ECDSA,
            KeyType::Ed25519 => SignatureAlgorithm::ED25519,
            KeyType::Ed448 => SignatureAlgorithm::ED448,
        }
    }
}

#[derive(Debug)]
struct SchemeSigner {
    key: PKey<Private>,
    scheme: Scheme,
}

impl rustls::sign::Signer for SchemeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature =
            self.scheme.signer(&self.key).and_then(|mut it| it.sign_oneshot_to_vec(message));
        signature.map_err(|error| rustls::Error::General(format!("signing failed: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme.code.into()
    }
}

#[cfg(test)]
mod tests {
    use openssl::ec::{EcGroup, EcKey};
    use openssl::rsa::Rsa;

    use super::*;

    #[test]
    fn signature_is_valid_only_for_its_message_scheme_and_protocol_version() {
        let ec = EcKey::generate(&EcGroup::from_curve_name(Nid::SECP384R1).unwrap()).unwrap();
        let ec = PKey::from_ec_key(ec).unwrap();
        let rsa = |bits| PKey::from_rsa(Rsa::generate(bits).unwrap()).unwrap();
        let (weak, rsa) = (rsa(1024), rsa(2048));
        for (key, code, in_tls12, in_tls13) in [
            (&ec, 0x0503, true, true),
            (&ec, 0x0403, true, false),
            (&rsa, 0x0804, true, true),
            (&rsa, 0x0401, true, false),
            (&rsa, 0x0809, false, false),
            (&rsa, 0x0403, false, false),
            (&weak, 0x0804, false, false),
        ] {
            let scheme = SCHEMES.iter().find(|scheme| scheme.code == code).unwrap();
            let signature = scheme.signer(key).unwrap().sign_oneshot_to_vec(b"a").unwrap();
            let key = PKey::public_key_from_der(&key.public_key_to_der().unwrap()).unwrap();
            for (version, is_valid) in
                [(ProtocolVersion::TLSv1_2, in_tls12), (ProtocolVersion::TLSv1_3, in_tls13)]
            {
                let verify = |message| verify(&key, version, code.into(), message, &signature);
                assert_eq!((verify(b"a"), verify(b"b")), (is_valid, false), "{code:x} {version:?}");
            }
        }
    }
}
