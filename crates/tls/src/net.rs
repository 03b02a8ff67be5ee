//! The implementation of [`Net`] with TLS.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures::future::BoxFuture;
use latitude_rpc::net::{CertificateExpiry, Connection, Incoming, Io, Net, Tcp, connect};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::acceptor::Acceptor;
use crate::certificate::Certificate;
use crate::explain::{explained, is_plaintext, not_for};
use crate::files::{FileError, Files};
use crate::reload::Reloader;
use crate::stream::Stream;
use crate::warnings;

/// The TLS options of a node or a client.
#[derive(Clone, Debug)]
pub struct Options {
    /// Certificates and keys.
    pub files: Files,
    /// The common name of node certificates. Any other name identifies a client.
    pub node_name: String,
    /// Whether to accept plaintext connections, and to fall back to plaintext when dialing a node without
    /// TLS. A cluster needs this during a rolling migration to TLS. While it is set, TLS gives no protection.
    pub allow_plaintext: bool,
}

impl Options {
    /// The default common name of node certificates.
    pub const NODE_NAME: &str = latitude_rpc::net::NODE_NAME;

    /// The options of a client.
    pub fn for_client(files: Files) -> Self {
        Self { files, node_name: Self::NODE_NAME.to_owned(), allow_plaintext: false }
    }
}

/// TCP with TLS 1.3. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) reloader: Reloader,
    pub(crate) allow_plaintext: bool,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn open(options: Options) -> Result<Self, FileError> {
        let Options { files, node_name, allow_plaintext } = options;
        let inner = Inner { reloader: Reloader::open(files, node_name)?, allow_plaintext };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Reloads the files at once. Changed files are also reloaded automatically, within a second.
    ///
    /// # Errors
    /// If a file cannot be used. The previous certificates then stay in use.
    pub fn reload(&self) -> Result<(), FileError> {
        self.inner.reloader.reload()
    }

    /// Checks that this end has a node certificate: its only common name is the node name, it allows
    /// `serverAuth`, and it has a host name.
    ///
    /// # Errors
    /// If other nodes would reject it for one of these reasons.
    pub fn check_node(&self) -> Result<(), FileError> {
        self.inner.reloader.check_node(&self.inner.reloader.configs())
    }

    /// Checks that this end's certificate is valid for the host of `host:port`.
    ///
    /// # Errors
    /// If nodes and clients that dial this address would reject it.
    pub fn check_address(&self, address: &str) -> Result<(), FileError> {
        let (reloader, host) = (&self.inner.reloader, host_of(address));
        let configs = reloader.configs();
        let (Some((path, _)), Some(own)) = (&reloader.files.own, configs.chain.first()) else {
            return reloader.check_node(&configs);
        };
        if let (Ok(name), Ok(parsed)) =
            (server_name(address), ParsedCertificate::try_from(own.der()))
            && verify_server_name(&parsed, &name).is_ok()
        {
            return Ok(());
        }
        let message = format!(
            "the certificate {}, so nodes and clients cannot connect to the advertised address {address}: issue it \
             with `latitude certs node {host}`, or --advertise one of its hosts",
            not_for(host, &own.hosts.join(", "))
        );
        Err(FileError::new(path, message))
    }
}

impl Tls {
    /// Creates the network of a client. `authority` is the file with the nodes' certificate authority. `own`
    /// is the client's certificate file and key file.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn client(
        authority: impl Into<PathBuf>,
        own: Option<(PathBuf, PathBuf)>,
    ) -> Result<Self, FileError> {
        Self::open(Options::for_client(Files { authority: authority.into(), own }))
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

/// Runs the client's side of the handshake on `socket`, and verifies that the other end is `name`.
async fn handshake(
    inner: Arc<Inner>,
    name: ServerName<'static>,
    socket: impl Io,
) -> io::Result<Connection> {
    let configs = inner.reloader.configs();
    let connector = TlsConnector::from(Arc::clone(&configs.client));
    let stream = connector.connect(name.clone(), socket).await?;
    Ok(Connection::new(Stream::new(stream, inner, Some(name), configs)))
}

impl Net for Tls {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        self.dial_resolved(address, address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        Tcp.resolve(address)
    }

    fn dial_resolved(
        &self,
        address: &str,
        resolved: &str,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        let (inner, name) = (Arc::clone(&self.inner), server_name(address));
        let resolved = resolved.to_owned();
        Box::pin(async move {
            let name = name?;
            let stream = connect(&resolved).await?;
            match handshake(Arc::clone(&inner), name, stream).await {
                Err(error) if inner.allow_plaintext && is_plaintext(&error) => {
                    Tcp.dial(&resolved).await
                }
                outcome => outcome.map_err(explained),
            }
        })
    }

    fn dial_plain(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        Tcp.dial_plain(address)
    }

    fn secure(
        &self,
        address: &str,
        plain: Connection,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        let (inner, name) = (Arc::clone(&self.inner), server_name(address));
        Box::pin(async move { handshake(inner, name?, plain).await.map_err(explained) })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let (inner, address) = (Arc::clone(&self.inner), address.to_owned());
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let bound = listener.local_addr()?.to_string();
            let acceptor = Acceptor::new(inner, listener);
            let incoming = futures::stream::unfold(acceptor, |mut acceptor| async move {
                let accepted = acceptor.next().await;
                Some((accepted, acceptor))
            });
            Ok((bound, Box::pin(incoming) as Incoming))
        })
    }

    fn is_encrypted(&self) -> bool {
        true
    }

    fn warnings(&self, _address: &str) -> Vec<String> {
        let open = "connections without TLS are accepted (--allow-plaintext): every client can read and change everything";
        let open = self.inner.allow_plaintext.then(|| open.to_owned());
        open.into_iter().chain(warnings::all(&self.inner.reloader)).collect()
    }

    fn certificates(&self) -> Vec<CertificateExpiry> {
        let configs = self.inner.reloader.configs();
        let roles = std::iter::once("node").chain(std::iter::repeat("intermediate"));
        let authorities = configs.authorities.iter().map(|cert| (cert, "authority"));
        let expiry = |(cert, role): (&Certificate, &'static str)| CertificateExpiry {
            subject: cert.name.clone(),
            role,
            serial: cert.serial_text(),
            expires_unix_seconds: cert
                .expires
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs(),
        };
        configs.chain.iter().zip(roles).chain(authorities).map(expiry).collect()
    }

    fn node_name(&self) -> &str {
        &self.inner.reloader.node_name
    }
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// The name that the certificate of `host:port` must have.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = host_of(address);
    ServerName::try_from(host.to_owned()).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{host} is not a valid host name for a certificate"),
        )
    })
}
