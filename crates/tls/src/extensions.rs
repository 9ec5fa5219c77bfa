//! Certificate and CRL extensions for which the `openssl` crate has no accessor.

use openssl::x509::{X509CrlRef, X509Ref};
use yasna::{ASN1Result, BERReader, Tag};

use crate::ber;

/// Object identifiers, as the content bytes of their DER encoding.
pub(crate) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
pub(crate) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
pub(crate) const ISSUING_DISTRIBUTION_POINT: &[u8] = &[0x55, 0x1d, 28];
pub(crate) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
pub(crate) const NETSCAPE_CERT_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

/// One extension (RFC 5280, section 4.1).
pub(crate) struct Extension {
    pub(crate) oid: Vec<u8>,
    pub(crate) is_critical: bool,
    /// The DER-encoded value.
    pub(crate) value: Vec<u8>,
}

/// All extensions of a certificate or CRL.
pub(crate) struct Extensions(pub(crate) Vec<Extension>);

impl Extensions {
    /// Returns `None` if the extensions are malformed.
    pub(crate) fn of_certificate(certificate: &X509Ref) -> Option<Self> {
        Self::parse(&certificate.to_der().ok()?, Tag::context(3)).ok()
    }

    /// Returns `None` if the extensions are malformed.
    pub(crate) fn of_crl(crl: &X509CrlRef) -> Option<Self> {
        Self::parse(&crl.to_der().ok()?, Tag::context(0)).ok()
    }

    /// Parses the extensions of a certificate or CRL: the field tagged `tag` in its to-be-signed part.
    fn parse(der: &[u8], tag: Tag) -> ASN1Result<Self> {
        let parts = yasna::parse_ber(der, |all| all.collect_sequence_of(|part| part.read_der()))?;
        let mut found = Vec::new();
        yasna::parse_ber(parts.first().map_or(&[], Vec::as_slice), |signed| {
            signed.read_sequence_of(|field| {
                if field.lookahead_tag()? != tag {
                    return field.read_der().map(drop);
                }
                found = field.read_tagged(tag, |list| list.collect_sequence_of(read_extension))?;
                Ok(())
            })
        })?;
        Ok(Self(found))
    }

    pub(crate) fn get(&self, oid: &[u8]) -> Option<&Extension> {
        self.0.iter().find(|extension| extension.oid == oid)
    }

    /// Whether the basic constraints contain `CA:TRUE`.
    pub(crate) fn is_ca(&self) -> bool {
        let Some(constraints) = self.get(BASIC_CONSTRAINTS) else { return false };
        let is_ca = ber::parse(&constraints.value, |value| {
            value.read_sequence(|fields| {
                let is_ca = fields.read_optional(|field| field.read_bool())?;
                let _path_length = fields.read_optional(|field| field.read_der())?;
                Ok(is_ca)
            })
        });
        is_ca == Ok(Some(true))
    }
}

fn read_extension(reader: BERReader<'_, '_>) -> ASN1Result<Extension> {
    reader.read_sequence(|fields| {
        Ok(Extension {
            // Keep the OID as raw bytes, because yasna cannot decode the 128-bit arcs of UUID-based OIDs.
            oid: fields.next().read_tagged_der()?.value().to_vec(),
            is_critical: fields.read_optional(|field| field.read_bool())?.unwrap_or(false),
            value: fields.next().read_bytes()?,
        })
    })
}
