//! Problems with a node's certificates that an operator must fix, now or soon.

use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, Error};

use crate::certificate::Certificate;
use crate::configs::Configs;
use crate::explain;
use crate::reload::Reloader;

const DAY: u64 = 24 * 3600;
/// Warnings start this long before a certificate expires.
const SOON: Duration = Duration::from_secs(30 * DAY);

pub(crate) fn all(reloader: &Reloader) -> Vec<String> {
    let (configs, files) = (reloader.configs(), &reloader.files);
    let mut warnings = Vec::new();
    if let Some(failure) = reloader.failure() {
        warnings.push(format!(
            "the certificates cannot be reloaded, and the previous ones stay in use: {failure}"
        ));
    }
    let in_file = |cert: &Certificate, path: &Path| {
        expiry(cert, &format!("{:?} in {}", cert.name, path.display()))
    };
    if let (Some((path, _)), Some((own, rest))) = (&files.own, configs.chain.split_first()) {
        warnings.extend(expiry(own, &path.display().to_string()));
        warnings.extend(rest.iter().filter_map(|cert| in_file(cert, path)));
        warnings.extend(refusal(&configs, path));
    }
    warnings.extend(configs.authorities.iter().filter_map(|cert| in_file(cert, &files.authority)));
    let known = || configs.authorities.iter().chain(&configs.chain);
    if configs.verifier.revocations.iter().any(|list| !known().any(|cert| list.is_signed_by(cert)))
    {
        warnings.push(format!(
            "{} contains a list that no authority in {} signed: copy it again from the current authority, or remove it",
            files.revocations().display(),
            files.authority.display()
        ));
    }
    warnings
}

#[expect(
    clippy::disallowed_methods,
    reason = "rustls judges certificates by the system's clock, too"
)]
fn expiry(certificate: &Certificate, which: &str) -> Option<String> {
    let on = &certificate.expires_text;
    let advice = "replace the file; the node reloads it without a restart";
    match certificate.expires.duration_since(SystemTime::now()) {
        Err(_) => Some(format!("the certificate {which} expired on {on}: {advice}")),
        Ok(left) if left < SOON => {
            let days = left.as_secs() / DAY;
            Some(format!("the certificate {which} expires in {days} days, on {on}: {advice}"))
        }
        Ok(_) => None,
    }
}

/// The reason why nodes with the same `ca.crt` and `ca.crl` reject this node's certificate. Expiry has its
/// own warning.
fn refusal(configs: &Configs, path: &Path) -> Option<String> {
    let chain: Vec<_> = configs.chain.iter().map(|cert| cert.der().clone()).collect();
    match configs.verifier.verify(&chain, None, UnixTime::now()).err()? {
        Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => None,
        Error::InvalidCertificate(error) => Some(format!(
            "other nodes refuse the certificate {}, which {}",
            path.display(),
            explain::defect(&error)
        )),
        _ => None,
    }
}
