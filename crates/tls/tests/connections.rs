//! Real connections with valid, invalid, expired and renewed certificates.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic as tests do")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use latitude_rpc::net::{Connection, Net, Tcp};
use latitude_tls::{Certificate, Files, Options, Tls};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, HandshakeKind, RootCertStore};

/// A certificate authority, with the certificates that it has signed, as files.
struct Authority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// The parameters of a certificate to issue.
struct CertSpec {
    file: &'static str,
    name: &'static str,
    hosts: &'static [&'static str],
    years: (i32, i32),
}

const NODE: CertSpec = CertSpec {
    file: "node",
    name: "node",
    hosts: &["localhost", "127.0.0.1"],
    years: (2020, 2100),
};
const ADA: CertSpec = CertSpec { file: "ada", name: "ada", hosts: &[], years: (2020, 2100) };

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "a test's authority");
        let key = KeyPair::generate().unwrap();
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Writes a certificate and its key.
    fn sign(&self, spec: &CertSpec) {
        self.sign_with(spec, |_| {});
    }

    fn sign_with(&self, spec: &CertSpec, change: fn(&mut CertificateParams)) {
        let hosts: Vec<String> = spec.hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, spec.name);
        params.not_before = date_time_ymd(spec.years.0, 1, 1);
        params.not_after = date_time_ymd(spec.years.1, 1, 1);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.file(spec.file, "key"), key.serialize_pem()).unwrap();
        fs::write(self.file(spec.file, "crt"), certificate.pem()).unwrap();
    }

    /// Opens a `Tls` with the files that were last written for `spec`.
    fn signed(&self, spec: &CertSpec) -> Tls {
        self.end(Some((self.file(spec.file, "crt"), self.file(spec.file, "key"))))
    }

    /// Writes ca.crl with this one certificate.
    fn revoke(&self, spec: &CertSpec) {
        let certificate = Certificate::from_file(&self.file(spec.file, "crt")).unwrap().remove(0);
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: certificate.serial.into(),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        fs::write(self.file("ca", "crl"), list.pem().unwrap()).unwrap();
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.path().join(name).with_extension(extension)
    }

    fn own(&self, spec: &CertSpec) -> Option<(PathBuf, PathBuf)> {
        self.sign(spec);
        Some((self.file(spec.file, "crt"), self.file(spec.file, "key")))
    }

    fn authority(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    fn node(&self, spec: &CertSpec) -> Tls {
        self.end(self.own(spec))
    }

    fn end(&self, own: Option<(PathBuf, PathBuf)>) -> Tls {
        open(&self.authority(), own, false)
    }
}

fn open(authority: &Path, own: Option<(PathBuf, PathBuf)>, allow_plaintext: bool) -> Tls {
    let files = Files { authority: authority.to_path_buf(), own };
    Tls::open(Options { allow_plaintext, ..Options::for_client(files) }).unwrap()
}

