//! Encrypts data files and users in the age format.
//!
//! A writer has only public keys, and must read the last manifest to continue a chain. So manifests stay readable.

use std::fmt;
use std::io::{self, Read, Write};

use age::{Decryptor, Encryptor, Identity, IdentityFile, Recipient};

use crate::{Error, Result};

/// The length of an X25519 public key. An error shortens longer ones to this.
const SHOWN_LEN: usize = 62;

/// The keys with which a place is written and read. The default has none.
#[derive(Default)]
pub struct Keys {
    /// The public keys of new files, sorted.
    pub(crate) recipients: Vec<String>,
    identities: Vec<Box<dyn Identity + Send + Sync>>,
    /// The public keys of the identities.
    readable: Vec<String>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("recipients", &self.recipients).finish_non_exhaustive()
    }
}

impl Keys {
    /// Encrypts to these public keys, if there are any.
    pub fn encrypting_to(recipients: &[String]) -> Result<Self> {
        let mut recipients: Vec<_> =
            recipients.iter().map(|key| key.trim().to_ascii_lowercase()).collect();
        recipients.sort_unstable();
        recipients.dedup();
        let keys = Self { recipients, ..Self::default() };
        if keys.encrypts() {
            keys.encrypt(&[])?;
        }
        Ok(keys)
    }

    /// Adds the private keys in the text of a file. `name` is for the error.
    pub fn add_identities(&mut self, name: &str, text: &str) -> Result<()> {
        let invalid = || {
            Error::Refused(format!(
                "{name} is not a file of private keys as `age-keygen` writes it"
            ))
        };
        let file = IdentityFile::from_buffer(text.as_bytes()).map_err(|_| invalid())?;
        let mut public = Vec::new();
        file.write_recipients_file(&mut public).map_err(|_| invalid())?;
        self.readable.extend(String::from_utf8_lossy(&public).lines().map(str::to_owned));
        self.identities.extend(file.into_identities().map_err(|_| invalid())?);
        Ok(())
    }

    pub(crate) fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub(crate) fn decrypts(&self) -> bool {
        !self.identities.is_empty()
    }

    /// Fails if the files of a chain with these public keys cannot be read.
    pub(crate) fn check_readable(&self, recipients: &[String]) -> Result<()> {
        if recipients.is_empty() || recipients.iter().any(|key| self.readable.contains(key)) {
            return Ok(());
        }
        let remedy = match self.decrypts() {
            true => format!("--identity has the wrong key, that of {}", shown(&self.readable)),
            false => "name the file of its private key with --identity".into(),
        };
        Err(Error::Refused(format!("the backup is encrypted to {}: {remedy}", shown(recipients))))
    }

    /// Fails if new files would have other public keys than their chain.
    pub(crate) fn check_same(&self, recipients: &[String]) -> Result<()> {
        let state = match recipients {
            _ if recipients == self.recipients => return Ok(()),
            [] => "not encrypted".into(),
            _ => format!("encrypted to {}", shown(recipients)),
        };
        let remedy = match self.recipients.is_empty() {
            true => "add --encrypt-to, or begin a plain chain with --full --allow-unencrypted",
            false => "correct --encrypt-to, or begin a new chain with --full",
        };
        Err(Error::Refused(format!("the last chain is {state}: {remedy}")))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>> {
        // The error does not quote the text, which may be a private key.
        let parsed: Option<Vec<_>> =
            self.recipients.iter().map(|key| parse_recipient(key)).collect();
        let parsed = parsed.ok_or_else(|| {
            Error::Refused(
                "--encrypt-to needs a public key as `age-keygen -y` prints it: age1...".into(),
            )
        })?;
        let encryptor =
            Encryptor::with_recipients(parsed.iter().map(|key| &**key)).map_err(|_| {
                Error::Refused("--encrypt-to cannot combine post-quantum keys with others".into())
            })?;
        let write = || -> io::Result<Vec<u8>> {
            let mut writer = encryptor.wrap_output(Vec::new())?;
            writer.write_all(plain)?;
            writer.finish()
        };
        Ok(write().expect("a vector grows"))
    }

    /// An error is the rest of a sentence about the file.
    pub(crate) fn decrypt(&self, content: &[u8]) -> Result<Vec<u8>, String> {
        let failed = "cannot be decrypted";
        let identities = self.identities.iter().map(|identity| &**identity as &dyn Identity);
        let decryptor = Decryptor::new_buffered(content).map_err(|_| failed)?;
        let mut plain = Vec::new();
        decryptor
            .decrypt(identities)
            .map_err(|_| failed)?
            .read_to_end(&mut plain)
            .map_err(|_| failed)?;
        Ok(plain)
    }
}

#[expect(deprecated, reason = "X25519 is not post-quantum, but most age keys use it")]
fn parse_recipient(text: &str) -> Option<Box<dyn Recipient>> {
    if let Ok(key) = text.parse::<age::x25519::Recipient>() {
        return Some(Box::new(key));
    }
    Some(Box::new(text.parse::<age::pq::Recipient>().ok()?))
}

fn shown(keys: &[String]) -> String {
    let short = |key: &String| key.escape_debug().take(SHOWN_LEN).collect::<String>();
    keys.iter().map(short).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;

    #[test]
    fn each_of_several_post_quantum_keys_decrypts() {
        let identities = [age::pq::Identity::generate(), age::pq::Identity::generate()];
        let public = identities.each_ref().map(|identity| identity.to_public().to_string());
        let encrypted = Keys::encrypting_to(&public).unwrap().encrypt(b"secret").unwrap();
        for identity in identities {
            let mut keys = Keys::default();
            keys.add_identities("file", identity.to_string().expose_secret()).unwrap();
            keys.check_readable(&public).unwrap();
            assert_eq!(keys.decrypt(&encrypted).unwrap(), b"secret");
            assert!(keys.decrypt(&encrypted[..encrypted.len() - 1]).is_err());
        }
    }
}
