//! `certs revoke`, and the file `ca.crl`. It holds one list for each authority that has revoked a certificate.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;
use latitude_tls::{Certificate, RevocationList};

use super::{AUTHORITY, authority, certificates, copies, pem, write};
use crate::failure::Failure;
use crate::output::Output;

const FILE: &str = "ca.crl";
/// RFC 5280 limits a serial number to 20 bytes.
const SERIAL_DIGITS_MAX: usize = 40;

pub(super) fn run(
    dir: &Path,
    targets: &[PathBuf],
    serials: &[String],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let authority = authority(dir)?;
    let own = authority.certificate();
    let (mut revoked, mut lines) = (Vec::new(), Vec::new());
    for target in targets {
        for certificate in find(dir, target, own)? {
            lines.push(format!(
                "revoked {:?}, serial {}",
                certificate.name,
                certificate.serial_text()
            ));
            revoked.push(certificate.serial);
        }
    }
    for text in serials {
        revoked.push(serial(text)?);
        lines.push(format!("revoked serial {text}"));
    }
    // Without the lock, two concurrent commands would overwrite each other's entries.
    let key = dir.join(AUTHORITY.1);
    let lock = File::open(&key).and_then(|file| file.lock().map(|()| file));
    let _lock = lock.with_context(|| format!("{} cannot be locked", key.display()))?;
    let (previous, mut all): (Vec<_>, Vec<_>) =
        lists(dir)?.into_iter().partition(|list| list.is_signed_by(own));
    all.push(authority.revoke(&previous, revoked)?);
    save(dir, &all)?;
    for line in lines {
        output.line(&line)?;
    }
    let path = dir.join(FILE);
    output.note(&format!(
        "copy {} next to the ca.crt of every node, and of every client if you have revoked a node: until then, they accept the certificate",
        path.display()
    ))?;
    Ok(())
}

/// Copies the lists of `dir` to `out`, where they replace the older lists of the same `authorities`.
pub(super) fn share(dir: &Path, out: &Path, authorities: &[Certificate]) -> Result<(), Failure> {
    let before = lists(out)?;
    let mut all = before.clone();
    for list in lists(dir)?.into_iter().filter(|list| !before.contains(list)) {
        if let Some(signer) = authorities.iter().find(|of| list.is_signed_by(of)) {
            all.retain(|other| !other.is_signed_by(signer) || other.number > list.number);
        }
        all.push(list);
    }
    if all == before { Ok(()) } else { save(out, &all) }
}

pub(super) fn lists(dir: &Path) -> Result<Vec<RevocationList>, Failure> {
    Ok(RevocationList::from_file(&dir.join(FILE)).map_err(anyhow::Error::from)?)
}

fn save(dir: &Path, lists: &[RevocationList]) -> Result<(), Failure> {
    let text: String = lists.iter().map(|list| pem("X509 CRL", list.der())).collect();
    Ok(write(&dir.join(FILE), &text, 0o644, true)?)
}

/// Finds a certificate by its path, or all certificates of a client. `authority` must have signed them.
fn find(dir: &Path, target: &Path, authority: &Certificate) -> Result<Vec<Certificate>, Failure> {
    let name = target.display();
    let in_dir = [format!("client.{name}.crt"), format!("{name}.crt")].map(|file| dir.join(file));
    let path = std::iter::once(target.to_path_buf()).chain(in_dir).find(|path| path.is_file());
    let mut found = if target.is_file() { Vec::new() } else { copies_of(dir, target, authority)? };
    if path.is_none() && !found.is_empty() {
        return Ok(found);
    }
    let path = path.ok_or_else(|| Failure::UsageWithHint {
        message: format!("{target:?} is neither a file nor a client in {}", dir.display()),
        hint: "name the file of the certificate, or give its number with --serial".to_owned(),
    })?;
    let certificate = certificates(&path)?.swap_remove(0);
    if certificate.public_key() == authority.public_key() {
        return Err(Failure::UsageWithHint {
            message: format!("{} is the authority itself, which cannot be revoked", path.display()),
            hint: "rotate to a new authority, as docs/operating/security.md describes".to_owned(),
        });
    }
    if !certificate.is_signed_by(authority) {
        return Err(Failure::UsageWithHint {
            message: format!("the authority in {} did not sign {}", dir.display(), path.display()),
            hint: "name the directory of its authority with --certs".to_owned(),
        });
    }
    found.insert(0, certificate);
    Ok(found)
}

/// The certificates that `authority` has issued to a client with `--out`, or has replaced.
fn copies_of(
    dir: &Path,
    client: &Path,
    authority: &Certificate,
) -> Result<Vec<Certificate>, Failure> {
    let (prefix, mut found) = (format!("client.{}.", client.display()), Vec::new());
    for path in copies(dir)? {
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix)) {
            found.extend(certificates(&path)?);
        }
    }
    found.retain(|certificate| {
        Path::new(&certificate.name) == client && certificate.is_signed_by(authority)
    });
    Ok(found)
}

/// Parses a serial number as OpenSSL prints it, with or without colons.
fn serial(text: &str) -> Result<Vec<u8>, Failure> {
    let digits = text.replace(':', "");
    let digits = digits.trim_start_matches('0');
    let padding = "0".repeat(digits.len() % 2);
    match hex::decode(padding + digits) {
        Ok(serial) if (1..=SERIAL_DIGITS_MAX).contains(&digits.len()) => Ok(serial),
        _ => Err(Failure::Usage(format!(
            "{text:?} is not a serial number: write 1 to {SERIAL_DIGITS_MAX} hexadecimal digits"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_numbers_are_read_as_openssl_prints_them() {
        for text in ["0A1B", "a1b", "00:0a:1b"] {
            assert_eq!(serial(text).unwrap(), [0x0a, 0x1b], "{text}");
        }
        for text in ["", "0", "root", "0x1b", &"f".repeat(41)] {
            assert!(serial(text).is_err(), "{text}");
        }
    }
}
