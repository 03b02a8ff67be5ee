//! The command line of Redis, and the part of its protocol (RESP) that the benchmark needs.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use latitude_testbed::Binary;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::{Commands, data, free_ports};

/// A Redis client. Each has its own connection, because replies arrive in request order.
#[derive(Clone, Debug)]
pub(crate) struct Redis {
    address: String,
    /// `None` before the first request, and after an error.
    stream: Arc<Mutex<Option<BufReader<TcpStream>>>>,
}

/// A RESP reply.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Reply {
    Done,
    Value(Option<Vec<u8>>),
    Refused(String),
}

impl Redis {
    pub(super) fn new(address: &str) -> Self {
        Self { address: address.to_string(), stream: Arc::default() }
    }

    /// Creates another client of the same server.
    pub(crate) fn new_client(&self) -> Self {
        Self::new(&self.address)
    }

    pub(crate) async fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match self.call(&[b"SET", key, value]).await? {
            Reply::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.call(&[b"GET", key]).await? {
            Reply::Value(value) => Ok(value),
            other => Err(unexpected(&other)),
        }
    }

    async fn call(&self, words: &[&[u8]]) -> io::Result<Reply> {
        let mut slot = self.stream.lock().await;
        // Take the stream out until the reply is complete: after a partial reply it cannot be reused.
        let mut stream = match slot.take() {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(&self.address).await?;
                stream.set_nodelay(true)?;
                BufReader::new(stream)
            }
        };
        stream.get_mut().write_all(&command(words)).await?;
        let reply = read(&mut stream).await?;
        *slot = Some(stream);
        Ok(reply)
    }
}

fn unexpected(reply: &Reply) -> io::Error {
    io::Error::other(format!("unexpected reply from Redis: {reply:?}"))
}

fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).into_bytes());
        bytes.extend_from_slice(word);
        bytes.extend(b"\r\n");
    }
    bytes
}

async fn read(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Reply> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let line = line.trim_end();
    match line.split_at_checked(1) {
        Some(("+", _)) => Ok(Reply::Done),
        Some(("$", "-1")) => Ok(Reply::Value(None)),
        Some(("$", length)) => {
            let length: usize = length.parse().map_err(io::Error::other)?;
            let mut value = vec![0; length + 2];
            stream.read_exact(&mut value).await?;
            value.truncate(length);
            Ok(Reply::Value(Some(value)))
        }
        _ => Ok(Reply::Refused(line.to_string())),
    }
}

pub(super) async fn serving(addresses: &[String]) -> Option<String> {
    let address = addresses.first()?;
    // Redis rejects requests while it loads its data.
    Redis::new(address).get(b"any").await.ok()?;
    Some(address.clone())
}

pub(super) fn commands(program: &Path, dir: &Path) -> Result<Commands> {
    let port = free_ports(1)?[0];
    let (port_text, data) = (port.to_string(), data(dir, 0)?.display().to_string());
    // `--save ""` disables snapshots, which leaves only the append-only log.
    let args = ["--bind", "127.0.0.1", "--port", &port_text, "--dir", &data];
    let synced = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
    let command = Binary::new(program).args(args).args(synced);
    Ok((vec![command], vec![format!("127.0.0.1:{port}")]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_arguments_are_length_prefixed() {
        assert_eq!(command(&[b"GET", b"a\r\nb"]), b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n");
    }

    #[tokio::test]
    async fn consecutive_replies_are_parsed() {
        let mut bytes: &[u8] = b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n$0\r\n\r\n-ERR no\r\n$9\r\nshort";
        let value = |value: &[u8]| Reply::Value(Some(value.to_vec()));
        for expected in [
            Reply::Done,
            value(b"a\r\nb"),
            Reply::Value(None),
            value(b""),
            Reply::Refused("-ERR no".into()),
        ] {
            assert_eq!(read(&mut bytes).await.unwrap(), expected);
        }
        assert_eq!(read(&mut bytes).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
