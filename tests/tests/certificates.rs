//! `latitude certs`, and how running nodes use its files.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use latitude_client::{Client, Tls};
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::single::Single;
use tempfile::TempDir;

/// A working directory with an authority in `certs`.
struct WorkDir(TempDir);

impl WorkDir {
    fn new() -> Result<Self> {
        let workdir = Self(tempfile::tempdir()?);
        workdir.run("certs init")?;
        Ok(workdir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a command line. Returns its stdout, or fails with its stderr.
    fn run(&self, line: &str) -> Result<String> {
        let ran = Cli::new(&[], self.0.path()).run_blocking(line, b"")?;
        ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        Ok(String::from_utf8(ran.stdout)?)
    }

    fn refuses(&self, line: &str, why: &str) -> Result<()> {
        let error = self.run(line).err().with_context(|| format!("`{line}` succeeded"))?;
        ensure!(error.to_string().contains(why), "{line}: {error}");
        Ok(())
    }

    /// Starts a node with the certificates in `dir`.
    fn node(&self, dir: &str, flags: &[&str]) -> Result<Single> {
        let certs = self.path(dir).display().to_string();
        let flags = [&["--certs", certs.as_str()][..], flags].concat();
        Single::start(&self.path(&format!("{dir}-store")), Single::free_address()?, &flags)
    }

    /// A client with the files of root in `dir`.
    fn root(&self, dir: &str, node: &Single) -> Result<Client> {
        let file = |name: &str| self.path(dir).join(name);
        let own = (file("client.root.crt"), file("client.root.key"));
        let tls = Tls::client(file("ca.crt"), Some(own))?;
        Ok(Client::builder().seeds([node.address().to_string()]).tls(tls).timeout(TIMEOUT).build())
    }
}

#[test]
fn a_name_revokes_the_certificates_that_were_written_elsewhere() -> Result<()> {
    let workdir = WorkDir::new()?;
    for name in ["ada", "ada", "ada.b"] {
        workdir.run(&format!("certs client {name} --out laptop"))?;
        fs::remove_dir_all(workdir.path("laptop"))?;
    }
    workdir.run("certs revoke ada")?;
    let listed = workdir.run("certs list")?;
    ensure!(
        listed.matches(": ada, revoked").count() == 2 && listed.contains(": ada.b, valid"),
        "{listed}"
    );
    Ok(())
}

#[test]
fn a_replaced_certificate_can_still_be_revoked() -> Result<()> {
    let workdir = WorkDir::new()?;
    for line in ["client ada", "client ada --overwrite", "node", "node --overwrite", "revoke ada"] {
        workdir.run(&format!("certs {line}"))?;
    }
    let listed = workdir.run("certs list")?;
    ensure!(listed.matches(": ada, revoked").count() == 2, "{listed}");
    let replaced = listed.lines().find(|line| line.starts_with("certs/issued/node."));
    let (file, _) = replaced.and_then(|line| line.split_once(':')).context("it has no copy")?;
    workdir.run(&format!("certs revoke {file}"))?;
    let listed = workdir.run("certs list")?;
    ensure!(listed.matches(", revoked").count() == 3, "{listed}");
    Ok(())
}

#[test]
fn no_command_damages_an_authority() -> Result<()> {
    let workdir = WorkDir::new()?;
    workdir.run("certs init --certs other")?;
    let read = || {
        anyhow::Ok([
            fs::read(workdir.path("certs/ca.crt"))?,
            fs::read(workdir.path("other/ca.crt"))?,
        ])
    };
    let before = read()?;
    std::os::unix::fs::symlink("certs", workdir.path("link"))?;
    for out in ["./certs", "certs/../certs", "link"] {
        workdir.run(&format!("certs client ada --overwrite --out {out}"))?;
        workdir.run(&format!("certs node --overwrite --out {out}"))?;
    }
    workdir.refuses("certs client ada --out other", "another certificate authority")?;
    ensure!(read()? == before);
    fs::copy(workdir.path("other/ca.key"), workdir.path("certs/ca.key"))?;
    workdir.refuses("certs client bob", "ca.key belongs to no certificate")
}

#[test]
fn a_certificate_has_usable_names_and_identifies_its_authority() -> Result<()> {
    let workdir = WorkDir::new()?;
    for host in
        ["", "eu1:7400", "https://eu1", "eu1,us1", "0.0.0.0", "[::]", "10.0.0.256", "*", "*.com"]
    {
        workdir.refuses(&format!("certs node eu1 {host}"), "not a valid host name")?;
    }
    workdir
        .refuses("certs node --node-cert-name root", "cannot be the name in node certificates")?;
    workdir.refuses("certs client node", "reserved for nodes")?;
    workdir.run("certs node eu1.example.com. *.db.example.com [fd00::1] 10.0.0.1")?;
    let listed = workdir.run("certs list")?;
    ensure!(listed.contains("(eu1.example.com, *.db.example.com, fd00::1, 10.0.0.1, "), "{listed}");

    workdir.run("certs client ada")?;
    const AUTHORITY_KEY_IDENTIFIER: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x23];
    for file in ["certs/node.crt", "certs/client.ada.crt"] {
        let text = fs::read_to_string(workdir.path(file))?;
        let der = STANDARD
            .decode(text.lines().filter(|line| !line.starts_with('-')).collect::<String>())?;
        ensure!(der.windows(5).any(|bytes| bytes == AUTHORITY_KEY_IDENTIFIER), "{file}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_says_that_its_certificate_is_revoked() -> Result<()> {
    let workdir = WorkDir::new()?;
    for line in ["node", "client root", "client root --out stolen"] {
        workdir.run(&format!("certs {line}"))?;
    }
    let node = workdir.node("certs", &[])?;
    let root = workdir.root("certs", &node)?;
    eventually("the node serves", async || Ok(root.keyspace("default").put("k", "v").await?))
        .await?;
    let login = "--ca stolen/ca.crt --cert stolen/client.root.crt";
    let mut watch = Cli::new(&[node.address()], workdir.0.path())
        .spawn(&format!("watch k --initial {login}"))?;
    watch.line().await?;

    workdir.run("certs revoke stolen/client.root.crt")?;
    let note = watch.note("stalled: ").await?;
    ensure!(note.contains("our certificate is revoked"), "{note}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_refused_for_root_and_for_a_node() -> Result<()> {
    let workdir = WorkDir::new()?;
    for line in ["node --out eu1", "node --out us1", "client root", "client root --out stolen"] {
        workdir.run(&format!("certs {line}"))?;
    }
    let node = workdir.node("eu1", &[])?;
    let (root, thief) = (workdir.root("certs", &node)?, workdir.root("stolen", &node)?);
    eventually("the node serves", async || Ok(thief.keyspace("default").put("k", "v").await?))
        .await?;

    workdir.run("certs init --certs other")?;
    workdir.refuses("certs revoke eu1/node.crt --certs other", "did not sign")?;
    workdir.refuses("certs revoke certs/ca.crt", "the authority itself")?;
    workdir.refuses("certs revoke nobody", "neither a file nor a client")?;
    workdir.run("certs revoke stolen/client.root.crt")?;
    workdir.run("certs revoke us1/node.crt")?;
    // `--out` also copies the revocation list.
    workdir.run("certs client ada --out eu1")?;
    eventually("the thief's open connection ends", async || {
        let error = thief.admin().nodes().await.err().context("the thief is served")?;
        ensure!(error.message.contains("our certificate is revoked"), "{error}");
        ensure!(error.has_remedy, "{error:?}");
        Ok(())
    })
    .await?;
    root.keyspace("default").get("k").await?;

    let joiner = workdir.node("us1", &["--join", &node.address().to_string()])?;
    eventually("the revoked node logs why it cannot join", async || {
        let log = joiner.output()?;
        ensure!(log.contains("cannot join") && log.contains("certificate is revoked"), "{log}");
        Ok(())
    })
    .await?;
    ensure!(root.admin().nodes().await?.len() == 1);

    workdir.run("certs revoke root")?;
    let listed = workdir.run("certs list")?;
    ensure!(listed.contains("client.root.crt: root, revoked"), "{listed}");
    node.stop().await
}
