//! Builds the rustls configurations from the certificate files.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};

use crate::certificate::Certificate;
use crate::explain;
use crate::files::{self, FileError, Files};
use crate::revocation::RevocationList;
use crate::verifier::Verifier;

const SUPPORTED: &str = "the provider supports TLS 1.3";
const NOT_EMPTY: &str = "a file without a certificate was refused";

pub(crate) struct Configs {
    pub(crate) client: Arc<ClientConfig>,
    /// `None` if this end has no certificate.
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) verifier: Arc<Verifier>,
    /// This end's certificate, then its intermediates. Empty if it has none.
    pub(crate) chain: Vec<Certificate>,
    pub(crate) authorities: Vec<Certificate>,
}

impl Configs {
    pub(crate) fn load(files: &Files, node_name: &str) -> Result<Self, FileError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let authorities = Certificate::from_file(&files.authority)?;
        let roots = Arc::new(roots(&files.authority, &authorities)?);
        let chain = files.own.as_ref().map(|(path, _)| Certificate::from_file(path));
        let chain = chain.transpose()?.unwrap_or_default();
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let verifier = Arc::new(Verifier {
            server_verifier: server_verifier.build().expect(NOT_EMPTY),
            client_verifier: client_verifier.build().expect(NOT_EMPTY),
            revocations: RevocationList::from_file(&files.revocations())?,
            node_name: node_name.to_owned(),
            is_node: chain.first().is_some_and(|own| own.check_node(node_name).is_ok()),
        });
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect(SUPPORTED)
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let Some((path, key_path)) = &files.own else {
            let client = with_http2(client.with_no_client_auth());
            return Ok(Self { client, server: None, verifier, chain, authorities });
        };
        let key = files::key(key_path)?;
        let ders = || chain.iter().map(|certificate| certificate.der().clone()).collect();
        let pair_error = |error| unusable_pair(path, key_path, &error);
        let client = client.with_client_auth_cert(ders(), key.clone_key()).map_err(pair_error)?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect(SUPPORTED)
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(ders(), key)
            .map_err(pair_error)?;
        // A resumed session would skip certificate verification, and so accept a certificate that has expired
        // since.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let server = Some(Arc::new(server));
        Ok(Self { client: with_http2(client), server, verifier, chain, authorities })
    }
}

fn roots(path: &Path, authorities: &[Certificate]) -> Result<RootCertStore, FileError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.der().clone()).map_err(|_| {
            let name = &authority.name;
            FileError::new(path, format!("the certificate {name:?} is malformed: issue it again"))
        })?;
    }
    Ok(roots)
}

fn unusable_pair(certificate: &Path, key: &Path, error: &Error) -> FileError {
    match error {
        Error::InvalidCertificate(error) => {
            FileError::new(certificate, format!("the certificate {}", explain::defect(error)))
        }
        Error::InconsistentKeys(_) => FileError::new(
            key,
            format!("it does not fit {}, which was issued for another key", certificate.display()),
        ),
        _ => FileError::new(
            key,
            "the key is damaged or of an unsupported type: use ECDSA, Ed25519, or RSA with at least 2048 bits",
        ),
    }
}

fn with_http2(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();
    Arc::new(client)
}
