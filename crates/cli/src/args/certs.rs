//! The commands on certificates.

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub(super) const EXAMPLES: &str = "\
Examples:
  On one machine:
    latitude certs init
    latitude certs node
    latitude certs client root
    latitude start --certs certs
    latitude put greeting hello --ca certs/ca.crt --cert certs/client.root.crt

  For nodes on other machines, each with a directory to copy there:
    latitude certs node eu1.example.com 10.0.0.1 --out eu1
    latitude certs node us1.example.com 10.1.0.1 --out us1

  Revoke a certificate whose key was stolen, then copy certs/ca.crl to every node:
    latitude certs revoke certs/client.root.crt";

/// The arguments of `latitude certs`.
#[derive(Args, Debug)]
pub struct CertsArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: CertsCommand,
    /// The directory of the certificate authority
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    pub certs: PathBuf,
}

/// What is done with certificates.
#[derive(Subcommand, Debug)]
pub enum CertsCommand {
    /// Make a certificate authority: ca.crt, and ca.key, which signs all other certificates
    Init,
    /// Make a certificate for a node: node.crt and node.key
    Node(NodeCertArgs),
    /// Make a certificate for a client: client.NAME.crt and client.NAME.key
    ///
    /// `root` may do everything. Any other name needs a user, see `latitude help admin user`.
    Client(ClientCertArgs),
    /// Revoke certificates by adding them to ca.crl
    ///
    /// Copy ca.crl next to the ca.crt of every node. Within two seconds, the node refuses the certificates and closes
    /// their connections. Revoke a certificate before you replace its file with --overwrite.
    Revoke {
        /// The file of a certificate, or the name of a client
        #[arg(value_name = "CERT", required_unless_present = "serial")]
        certificates: Vec<PathBuf>,
        /// Revoke the certificate with this serial number, in hexadecimal
        #[arg(long, value_name = "HEX")]
        serial: Vec<String>,
    },
    /// List certificates with their names and the end of their validity
    List,
}

/// The arguments of `latitude certs node`.
#[derive(Args, Debug)]
pub struct NodeCertArgs {
    /// Names and addresses by which others reach the node; localhost is always among them
    #[arg(value_name = "HOST")]
    pub hosts: Vec<String>,
    /// The common name, as in `latitude start --node-cert-name`
    #[arg(long, value_name = "NAME", default_value = latitude_tls::Options::NODE_NAME)]
    pub node_cert_name: String,
    /// How and where to write it.
    #[command(flatten)]
    pub issue: IssueArgs,
}

/// The arguments of `latitude certs client`.
#[derive(Args, Debug)]
pub struct ClientCertArgs {
    /// The name of the client
    #[arg(value_name = "NAME")]
    pub name: String,
    /// How and where to write it.
    #[command(flatten)]
    pub issue: IssueArgs,
}

/// How and where to write a certificate.
#[derive(Args, Debug)]
pub struct IssueArgs {
    /// Write into DIR, with copies of ca.crt and ca.crl [default: the authority's directory]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// How long it is valid
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
    /// Replace a certificate that exists
    #[arg(long)]
    pub overwrite: bool,
}
