//! The PEM files that hold certificates and keys.
//!
//! ```text
//!   DIR/ca.crt                  the authorities that sign nodes and clients
//!   DIR/ca.crl                  the certificates that they have revoked; optional
//!   DIR/node.crt, node.key      this node; the Kubernetes names tls.crt and tls.key also work
//! ```

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The names of a node's certificate and key, the preferred ones first.
const NODE_FILES: [(&str, &str); 2] = [("node.crt", "node.key"), ("tls.crt", "tls.key")];

/// The file size limit, in bytes. It is enough for a list of over 200,000 revoked certificates.
const FILE_LEN_MAX: u64 = 16 << 20;

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {message}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    message: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, message: impl ToString) -> Self {
        Self { path: path.to_path_buf(), message: message.to_string() }
    }
}

/// The files of one end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// The certificates of the authorities that the other end's certificate must be signed by.
    pub authority: PathBuf,
    /// This end's certificate file, including intermediates, and its key file.
    pub own: Option<(PathBuf, PathBuf)>,
}

impl Files {
    /// Finds the files of a node in a directory.
    ///
    /// # Errors
    /// If a file is missing.
    pub fn for_node(dir: &Path) -> Result<Self, FileError> {
        let in_dir = |name: &str| dir.join(name);
        let authority = in_dir("ca.crt");
        let own = NODE_FILES.map(|(certificate, key)| (in_dir(certificate), in_dir(key)));
        let [preferred, _] = &own;
        if !authority.is_file() {
            let message =
                "the file is missing: `latitude certs init` makes a certificate authority";
            return Err(FileError::new(&authority, message));
        }
        match own.iter().find(|(certificate, _)| certificate.is_file()) {
            Some(found) => Ok(Self { authority, own: Some(found.clone()) }),
            None => {
                let message =
                    "the file is missing: `latitude certs node` makes a certificate for a node";
                Err(FileError::new(&preferred.0, message))
            }
        }
    }

    /// The path of the revocation lists: the authority's path with the extension `crl`. The file need not
    /// exist.
    pub fn revocations(&self) -> PathBuf {
        self.authority.with_extension("crl")
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        let own = self.own.iter().flat_map(|(certificate, key)| [certificate, key]);
        std::iter::once(&self.authority).chain(own).map(PathBuf::as_path)
    }
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|_| damaged(path))?;
    if found.is_empty() {
        return Err(FileError::new(path, "there is no certificate in it: it must be in PEM"));
    }
    Ok(found)
}

pub(crate) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|error| match error {
        pem::Error::NoItemsFound => FileError::new(
            path,
            "there is no private key in it: it must be in PEM, without a password",
        ),
        _ => damaged(path),
    })
}

/// Reads a file, and strips the byte order mark that some editors add.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut text));
    let len = read.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => FileError::new(path, "the file is missing"),
        io::ErrorKind::PermissionDenied => {
            FileError::new(path, "permission denied: let the user of this process read the file")
        }
        _ => FileError::new(path, format!("the file cannot be read: {error}")),
    })?;
    if len as u64 > FILE_LEN_MAX {
        let message = format!("it is larger than {} MiB: specify a PEM file", FILE_LEN_MAX >> 20);
        return Err(FileError::new(path, message));
    }
    Ok(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).to_vec())
}

fn damaged(path: &Path) -> FileError {
    FileError::new(path, "it is damaged, or has a password: it must be in PEM, without a password")
}
