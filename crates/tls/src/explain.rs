//! Turns TLS errors into messages that give the cause and the remedy.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Replaces the message of a TLS error with one that gives the cause. Other errors pass through.
pub(crate) fn explained(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(tls_error) => match cause(tls_error) {
            Some(cause) => io::Error::new(io::ErrorKind::PermissionDenied, cause),
            None => {
                let message =
                    format!("TLS failed ({tls_error}): check any proxy between the two ends");
                io::Error::new(error.kind(), message)
            }
        },
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), "the other end closed the connection")
        }
        None => error,
    }
}

/// Whether the other end's first bytes were not TLS.
pub(crate) fn is_plaintext(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(inner, Some(Error::InvalidMessage(_))) || error.kind() == io::ErrorKind::UnexpectedEof
}

const VERSION: &str = "the two ends share no TLS version or cipher: Latitude needs TLS 1.3";
const PROTOCOL: &str = "the two ends share no protocol over TLS: Latitude needs HTTP/2 (ALPN h2)";
const NAME_RULES: &str = "a certificate has one common name, and a node's certificate needs the name in \
                          --node-cert-name, the usage serverAuth and a host name";

fn cause(error: &Error) -> Option<String> {
    match error {
        Error::InvalidCertificate(theirs) => Some(format!("its certificate {}", defect(theirs))),
        Error::AlertReceived(alert) => alert_cause(*alert),
        Error::InvalidMessage(_) => {
            Some("it does not speak TLS: is it a node without --certs?".to_owned())
        }
        Error::PeerIncompatible(_) => Some(VERSION.to_owned()),
        Error::NoApplicationProtocol => Some(PROTOCOL.to_owned()),
        _ => None,
    }
}

/// The defect of a certificate, as the rest of a sentence that begins with "the certificate".
pub(crate) fn defect(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired, or the clock of this machine is wrong"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: the clock of this machine, or of the one that issued it, is wrong"
        }
        // Two authorities may have the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is signed by another authority than the one given here, or its file lacks an intermediate certificate"
        }
        CertificateError::Revoked => "is revoked: issue a new one",
        CertificateError::NotValidForNameContext { expected, presented } => {
            let hosts: Vec<_> = presented.iter().map(|host| bare_host(host)).collect();
            return not_for(&expected.to_str(), &hosts.join(", "));
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "lacks an extended key usage: a node needs serverAuth and clientAuth, a client needs clientAuth"
        }
        CertificateError::ApplicationVerificationFailure => {
            return format!("has a name that is not allowed: {NAME_RULES}");
        }
        CertificateError::BadEncoding => "is malformed: issue it again",
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature, such as SHA-1: issue it again with SHA-256"
        }
        // rustls passes these on from its verifier, without a type that could be matched here.
        other => match format!("{other:?}") {
            name if name.contains("CaUsedAsEndEntity") => {
                "is a CA certificate: use one that the authority has signed"
            }
            name if name.contains("UnsupportedCertVersion") => {
                "is not of X.509 version 3: issue it again with an extension such as subjectAltName"
            }
            name if name.contains("CriticalExtension") => {
                "has an unknown critical extension: issue it again without that extension"
            }
            _ => "breaks a rule of X.509: `openssl verify -x509_strict` shows which one",
        },
    };
    text.to_owned()
}

/// The defect of a certificate that lacks `host`.
pub(crate) fn not_for(host: &str, hosts: &str) -> String {
    match hosts {
        "" => format!("is not for {host}: it has no host name (subjectAltName)"),
        hosts => format!("is not for {host}, only for {hosts}"),
    }
}

/// Reduces `DnsName("a")` and `IpAddress(::1)`, as rustls reports them, to the host.
fn bare_host(name: &str) -> &str {
    let inside = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inside.unwrap_or(name).trim_matches('"')
}

fn alert_cause(alert: AlertDescription) -> Option<String> {
    let text = match alert {
        AlertDescription::CertificateExpired => {
            "it reports that our certificate has expired, or is not valid yet"
        }
        AlertDescription::CertificateRevoked => {
            "it reports that our certificate is revoked: issue a new one"
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it reports that another authority signed our certificate"
        }
        AlertDescription::AccessDenied => {
            return Some(format!("it refuses the name in our certificate: {NAME_RULES}"));
        }
        AlertDescription::UnsupportedCertificate => {
            "it refuses our certificate, which lacks the extended key usage clientAuth or serverAuth"
        }
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "it refuses our certificate: see its log for the reason"
        }
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => VERSION,
        AlertDescription::NoApplicationProtocol => PROTOCOL,
        _ => return None,
    };
    Some(text.to_owned())
}
