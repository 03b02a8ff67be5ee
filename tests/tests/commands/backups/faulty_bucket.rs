//! Buckets with faults that the real test server does not have. They are a mock on loopback.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::super::with_node;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// The first conditional write of each file gets 409.
    Conflicts,
    IgnoresConditions,
    RejectsConditions,
    RejectsSignatures,
    /// Each distinct request is reset once, before it has an effect.
    ResetsRequests,
    /// Each distinct request takes effect, and loses its reply once. A reply with a body loses only that.
    ResetsReplies,
    /// The first write of the first manifest takes effect, and gets no reply.
    StaysSilent,
}

/// The bucket `b`. It cannot delete several files in one request.
#[derive(Default)]
struct Bucket {
    files: BTreeMap<String, Vec<u8>>,
    conflicted: BTreeSet<String>,
    /// The first lines of all requests so far.
    requests: BTreeSet<String>,
    silent: Vec<TcpStream>,
}

impl Bucket {
    async fn serve(mut self, listener: TcpListener, fault: Fault) {
        while let Ok((stream, _)) = listener.accept().await {
            // The client may close a connection without a request.
            drop(self.serve_request(BufReader::new(stream), fault).await);
        }
    }

    async fn serve_request(
        &mut self,
        mut stream: BufReader<TcpStream>,
        fault: Fault,
    ) -> Result<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.unwrap_or("0").parse()?];
        stream.read_exact(&mut body).await?;
        let is_first = self.requests.insert(head.lines().take(1).collect());
        if is_first && fault == Fault::ResetsRequests {
            return Ok(stream.get_ref().set_zero_linger()?);
        }
        let is_manifest = head.starts_with("PUT /b/p/manifests/0000000001");
        let (status, body) = self.reply(&head, body, fault).context("the request is malformed")?;
        // A download that has lost its body is resumed, from its first byte.
        let (status, range) = match head.contains("\nrange: ") {
            true => (206, format!("Content-Range: bytes 0-{}/{}\r\n", body.len() - 1, body.len())),
            false => (status, String::new()),
        };
        let head = format!(
            "HTTP/1.1 {status} -\r\n{range}ETag: \"1\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        match fault {
            Fault::StaysSilent if is_first && is_manifest => self.silent.push(stream.into_inner()),
            Fault::ResetsReplies if is_first && body.is_empty() => {
                stream.get_ref().set_zero_linger()?
            }
            Fault::ResetsReplies if is_first => stream.write_all(head.as_bytes()).await?,
            _ => stream.write_all(&[head.into_bytes(), body].concat()).await?,
        }
        Ok(())
    }

    fn reply(&mut self, head: &str, body: Vec<u8>, fault: Fault) -> Option<(u16, Vec<u8>)> {
        let mut words = head.split(' ');
        let (method, name) = (words.next()?, words.next()?.get("/b/".len()..)?);
        let is_conditional = head.contains("if-none-match: ") && fault != Fault::IgnoresConditions;
        let error =
            |status, code| (status, format!("<Error><Code>{code}</Code></Error>").into_bytes());
        Some(match (method, name.split_once("prefix=")) {
            _ if fault == Fault::RejectsSignatures => error(403, "SignatureDoesNotMatch"),
            _ if is_conditional && fault == Fault::RejectsConditions => {
                error(400, "NotImplemented")
            }
            _ if is_conditional
                && fault == Fault::Conflicts
                && self.conflicted.insert(name.into()) =>
            {
                error(409, "ConditionalRequestConflict")
            }
            _ if is_conditional && self.files.contains_key(name) => {
                error(412, "PreconditionFailed")
            }
            ("PUT", _) => {
                self.files.insert(name.into(), body);
                (200, Vec::new())
            }
            ("DELETE", _) => {
                self.files.remove(name).map_or(error(404, "NoSuchKey"), |_| (204, Vec::new()))
            }
            ("GET", Some((_, prefix))) => {
                (200, self.list(&prefix.replace("%2F", "/")).into_bytes())
            }
            ("GET", None) => {
                self.files.get(name).map_or(error(404, "NoSuchKey"), |file| (200, file.clone()))
            }
            _ => error(400, "NotImplemented"),
        })
    }

    fn list(&self, prefix: &str) -> String {
        let mut rows = String::new();
        for (name, file) in self.files.iter().filter(|(name, _)| name.starts_with(prefix)) {
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            rows +=
                &format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", file.len());
        }
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_survives_or_names_each_fault_of_a_bucket() -> Result<()> {
    with_node("backup-faulty", async |cli, _| {
        cli.ok("put k v").await?;
        for fault in [
            Fault::Conflicts,
            Fault::IgnoresConditions,
            Fault::RejectsConditions,
            Fault::RejectsSignatures,
            Fault::ResetsRequests,
            Fault::ResetsReplies,
            Fault::StaysSilent,
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let endpoint = format!("http://{}", listener.local_addr()?);
            tokio::spawn(Bucket::default().serve(listener, fault));
            let variables = [
                ("AWS_ENDPOINT", &*endpoint),
                ("AWS_METADATA_ENDPOINT", &*endpoint),
                ("AWS_ALLOW_HTTP", "true"),
                ("AWS_ACCESS_KEY_ID", "test\n"),
                ("AWS_SECRET_ACCESS_KEY", "test-only\n"),
            ];
            let cli = cli.with_env(variables.into_iter());
            if fault == Fault::RejectsSignatures {
                let (_, error) = cli.exits(3, "backup create s3://b/p").await?;
                ensure!(error.contains("AWS_SECRET_ACCESS_KEY"), "{error}");
                continue;
            }
            let timeout = if fault == Fault::StaysSilent { "5s" } else { "60s" };
            let create = format!("backup create s3://b/p --full --timeout {timeout}");
            for _ in 0..2 {
                let (_, notes) = cli.exits(0, &create).await?;
                ensure!(
                    notes.contains("conditional writes")
                        == matches!(fault, Fault::IgnoresConditions | Fault::RejectsConditions),
                    "{fault:?}: {notes}"
                );
            }
            ensure!(
                cli.json("backup prune s3://b/p --keep 1ms").await?["chains"] == 1,
                "{fault:?}"
            );
            cli.ok("backup verify s3://b/p").await?;
        }
        Ok(())
    })
    .await
}
