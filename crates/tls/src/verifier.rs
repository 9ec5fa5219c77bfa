//! rustls's certificate verifiers, on top of [`TrustManager`].

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ProtocolVersion,
    SignatureScheme,
};

use crate::signature_scheme;
use crate::trust::{self, Role, TrustManager};

/// The maximum total size of the CA names sent to a client, in bytes. If the names are larger, none are sent, because
/// Java limits handshake messages to 32 KiB.
const CA_NAMES_BYTES_MAX: usize = 30_000;

fn verify_signature(
    version: ProtocolVersion,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = trust::parse(leaf)?.public_key().map_err(|_| CertificateError::BadEncoding)?;
    if signature_scheme::verify(&key, version, signed.scheme, message, signed.signature()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(CertificateError::BadSignature.into())
}

/// The methods that both verifier traits share.
macro_rules! handshake_signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(ProtocolVersion::TLSv1_2, message, own, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(ProtocolVersion::TLSv1_3, message, own, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            signature_scheme::supported_schemes()
        }
    };
}

#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: TrustManager,
    pub(crate) verify_host: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.trust.verify(leaf, intermediates, Role::Server, now)?;
        if self.verify_host {
            trust::check_host(&verified, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signature_methods!();
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trust: TrustManager,
    is_required: bool,
    hints: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(crate) fn new(trust: TrustManager, is_required: bool) -> Self {
        let names = trust.certificates().filter_map(|it| it.subject_name().to_der().ok());
        let mut hints: Vec<_> = names.map(DistinguishedName::from).collect();
        if hints.iter().map(|hint| hint.as_ref().len() + 2).sum::<usize>() > CA_NAMES_BYTES_MAX {
            hints.clear();
        }
        Self { trust, is_required, hints }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(leaf, intermediates, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signature_methods!();
}
