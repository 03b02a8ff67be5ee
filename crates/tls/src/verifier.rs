//! Verifies the peer's certificate: the checks of rustls, then revocation, then the rules for names.

use std::sync::Arc;

use latitude_rpc::net::Identity;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};

use crate::certificate::Certificate;
use crate::revocation::RevocationList;

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) server_verifier: Arc<WebPkiServerVerifier>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) revocations: Vec<RevocationList>,
    pub(crate) node_name: String,
    /// Whether this end is a node. Clients do not know the node name, so only a node requires it of a server.
    pub(crate) is_node: bool,
}

impl Verifier {
    /// The identity in a certificate that has passed the checks of rustls.
    pub(crate) fn identity(&self, certificate: &CertificateDer<'_>) -> Result<Identity, Error> {
        let identity = parse(certificate)?.identity(&self.node_name);
        identity.ok_or_else(|| CertificateError::ApplicationVerificationFailure.into())
    }

    /// Verifies a chain outside a handshake: as a server with the name `server`, or as a client if that is
    /// `None`.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        server: Option<&ServerName<'_>>,
        at: UnixTime,
    ) -> Result<(), Error> {
        let Some((first, rest)) = chain.split_first() else { return Ok(()) };
        match server {
            Some(name) => self.verify_server_cert(first, rest, name, &[], at).map(drop),
            None => self.verify_client_cert(first, rest, at).map(drop),
        }
    }

    fn check_revocation<'a>(
        &self,
        first: &CertificateDer<'a>,
        rest: &[CertificateDer<'a>],
    ) -> Result<(), Error> {
        for der in std::iter::once(first).chain(rest) {
            let certificate = parse(der)?;
            if self.revocations.iter().any(|list| list.revokes(&certificate)) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.server_verifier.verify_server_cert(first, rest, name, ocsp, now)?;
        self.check_revocation(first, rest)?;
        if self.is_node && self.identity(first)? != Identity::Node {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.server_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.server_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.server_verifier.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.client_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.client_verifier.verify_client_cert(first, rest, now)?;
        self.check_revocation(first, rest)?;
        self.identity(first)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.client_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.client_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.client_verifier.supported_verify_schemes()
    }
}
