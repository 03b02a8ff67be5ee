//! `latitude certs`: creates, lists and revokes certificates.

mod authority;
mod revoke;

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use latitude_directory::ROOT;
use latitude_tls::{Certificate, is_host};

use self::authority::{Authority, Pair};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Output;

pub(super) const EXAMPLES: &str = "\
Examples:
  On one machine:
    latitude certs init
    latitude certs node
    latitude certs client root
    latitude start --certs certs
    latitude put greeting hello --ca certs/ca.crt --cert certs/client.root.crt

  For nodes on other machines, with one directory to copy to each:
    latitude certs node eu1.example.com 10.0.0.1 --out eu1
    latitude certs node us1.example.com 10.1.0.1 --out us1

  Revoke a certificate whose key was stolen, then copy certs/ca.crl to every node:
    latitude certs revoke certs/client.root.crt";

/// The arguments of `latitude certs`.
#[derive(Args, Debug)]
pub struct CertsArgs {
    #[command(subcommand)]
    command: CertsCommand,
    /// The directory of the certificate authority
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    certs: PathBuf,
}

/// The subcommands of `latitude certs`.
#[derive(Subcommand, Debug)]
enum CertsCommand {
    /// Create a certificate authority: ca.crt, and ca.key, which signs all other certificates
    Init,
    /// Create a node certificate: node.crt and node.key
    Node(NodeCertArgs),
    /// Create a client certificate: client.NAME.crt and client.NAME.key
    ///
    /// `root` has all permissions. Any other name needs a user: see `latitude help admin user`.
    Client(ClientCertArgs),
    /// Revoke certificates by adding them to ca.crl
    ///
    /// Copy ca.crl next to the ca.crt of every node. Within two seconds, the node refuses the certificates and closes
    /// their connections. Clients need the file to refuse a revoked node. The name of a client revokes all its
    /// certificates, also those that --overwrite has replaced.
    Revoke {
        /// A certificate file, or the name of a client
        #[arg(value_name = "CERT", required_unless_present = "serial")]
        certificates: Vec<PathBuf>,
        /// Revoke the certificate with this serial number, in hexadecimal
        #[arg(long, value_name = "HEX")]
        serial: Vec<String>,
    },
    /// List certificates with their names and expiry dates
    List,
}

/// The arguments of `latitude certs node`.
#[derive(Args, Debug)]
struct NodeCertArgs {
    /// The node's host names and IP addresses. localhost is always included
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    /// The common name, as in `latitude start --node-cert-name`
    #[arg(long, value_name = "NAME", default_value = latitude_tls::Options::NODE_NAME)]
    node_cert_name: String,
    #[command(flatten)]
    issue: IssueArgs,
}

/// The arguments of `latitude certs client`.
#[derive(Args, Debug)]
struct ClientCertArgs {
    /// The name of the client
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    issue: IssueArgs,
}

/// The flags for issuing a certificate.
#[derive(Args, Debug)]
struct IssueArgs {
    /// Write into DIR, with copies of ca.crt and ca.crl [default: the authority's directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The validity period
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Replace an existing certificate, which stays valid until it expires or is revoked
    #[arg(long)]
    overwrite: bool,
}

const AUTHORITY: (&str, &str) = ("ca.crt", "ca.key");
/// The folder of the authority with a copy of each certificate that was written elsewhere.
const ISSUED: &str = "issued";

pub(super) fn run(args: &CertsArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    let dir = &args.certs;
    match &args.command {
        CertsCommand::Init => init(dir, output)?,
        CertsCommand::Node(args) => node(dir, args, output)?,
        CertsCommand::Client(args) => client(dir, args, output)?,
        CertsCommand::Revoke { certificates, serial } => {
            revoke::run(dir, certificates, serial, output)?;
        }
        CertsCommand::List => list(dir, output)?,
    }
    Ok(Exit::Success)
}

fn init(dir: &Path, output: &mut Output<'_>) -> Result<(), Failure> {
    let pair = Authority::create()
        .map_err(|error| anyhow!("the certificate authority cannot be created: {error}"))?;
    let at = Files::new(dir, AUTHORITY.0, AUTHORITY.1);
    if at.certificate.exists() || at.key.exists() {
        return Err(Failure::UsageWithHint {
            message: format!("{} already has a certificate authority", dir.display()),
            hint: "a new authority would not accept the existing certificates: choose another directory with --certs"
                .to_owned(),
        });
    }
    at.write(&pair, false)?;
    output.line(&format!("wrote {} and {}", at.certificate.display(), at.key.display()))?;
    output.note("keep ca.key safe: it signs the certificates of new nodes and clients. Nodes do not need it")?;
    Ok(())
}

