//! The parts of a certificate that matter here: its names, its validity, and the identity that it proves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::{Duration, SystemTime};

use latitude_rpc::net::Identity;
use tokio_rustls::rustls::pki_types::{CertificateDer, DnsName};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, ParsedExtension, X509Certificate};

use crate::files::{self, FileError};

/// A parsed certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// The common name of its subject; empty if it has none.
    pub name: String,
    /// The host names and IP addresses that it is valid for.
    pub hosts: Vec<String>,
    /// The end of its validity.
    pub expires: SystemTime,
    /// The expiry date, as in `2027-01-31`.
    pub expires_text: String,
    /// Its serial number, big-endian and without leading zeros.
    pub serial: Vec<u8>,
    /// The name of its issuer, in DER.
    pub(crate) issuer: Vec<u8>,
    der: CertificateDer<'static>,
}

impl Certificate {
    /// Reads the certificates in a PEM file.
    ///
    /// # Errors
    /// If the file has no certificate, or a damaged one.
    pub fn from_file(path: &Path) -> Result<Vec<Self>, FileError> {
        let read = |der: CertificateDer<'_>| {
            Self::from_der(&der).map_err(|error| FileError::new(path, error))
        };
        files::certificates(path)?.into_iter().map(read).collect()
    }

    /// Reads a certificate in DER.
    ///
    /// # Errors
    /// If the bytes are not a certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(der)
            .map_err(|_| "a certificate in it is malformed: copy or issue it again".to_owned())?;
        let name = parsed.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
        let hosts = match parsed.subject_alternative_name() {
            Ok(Some(names)) => names.value.general_names.iter().filter_map(host).collect(),
            _ => Vec::new(),
        };
        let expires = parsed.validity().not_after;
        let seconds = u64::try_from(expires.timestamp()).unwrap_or_default();
        Ok(Self {
            name,
            hosts,
            expires: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
            expires_text: date(&expires),
            serial: parsed.serial.to_bytes_be(),
            issuer: parsed.issuer().as_raw().to_vec(),
            der: der.to_vec().into(),
        })
    }

    /// The certificate in DER.
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Its serial number in hexadecimal, as `openssl x509 -serial` prints it.
    pub fn serial_text(&self) -> String {
        hex::encode_upper(&self.serial)
    }

    /// Its public key, without the algorithm.
    pub fn public_key(&self) -> Vec<u8> {
        self.parsed().public_key().subject_public_key.data.to_vec()
    }

    /// Its subject key identifier, if it has one.
    pub fn key_id(&self) -> Option<Vec<u8>> {
        self.parsed().iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        })
    }

    /// Whether this authority signed it.
    pub fn is_signed_by(&self, authority: &Self) -> bool {
        self.parsed().verify_signature(Some(authority.parsed().public_key())).is_ok()
    }

    /// The identity that the certificate proves. `None` if it has several common names, or has the node name
    /// but is not a valid node certificate.
    pub(crate) fn identity(&self, node_name: &str) -> Option<Identity> {
        if self.name == node_name {
            return self.check_node(node_name).ok().map(|()| Identity::Node);
        }
        (self.common_names() <= 1).then(|| Identity::Client(self.name.as_str().into()))
    }

    /// Checks that this is a node certificate. The common name is not enough, because an authority that signs
    /// user certificates may let users choose their name.
    pub(crate) fn check_node(&self, node_name: &str) -> Result<(), String> {
        let names = self.common_names();
        if names > 1 {
            return Err(format!("it has {names} common names: issue it with only {node_name:?}"));
        }
        if names == 0 || self.name != node_name {
            return Err(format!(
                "its common name is {:?}, but a node certificate needs {node_name:?}: issue it again, or set \
                 --node-cert-name",
                self.name
            ));
        }
        // A certificate without the extension is valid for every usage (RFC 5280, 4.2.1.12).
        let parsed = self.parsed();
        let usage = parsed.extended_key_usage();
        if !usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth)) {
            let advice = "issue it with serverAuth and clientAuth, as `latitude certs node` does";
            return Err(format!("it lacks the extended key usage serverAuth: {advice}"));
        }
        if self.hosts.is_empty() {
            let advice = "issue it for the node's address, as `latitude certs node HOST` does";
            return Err(format!("it has no host name (subjectAltName): {advice}"));
        }
        Ok(())
    }

    fn common_names(&self) -> usize {
        self.parsed().subject().iter_common_name().count()
    }

    pub(crate) fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.der).expect("`from_der` has parsed these bytes").1
    }
}

/// Whether a certificate for `host` can match an address that a client dials: `host` is a specific IP address, a DNS
/// name, or a wildcard with at least two more labels, such as `*.example.com`.
pub fn is_host(host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return !address.is_unspecified();
    }
    let name = host.strip_prefix("*.").filter(|rest| rest.contains('.')).unwrap_or(host);
    !name.ends_with('.') && DnsName::try_from(name).is_ok()
}

fn date(time: &ASN1Time) -> String {
    let day = time.to_datetime().date();
    format!("{}-{:02}-{:02}", day.year(), u8::from(day.month()), day.day())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|bytes| IpAddr::from(Ipv4Addr::from(bytes)));
            let v6 = <[u8; 16]>::try_from(*bytes).map(|bytes| IpAddr::from(Ipv6Addr::from(bytes)));
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
