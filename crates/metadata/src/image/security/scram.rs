//! SCRAM credentials as stored in the metadata, with the field types of their record.
//!
//! The `auth` crate defines the mechanisms and derives the keys; these types only convert to and from its types.

use std::fmt;

use bytes::Bytes;
use ottla_types::Secret;

use crate::generated::UserScramCredentialRecord;

/// A SCRAM mechanism; the discriminant is the code in records and requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i8)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramMechanism {
    /// Minimum iteration count of a credential.
    pub const MIN_ITERATIONS: i32 = ottla_auth::MIN_SCRAM_ITERATIONS.cast_signed();
    /// Maximum iteration count of a credential.
    pub const MAX_ITERATIONS: i32 = 16_384;

    /// The mechanism with this code.
    pub fn from_code(code: i8) -> Option<Self> {
        ottla_auth::ScramMechanism::from_code(code).map(Self::from)
    }

    /// Code in records and requests.
    pub fn code(self) -> i8 {
        self.to_auth().code()
    }

    /// The mechanism with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        ottla_auth::ScramMechanism::from_name(name).map(Self::from)
    }

    /// Name, such as `SCRAM-SHA-256`.
    pub fn name(self) -> &'static str {
        self.to_auth().name()
    }

    /// RFC 5802's `Hi`: hashes a password with a salt.
    pub fn salted_password(self, password: &Secret, salt: &[u8], iterations: u32) -> Bytes {
        self.to_auth().salted_password(password.expose().as_bytes(), salt, iterations).into()
    }

    fn to_auth(self) -> ottla_auth::ScramMechanism {
        match self {
            Self::Sha256 => ottla_auth::ScramMechanism::Sha256,
            Self::Sha512 => ottla_auth::ScramMechanism::Sha512,
        }
    }
}

impl From<ottla_auth::ScramMechanism> for ScramMechanism {
    fn from(mechanism: ottla_auth::ScramMechanism) -> Self {
        match mechanism {
            ottla_auth::ScramMechanism::Sha256 => Self::Sha256,
            ottla_auth::ScramMechanism::Sha512 => Self::Sha512,
        }
    }
}

/// A user's credential for one mechanism. Debug output hides the keys.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// Random bytes that were hashed with the password.
    pub salt: Bytes,
    /// Key against which the client's proof is checked.
    pub stored_key: Bytes,
    /// Key by which a broker proves that it knows the credential.
    pub server_key: Bytes,
    /// How many times the password was hashed.
    pub iterations: i32,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("ScramCredential");
        debug.field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl ScramCredential {
    /// Derives the keys from a salted password.
    pub fn new(
        mechanism: ScramMechanism,
        salt: Bytes,
        salted_password: &[u8],
        iterations: i32,
    ) -> Self {
        // Pass 0 iterations: the password is already salted, so the count does not affect the keys.
        let keys = ottla_auth::ScramCredential::from_salted(
            mechanism.to_auth(),
            salted_password,
            &salt,
            0,
        );
        Self {
            salt,
            stored_key: keys.stored_key.into(),
            server_key: keys.server_key.into(),
            iterations,
        }
    }

    /// The credential with which a broker authenticates clients; `None` if the iteration count is negative.
    pub fn for_authentication(&self) -> Option<ottla_auth::ScramCredential> {
        Some(ottla_auth::ScramCredential {
            salt: self.salt.to_vec(),
            stored_key: self.stored_key.to_vec(),
            server_key: self.server_key.to_vec(),
            iterations: self.iterations.try_into().ok()?,
        })
    }

    pub(super) fn from_record(record: &UserScramCredentialRecord) -> Self {
        // Copy, so that the image does not keep the record's entire batch in memory.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Self {
            salt: copy(&record.salt),
            stored_key: copy(&record.stored_key),
            server_key: copy(&record.server_key),
            iterations: record.iterations,
        }
    }

    pub(crate) fn to_record(
        &self,
        mechanism: ScramMechanism,
        user: &str,
    ) -> UserScramCredentialRecord {
        UserScramCredentialRecord {
            name: user.into(),
            mechanism: mechanism.code(),
            salt: self.salt.clone(),
            stored_key: self.stored_key.clone(),
            server_key: self.server_key.clone(),
            iterations: self.iterations,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The expected keys are the output of Kafka 4.3.1's `kafka-storage format` for
    /// `SCRAM-SHA-512=[name=alice,iterations=8192,salt="N3E=",saltedpassword="YCE="]`, and for
    /// `SCRAM-SHA-256=[name=alice,password=alice-secret]` with the salt that it generated.
    #[test]
    fn derived_keys_match_kafka() {
        let salt = Bytes::from_static(b"7q");
        let credential = ScramCredential::new(ScramMechanism::Sha512, salt, &[0x60, 0x21], 8192);
        assert_eq!(
            hex(&credential.stored_key),
            "7176a349f91eb2e11d99e95730813516f2f64573dfc25ae618acaae9a8bfd66c\
             ba1a74019002d38837e3f1bcac880015b32b23775e71a56dac1226a9a4b3b1bd"
        );
        assert_eq!(
            hex(&credential.server_key),
            "4c617c0eddee5ac6585f2fbf501b7ce95b470d6bf01f1b549c263c18a1b5406e\
             a6b85f48d3c7d9dcc43472ea70459dae63a28af4835a6478b83b11c20f060c07"
        );
        let salt = Bytes::from_static(b"17wb0822povm4a5hipzheybinr");
        let mechanism = ScramMechanism::Sha256;
        let salted = mechanism.salted_password(&Secret::from("alice-secret"), &salt, 4096);
        let credential = ScramCredential::new(mechanism, salt, &salted, 4096);
        assert_eq!(
            (hex(&credential.stored_key), hex(&credential.server_key)),
            (
                "73fdb57fc9ee7a761335e0f1695678be8641506c73f3539ba6bc26a083af1885".to_owned(),
                "cfd468ae7b727bef1a48f9de5016586563d78fbe0533babc0b4c2aeff7739931".to_owned()
            )
        );
    }
}
