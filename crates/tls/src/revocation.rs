//! Certificate revocation lists (RFC 5280).
//!
//! The lists are matched here, and not by rustls: it picks a list by the issuer's name alone, and then rejects every
//! certificate of a second authority with that name. Authorities of earlier releases all have the same name. A list is
//! trusted like the `ca.crt` beside it, and stays in force after its `nextUpdate`.

use std::collections::BTreeMap;
use std::path::Path;

use tokio_rustls::rustls::pki_types::CertificateRevocationListDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::Certificate;
use crate::files::{self, FileError};

/// The certificates that one authority has revoked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RevocationList {
    /// Increases with each list of the authority; 0 if the list has no number.
    pub number: u64,
    /// The time of each revocation in Unix seconds, by [`Certificate::serial`].
    pub revoked: BTreeMap<Vec<u8>, i64>,
    issuer: Vec<u8>,
    der: Vec<u8>,
}

impl RevocationList {
    /// Reads the lists of a file: any number in PEM, or one in DER. A missing file has none.
    ///
    /// # Errors
    /// If the file is unreadable, empty or damaged.
    pub fn from_file(path: &Path) -> Result<Vec<Self>, FileError> {
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(Vec::new());
        }
        let bytes = files::read(path)?;
        let in_pem: Vec<_> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
        let lists = match in_pem.is_empty() {
            true => Self::from_der(&bytes).map(|list| vec![list]),
            false => in_pem.into_iter().map(|der| Self::from_der(&der.ok()?)).collect(),
        };
        let message =
            "it is damaged, or is not a revocation list: copy it again from the authority";
        lists.ok_or_else(|| FileError::new(path, message))
    }

    /// Parses a list in DER.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, parsed) = CertificateRevocationList::from_der(der).ok()?;
        let entries = parsed.iter_revoked_certificates();
        Some(Self {
            number: parsed.crl_number().and_then(|n| u64::try_from(n).ok()).unwrap_or_default(),
            revoked: entries
                .map(|entry| (entry.serial().to_bytes_be(), entry.revocation_date.timestamp()))
                .collect(),
            issuer: parsed.issuer().as_raw().to_vec(),
            der: der.to_vec(),
        })
    }

    /// The list in DER.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Whether the list contains this certificate.
    pub fn revokes(&self, certificate: &Certificate) -> bool {
        self.issuer == certificate.issuer && self.revoked.contains_key(&certificate.serial)
    }

    /// Whether this authority signed the list.
    pub fn is_signed_by(&self, authority: &Certificate) -> bool {
        CertificateRevocationList::from_der(&self.der)
            .is_ok_and(|(_, list)| list.verify_signature(authority.parsed().public_key()).is_ok())
    }
}
