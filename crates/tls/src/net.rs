//! The network with TLS.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use latitude_rpc::net::{Connection, Incoming, Net, Tcp};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::door::Door;
use crate::explain::{Explained, explained, is_plaintext};
use crate::files::{FileError, Files};
use crate::keeper::Keeper;

/// How connections are encrypted.
#[derive(Clone, Debug)]
pub struct Options {
    /// Certificates and keys.
    pub files: Files,
    /// The name in the certificates of nodes. Every other certificate is a client's.
    pub node_name: String,
    /// Whether connections without TLS are accepted, and made to a node that does not speak it. A cluster that goes
    /// over to TLS node by node needs it for that time; it protects nothing.
    pub allow_plaintext: bool,
}

impl Options {
    /// The name in a node's certificate, unless another one is chosen.
    pub const NODE_NAME: &str = "node";

    /// The options of a client.
    pub fn of_client(files: Files) -> Self {
        Self { files, node_name: Self::NODE_NAME.to_owned(), allow_plaintext: false }
    }
}

/// TCP with TLS 1.3. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) keeper: Keeper,
    pub(crate) node_name: String,
    pub(crate) allow_plaintext: bool,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// If one cannot be used.
    pub fn open(options: Options) -> Result<Self, FileError> {
        let Options { files, node_name, allow_plaintext } = options;
        let inner = Inner { keeper: Keeper::open(files)?, node_name, allow_plaintext };
        Ok(Self { inner: Arc::new(inner) })
    }
}

impl Tls {
    /// The network of a client. `authority` is the file with the certificate authority of the nodes; `own` are the
    /// files of the client's certificate and its key.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn client(
        authority: impl Into<PathBuf>,
        own: Option<(PathBuf, PathBuf)>,
    ) -> Result<Self, FileError> {
        Self::open(Options::of_client(Files { authority: authority.into(), own }))
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Net for Tls {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let (inner, address) = (Arc::clone(&self.inner), address.to_owned());
        Box::pin(async move {
            let name = server_name(&address)?;
            let connector = TlsConnector::from(inner.keeper.configs().client);
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            match connector.connect(name, stream).await {
                Ok(stream) => Ok(Connection::new(Explained(stream))),
                Err(error) if inner.allow_plaintext && is_plaintext(&error) => {
                    Tcp.dial(&address).await
                }
                Err(error) => Err(explained(error)),
            }
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let (inner, address) = (Arc::clone(&self.inner), address.to_owned());
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let bound = listener.local_addr()?.to_string();
            let door = Door::new(inner, listener);
            let incoming = futures::stream::unfold(door, |mut door| async move {
                let accepted = door.next().await;
                Some((accepted, door))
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
        open.into_iter().chain(self.inner.keeper.warning()).collect()
    }
}

/// The name that the certificate of `host:port` must have.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{host} is not a name that a certificate can have"),
        )
    })
}