fn node(dir: &Path, args: &NodeCertArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = &args.node_cert_name;
    if name.is_empty() || name == ROOT || dir.join(format!("client.{name}.crt")).exists() {
        let message = format!(
            "{name:?} cannot be the name in node certificates, because it is empty or belongs to a client: choose \
             another --node-cert-name"
        );
        return Err(Failure::Usage(message));
    }
    let hosts: Vec<_> = args.hosts.iter().map(|text| host(text)).collect::<Result<_, _>>()?;
    let pair = authority(dir)?.node(name, &hosts, args.issue.days);
    let pair = pair.map_err(|error| anyhow!("the certificate cannot be created: {error}"))?;
    issue(dir, &args.issue, "node", &pair, output)
}

/// Normalizes a host for a certificate: removes the brackets of an IPv6 address, or the trailing dot of a
/// name.
fn host(text: &str) -> Result<String, Failure> {
    let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = in_brackets.or(text.strip_suffix('.')).unwrap_or(text);
    if is_host(host) {
        return Ok(host.to_owned());
    }
    // The text may be a URL with a password.
    let shown = text.rsplit('@').next().unwrap_or_default();
    Err(Failure::UsageWithHint {
        message: format!("{shown:?} is not a valid host name or IP address"),
        hint: "give the host of --advertise, such as eu1.example.com or 10.0.0.1, without a port or a scheme, and \
               separate several hosts with spaces"
            .to_owned(),
    })
}

fn client(dir: &Path, args: &ClientCertArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = &args.name;
    let is_fit = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    if name.is_empty() || name.len() > 64 || !name.chars().all(is_fit) {
        let message = format!(
            "{name:?} is not a valid client name: use 1 to 64 letters, digits, '-', '_', '.' and '@'"
        );
        return Err(Failure::Usage(message));
    }
    let of_node = certificates(&dir.join("node.crt")).unwrap_or_default();
    if name == latitude_tls::Options::NODE_NAME || of_node.iter().any(|own| own.name == *name) {
        let message = format!(
            "{name:?} is reserved for nodes: create node certificates with `latitude certs node`"
        );
        return Err(Failure::Usage(message));
    }
    let pair = authority(dir)?.client(name, args.issue.days);
    let pair = pair.map_err(|error| anyhow!("the certificate cannot be created: {error}"))?;
    issue(dir, &args.issue, &format!("client.{name}"), &pair, output)
}

/// Writes a new certificate and its key.
fn issue(
    dir: &Path,
    args: &IssueArgs,
    name: &str,
    pair: &Pair,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let out = args.out.as_deref().unwrap_or(dir);
    let at = Files::new(out, &format!("{name}.crt"), &format!("{name}.key"));
    if at.certificate.exists() && !args.overwrite {
        return Err(Failure::UsageWithHint {
            message: format!("{} already exists", at.certificate.display()),
            hint: "renew it with --overwrite, or write into another directory with --out"
                .to_owned(),
        });
    }
    share_authority(dir, out)?;
    let is_elsewhere = out.canonicalize().ok() != dir.canonicalize().ok();
    if !is_elsewhere && let Ok(replaced) = certificates(&at.certificate) {
        // It stays valid, so `certs revoke` must still find it.
        keep_copy(dir, name, &replaced[0])?;
    }
    at.write(pair, args.overwrite)?;
    let issued = certificates(&at.certificate)?.swap_remove(0);
    if is_elsewhere {
        // The authority may be on a read-only mount.
        if let Err(error) = keep_copy(dir, name, &issued) {
            output.note(&format!(
                "warning: keep the certificate's file for `certs revoke`, because {error:#}"
            ))?;
        }
    }
    let (certificate, key) = (at.certificate.display(), at.key.display());
    output.line(&format!("wrote {certificate} and {key}, valid until {}", issued.expires_text))?;
    Ok(())
}

/// Adds a certificate to the authority's [`copies`].
fn keep_copy(dir: &Path, name: &str, certificate: &Certificate) -> anyhow::Result<()> {
    let copy = dir.join(ISSUED).join(format!("{name}.{}.crt", hex::encode(&certificate.serial)));
    write(&copy, &pem("CERTIFICATE", certificate.der()), 0o644, true)
}

