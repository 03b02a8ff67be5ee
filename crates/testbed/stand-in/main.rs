//! A stand-in for `latitude` without a database. It implements the commands that start and query a cluster.
//! Its nodes serve one request per connection: `init`, `status` or `ping`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// A node is live if it answers a ping within this time.
const LIVE_WITHIN: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let flag = |name: &str| {
        let at =
            args.iter().position(|arg| arg == name).unwrap_or_else(|| panic!("missing {name}"));
        args[at + 1].clone()
    };
    match args[0].as_str() {
        "start" => {
            let store = PathBuf::from(flag("--store"));
            fs::write(store.join("args"), args.join("\n")).expect("cannot write to the store");
            let peers = flag("--join").split(',').map(address).collect();
            serve(address(&flag("--listen")), &store, peers).await
        }
        "init" => print_reply(call(address(&flag("--to")), "init").await),
        "admin" => print_reply(call(address(&flag("--to")), "status").await),
        other => panic!("unknown command {other}"),
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("invalid address")
}

#[expect(clippy::print_stdout, reason = "a command-line tool prints to stdout")]
fn print_reply(reply: std::io::Result<String>) -> ExitCode {
    match reply {
        Ok(reply) if !reply.starts_with("error") => {
            println!("{reply}");
            ExitCode::SUCCESS
        }
        reply => {
            eprintln!("{reply:?}");
            ExitCode::FAILURE
        }
    }
}

async fn call(to: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(to).await?;
    stream.write_all(request.as_bytes()).await?;
    stream.shutdown().await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    Ok(reply)
}

async fn serve(listen: SocketAddr, store: &Path, peers: Vec<SocketAddr>) -> ExitCode {
    let listener = TcpListener::bind(listen).await.expect("cannot listen");
    eprintln!("listening on {listen}");
    loop {
        let (mut stream, _) = listener.accept().await.expect("cannot accept");
        let (store, peers) = (store.to_owned(), peers.clone());
        tokio::spawn(async move {
            let mut request = String::new();
            stream.read_to_string(&mut request).await?;
            let reply = match request.as_str() {
                "ping" => "pong".to_owned(),
                "init" if store.join("initialized").exists() => "error: initialized".to_owned(),
                "init" => {
                    fs::write(store.join("initialized"), "")?;
                    "done".to_owned()
                }
                "status" => status(&peers).await,
                other => format!("error: unknown request {other:?}"),
            };
            stream.write_all(reply.as_bytes()).await
        });
    }
}

async fn status(peers: &[SocketAddr]) -> String {
    let mut nodes = Vec::new();
    for peer in peers {
        let live = matches!(timeout(LIVE_WITHIN, call(*peer, "ping")).await, Ok(Ok(reply)) if reply == "pong");
        nodes.push(format!(r#"{{"live": {live}}}"#));
    }
    format!(r#"{{"nodes": [{}]}}"#, nodes.join(", "))
}