/// The first bytes that every client sends, as in gRPC.
const PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// Listens, sends each client its authenticated identity, and then echoes.
async fn serve(server: &impl Net) -> String {
    let (address, mut incoming) = server.listen("127.0.0.1:0").await.unwrap();
    tokio::spawn(async move {
        while let Some(Ok(mut connection)) = incoming.next().await {
            tokio::spawn(async move {
                let mut preface = [0; PREFACE.len()];
                connection.read_exact(&mut preface).await?;
                // A server's first byte over HTTP/2 is zero.
                let greeting = format!("\0{:?}\n", connection.opener());
                connection.write_all(greeting.as_bytes()).await?;
                let (mut from, mut to) = tokio::io::split(connection);
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    });
    address
}

/// Connects. Returns the client's identity as the server reports it, and the connection.
async fn connect(client: &impl Net, address: &str) -> Result<(String, Connection), String> {
    let connected = async {
        let mut connection = client.dial(address).await?;
        connection.write_all(PREFACE).await?;
        connection.flush().await?;
        assert_eq!(connection.read_u8().await?, 0);
        let mut line = String::new();
        loop {
            match connection.read_u8().await? {
                b'\n' => return Ok((line, connection)),
                byte => line.push(byte as char),
            }
        }
    };
    connected.await.map_err(|error: std::io::Error| error.to_string())
}

async fn identity(client: &impl Net, address: &str) -> String {
    connect(client, address).await.unwrap().0
}

async fn refusal(client: &impl Net, address: &str) -> String {
    connect(client, address).await.map(|(identity, _)| identity).unwrap_err()
}

#[tokio::test]
async fn a_server_identifies_nodes_clients_and_anonymous_peers() {
    let authority = Authority::new();
    let server = authority.node(&NODE);
    let address = serve(&server).await;
    assert_eq!(identity(&server, &address).await, "Node");
    let ada = authority.end(authority.own(&ADA));
    assert_eq!(identity(&ada, &address).await, "Client(\"ada\")");
    assert_eq!(identity(&authority.end(None), &address).await, "Anonymous");
}

#[tokio::test]
async fn a_client_reports_the_defect_of_a_servers_certificate() {
    let authority = Authority::new();
    let client = authority.end(None);
    let of = async |spec: CertSpec| {
        let address = serve(&authority.node(&spec)).await;
        refusal(&client, &address).await
    };
    let error = of(CertSpec { years: (2020, 2021), ..NODE }).await;
    assert!(error.contains("its certificate has expired"), "{error}");
    let error = of(CertSpec { years: (2090, 2100), ..NODE }).await;
    assert!(error.contains("not valid yet"), "{error}");
    let error = of(CertSpec { hosts: &["eu1.example"], ..NODE }).await;
    assert!(error.ends_with("is not for 127.0.0.1, only for eu1.example"), "{error}");
    let foreign = serve(&Authority::new().node(&NODE)).await;
    let error = refusal(&client, &foreign).await;
    assert!(error.contains("another authority"), "{error}");
    let error = refusal(&client, &serve(&Tcp).await).await;
    assert!(error.contains("does not speak TLS"), "{error}");
}

#[tokio::test]
async fn a_client_learns_why_its_own_certificate_was_rejected() {
    let authority = Authority::new();
    let address = serve(&authority.node(&NODE)).await;
    let old = authority.end(authority.own(&CertSpec { years: (2020, 2021), ..ADA }));
    let error = refusal(&old, &address).await;
    assert!(error.contains("our certificate has expired"), "{error}");
    let foreign = open(&authority.authority(), Authority::new().own(&ADA), false);
    let error = refusal(&foreign, &address).await;
    assert!(error.contains("another authority signed our certificate"), "{error}");
}

#[tokio::test]
async fn a_clients_certificate_cannot_pass_as_a_node_or_as_root() {
    let authority = Authority::new();
    let node = authority.node(&NODE);
    let address = serve(&node).await;
    node.check_node().unwrap();
    let second_name: fn(&mut CertificateParams) = |params| {
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "ada");
    };
    let for_clients: fn(&mut CertificateParams) =
        |params| params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    for (spec, change, why) in [
        (CertSpec { name: "root", ..ADA }, second_name, "2 common names"),
        (CertSpec { file: "ada", ..NODE }, second_name, "2 common names"),
        (CertSpec { file: "ada", ..NODE }, for_clients, "serverAuth"),
        (CertSpec { name: "node", ..ADA }, |_| {}, "no host name"),
    ] {
        authority.sign_with(&spec, change);
        let client = authority.signed(&spec);
        let error = refusal(&client, &address).await;
        assert!(error.contains("refuses the name in our certificate"), "{why}: {error}");
        let error = client.check_node().unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    // A node does not connect to a server that has a client certificate either.
    let listening = serve(&authority.node(&CertSpec { hosts: NODE.hosts, ..ADA })).await;
    let error = refusal(&node, &listening).await;
    assert!(error.contains("has a name that is not allowed"), "{error}");
}

/// Waits until a connection no longer echoes.
async fn closed(mut connection: Connection) {
    let echoes = async {
        while connection.write_u8(7).await.is_ok() && connection.read_u8().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), echoes).await.unwrap();
}

#[tokio::test]
async fn a_revoked_certificate_loses_its_connections_and_gets_no_new_ones() {
    // Both have the same name, like all authorities of earlier releases.
    let (authority, second) = (Authority::new(), Authority::new());
    let both = [authority.authority(), second.authority()].map(|path| fs::read(path).unwrap());
    fs::write(authority.authority(), both.concat()).unwrap();
    let server = authority.node(&NODE);
    let address = serve(&server).await;
    let ada = authority.end(authority.own(&ADA));
    let (_, connection) = connect(&ada, &address).await.unwrap();
    authority.revoke(&ADA);
    closed(connection).await;
    let error = refusal(&ada, &address).await;
    assert!(error.contains("our certificate is revoked"), "{error}");
    assert_eq!(identity(&authority.end(second.own(&ADA)), &address).await, "Client(\"ada\")");
    assert_eq!(server.warnings(&address), Vec::<String>::new());

    authority.revoke(&NODE);
    let error = refusal(&authority.end(None), &address).await;
    assert!(error.contains("its certificate is revoked"), "{error}");
    server.reload().unwrap();
    assert!(server.warnings(&address).concat().contains("node.crt, which is revoked"));
    // While a new list is only partly written, the previous list stays in force.
    fs::write(authority.file("ca", "crl"), "").unwrap();
    assert!(server.reload().unwrap_err().to_string().contains("ca.crl: it is damaged"));
    assert!(server.warnings(&address).concat().contains("which is revoked"));
}

#[tokio::test]
async fn an_expiry_ends_the_connections_of_a_client_but_not_of_a_node() {
    let authority = Authority::new();
    let address = serve(&authority.node(&CertSpec { file: "server", ..NODE })).await;
    let short_lived: fn(&mut CertificateParams) = |params| {
        let soon = UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(3);
        params.not_after = date_time_ymd(1970, 1, 1) + soon;
    };
    let open = async |spec: &CertSpec| connect(&authority.signed(spec), &address).await.unwrap().1;
    // Grace's file also has a certificate that her chain does not need.
    let grace = CertSpec { file: "grace", name: "grace", ..ADA };
    authority.sign(&grace);
    authority.sign_with(&NODE, short_lived);
    let chain = ["grace", "node"].map(|name| fs::read(authority.file(name, "crt")).unwrap());
    fs::write(authority.file("grace", "crt"), chain.concat()).unwrap();
    let survivors = [open(&NODE).await, open(&grace).await];
    authority.sign_with(&ADA, short_lived);
    let (busy, mut idle) = (open(&ADA).await, open(&ADA).await);

    closed(busy).await;
    tokio::time::timeout(Duration::from_secs(60), idle.read_u8()).await.unwrap().unwrap_err();
    let error = refusal(&authority.signed(&ADA), &address).await;
    assert!(error.contains("our certificate has expired"), "{error}");
    for mut connection in survivors {
        connection.write_u8(7).await.unwrap();
        connection.flush().await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 7);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_reload_is_reported_until_a_later_one_succeeds() {
    let authority = Authority::new();
    let node = authority.node(&NODE);
    let first = node.certificates();
    let roles: Vec<_> = first.iter().map(|of| (of.role, of.subject.as_str())).collect();
    assert_eq!(roles, [("node", "node"), ("authority", "a test's authority")]);

    authority.sign(&CertSpec { file: "node", ..ADA });
    tokio::time::advance(Duration::from_secs(1)).await;
    let warnings = node.warnings("").concat();
    assert!(warnings.contains("cannot be reloaded") && warnings.contains("\"ada\""), "{warnings}");
    assert_eq!(node.certificates(), first);

    authority.sign(&NODE);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(node.warnings(""), Vec::<String>::new());
    assert_ne!(node.certificates()[0].serial, first[0].serial);
}

#[test]
fn a_node_checks_its_certificate_against_an_address() {
    let authority = Authority::new();
    let node = authority.node(&CertSpec { hosts: &["*.db.example", "::1"], ..NODE });
    for address in ["eu1.db.example:7400", "EU1.db.example:1", "[::1]:7400"] {
        node.check_address(address).unwrap();
    }
    let error = node.check_address("10.0.0.1:7400").unwrap_err().to_string();
    assert!(error.contains("is not for 10.0.0.1, only for *.db.example, ::1"), "{error}");
}

/// A resumed session would skip the check of a certificate that has expired since.
#[tokio::test]
async fn every_connection_has_a_full_handshake() {
    let authority = Authority::new();
    let address = serve(&authority.node(&NODE)).await;
    let (certificate, key) = authority.own(&ADA).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.authority()).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    // The library's defaults: this client resumes sessions where it can.
    let client = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let client = TlsConnector::from(Arc::new(client.with_client_auth_cert(chain, key).unwrap()));
    for _ in 0..2 {
        let stream = TcpStream::connect(&address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let mut connection = client.connect(name, stream).await.unwrap();
        connection.write_all(PREFACE).await.unwrap();
        // Session tickets arrive before the first reply.
        connection.read_u8().await.unwrap();
        let (_, session) = connection.get_ref();
        assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test]
async fn renewed_files_apply_to_new_connections_and_close_no_old_ones() {
    let authority = Authority::new();
    let address = serve(&authority.node(&CertSpec { file: "server", ..NODE })).await;
    let client = authority.end(authority.own(&ADA));
    let (_, mut connection) = connect(&client, &address).await.unwrap();
    authority.sign(&CertSpec { name: "grace", ..ADA });
    // The file is damaged, so the previous certificate stays in use.
    fs::write(authority.file("server", "crt"), "-----BEGIN").unwrap();
    let renewed = async {
        while identity(&client, &address).await != "Client(\"grace\")" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), renewed).await.unwrap();
    connection.write_u8(7).await.unwrap();
    connection.flush().await.unwrap();
    assert_eq!(connection.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn plaintext_is_refused_with_a_reason_or_accepted_during_a_migration() {
    let authority = Authority::new();
    let address = serve(&authority.node(&NODE)).await;
    let error = refusal(&Tcp, &address).await;
    assert!(error.contains("speaks TLS"), "{error}");
    let migrating = open(&authority.authority(), authority.own(&NODE), true);
    let address = serve(&migrating).await;
    assert_eq!(identity(&Tcp, &address).await, "Unproven");
    assert_eq!(identity(&migrating, &address).await, "Node");
    assert_eq!(identity(&migrating, &serve(&Tcp).await).await, "Unproven");
}

#[tokio::test]
async fn idle_connections_do_not_block_other_handshakes() {
    let authority = Authority::new();
    let server = authority.node(&NODE);
    let address = serve(&server).await;
    let mut silent = Vec::new();
    for _ in 0..600 {
        silent.push(Tcp.dial(&address).await.unwrap());
    }
    assert_eq!(identity(&server, &address).await, "Node");
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let authority = Authority::new();
    let refused = |own| {
        let files = Files { authority: authority.authority(), own };
        Tls::open(Options::for_client(files)).unwrap_err().to_string()
    };
    let (certificate, key) = authority.own(&ADA).unwrap();
    let (other, _) = authority.own(&NODE).unwrap();
    let error = refused(Some((other, key.clone())));
    assert!(error.contains("ada.key: it does not fit") && error.contains("node.crt"), "{error}");
    let error = refused(Some((key.clone(), key.clone())));
    assert!(error.contains("ada.key: there is no certificate in it"), "{error}");
    let error = refused(Some((certificate.clone(), certificate)));
    assert!(error.contains("ada.crt: there is no private key in it"), "{error}");
    let error = refused(Some((key, "no.key".into())));
    assert!(error.contains("no certificate"), "{error}");
    // An editor has put a byte order mark first.
    let marked = authority.file("marked", "crt");
    let text = ["\u{feff}".as_bytes(), &fs::read(authority.authority()).unwrap()].concat();
    fs::write(&marked, text).unwrap();
    Tls::client(marked, None).unwrap();
    let error = Files::for_node(Path::new("no-such-directory")).unwrap_err().to_string();
    assert!(error.contains("ca.crt: the file is missing: `latitude certs init`"), "{error}");
}

#[tokio::test]
async fn the_name_is_verified_wherever_the_socket_leads() {
    let authority = Authority::new();
    let node = authority.node(&CertSpec { hosts: &["all.test"], ..NODE });
    let address = serve(&node).await;
    for (name, is_valid) in [("all.test:1", true), ("other.test:1", false)] {
        assert_eq!(node.dial_resolved(name, &address).await.is_ok(), is_valid);
        let plain = node.dial_plain(&address).await.unwrap();
        assert_eq!(node.secure(name, plain).await.is_ok(), is_valid);
    }
}

#[tokio::test]
async fn securing_a_connection_never_falls_back_to_plaintext() {
    let authority = Authority::new();
    let lenient = open(&authority.authority(), authority.own(&NODE), true);
    let address = serve(&Tcp).await;
    lenient.dial_resolved("all.test:1", &address).await.unwrap();
    let plain = lenient.dial_plain(&address).await.unwrap();
    lenient.secure(&address, plain).await.unwrap_err();
}