/// Copies ca.crt and ca.crl from `dir` to `out`. Keeps a ca.crt that already contains these authorities: it
/// may be the same file under another path, or also trust a second authority during a rotation.
fn share_authority(dir: &Path, out: &Path) -> Result<(), Failure> {
    let (source, copy) = (dir.join(AUTHORITY.0), out.join(AUTHORITY.0));
    let (ours, theirs) = (certificates(&source)?, certificates(&copy).unwrap_or_default());
    if !ours.iter().all(|authority| theirs.contains(authority)) {
        let key = key_of(dir).ok();
        if key_of(out).is_ok_and(|other| Some(other) != key) {
            return Err(Failure::UsageWithHint {
                message: format!(
                    "{} is the directory of another certificate authority",
                    out.display()
                ),
                hint: "its ca.crt would be replaced: choose another directory with --out"
                    .to_owned(),
            });
        }
        let text: String = ours.iter().map(|of| pem("CERTIFICATE", of.der())).collect();
        write(&copy, &text, 0o644, true)?;
    }
    revoke::share(dir, out, &ours)
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// The sorted paths of the certificates in a directory.
fn files_in(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = fs::read_dir(dir).with_context(|| format!("{} cannot be read", dir.display()))?;
    let paths = entries.filter_map(Result::ok).map(|entry| entry.path());
    let mut paths: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "crt")).collect();
    paths.sort();
    Ok(paths)
}

/// The authority's copies of the certificates that it has replaced, or written elsewhere.
fn copies(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let issued = dir.join(ISSUED);
    if issued.exists() { files_in(&issued) } else { Ok(Vec::new()) }
}

fn list(dir: &Path, output: &mut Output<'_>) -> Result<(), Failure> {
    let paths = [files_in(dir)?, copies(dir)?].concat();
    let revocations = match revoke::lists(dir) {
        Ok(lists) => lists,
        Err(failure) => {
            output.error_line(&format!("error: {failure}"))?;
            Vec::new()
        }
    };
    for path in paths {
        let found = match certificates(&path) {
            Ok(found) => found,
            Err(failure) => {
                output.error_line(&format!("error: {failure}"))?;
                continue;
            }
        };
        for of in found {
            let hosts = if of.hosts.is_empty() {
                String::new()
            } else {
                format!(" ({})", of.hosts.join(", "))
            };
            let is_revoked = revocations.iter().any(|list| list.revokes(&of));
            let state = if is_revoked { "revoked, was valid" } else { "valid" };
            output.line(&format!(
                "{}: {}{hosts}, {state} until {}",
                path.display(),
                of.name,
                of.expires_text
            ))?;
        }
    }
    Ok(())
}

fn certificates(path: &Path) -> Result<Vec<Certificate>, Failure> {
    Ok(Certificate::from_file(path).map_err(anyhow::Error::from)?)
}

fn authority(dir: &Path) -> Result<Authority, Failure> {
    let (certificate, key) = (dir.join(AUTHORITY.0), dir.join(AUTHORITY.1));
    if let Some(path) =
        [&certificate, &key].into_iter().find(|path| matches!(path.try_exists(), Ok(false)))
    {
        return Err(Failure::UsageWithHint {
            message: format!("{} is missing", path.display()),
            hint: "create a certificate authority with `latitude certs init`, or name its directory with --certs"
                .to_owned(),
        });
    }
    let key = key_of(dir).with_context(|| format!("{} cannot be read", key.display()))?;
    let read = Authority::read(certificates(&certificate)?, &key);
    Ok(read.map_err(|error| anyhow!("{} has no usable authority: {error}", dir.display()))?)
}

/// The text of the authority's key in `dir`.
fn key_of(dir: &Path) -> io::Result<String> {
    crate::input::text_file(&dir.join(AUTHORITY.1), 1 << 20)
}

/// The paths of a certificate and its key.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

impl Files {
    fn new(dir: &Path, certificate: &str, key: &str) -> Self {
        Self { certificate: dir.join(certificate), key: dir.join(key) }
    }

    /// Writes both files. Only their owner can read the key.
    fn write(&self, pair: &Pair, overwrite: bool) -> anyhow::Result<()> {
        write(&self.key, &pair.key, 0o600, overwrite)?;
        write(&self.certificate, &pair.certificate, 0o644, overwrite)
    }
}

/// Writes a temporary file and renames it, so that a node never reads a partial file.
fn write(path: &Path, text: &str, mode: u32, overwrite: bool) -> anyhow::Result<()> {
    let failed = || format!("{} cannot be written", path.display());
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(failed)?;
    }
    if !overwrite && path.exists() {
        return Err(anyhow!("it already exists")).with_context(failed);
    }
    let temporary = path.with_extension("new");
    fs::remove_file(&temporary)
        .or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })
        .with_context(failed)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .with_context(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).with_context(failed)?;
    fs::rename(&temporary, path).with_context(failed)
}
