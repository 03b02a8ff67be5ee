use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::routing::get;
use futures::stream;
use latitude_rpc::net::{Identity, Progress};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::*;
use crate::api::connections::Connections;
use crate::auth::access::Remote;

const SECOND: Duration = Duration::from_secs(1);
const HTTP1_REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";

// The types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

/// Serves one connection, whose socket buffers 1 MiB. Returns the client's end.
fn connect(connections: &Arc<Connections>, routes: Router) -> DuplexStream {
    let (client, socket) = duplex(1 << 20);
    let incoming = stream::iter([Ok(net::Connection::new(socket))]).chain(stream::pending());
    tokio::spawn(serve(connections.accept(incoming.boxed()), routes, std::future::pending()));
    client
}

/// A server whose response takes all watches of ada, sends `backlog` bytes, and stays open.
fn watch_server(backlog: usize) -> (Arc<Connections>, DuplexStream) {
    let connections = Arc::new(Connections::new(8, 1 << 10));
    let watches = Arc::clone(&connections.watches);
    let watch = move |Extension(connection): Extension<Connection>| async move {
        let slot = watches.assign_slot(&connection, Some("ada"), usize::MAX).unwrap();
        let end = stream::once(async move {
            let _slot = slot;
            std::future::pending().await
        });
        Body::from_stream(stream::iter([Ok::<_, Infallible>(vec![0_u8; backlog])]).chain(end))
    };
    let client = connect(&connections, Router::new().route("/", get(watch)));
    (connections, client)
}

/// Whether ada can open another watch at each of these seconds. The first watch must stay open.
async fn has_room_at<const N: usize>(connections: &Connections, seconds: [u32; N]) -> [bool; N] {
    let (began, mut has_room) = (Instant::now(), [false; N]);
    let remote = Remote::new(Identity::Unproven, "".into());
    let other = Connection::new(99, remote, Progress::default(), connections.budget());
    for (has_room, second) in has_room.iter_mut().zip(seconds) {
        sleep_until(began + second * SECOND).await;
        assert_eq!(connections.watches.count(), 1, "after {second} s");
        *has_room = connections.watches.assign_slot(&other, Some("ada"), 1).is_ok();
    }
    has_room
}

async fn send_frame(client: &mut DuplexStream, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let len = (payload.len() as u32).to_be_bytes();
    let frame = [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
    client.write_all(&frame).await.unwrap();
}

/// Sends `GET /` with windows of 16 MiB.
async fn send_http2_request(client: &mut DuplexStream) {
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    send_frame(client, SETTINGS, 0, 0, &[0, 4, 1, 0, 0, 0]).await;
    send_frame(client, WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]).await;
    send_frame(client, HEADERS, 5, 1, &[0x82, 0x86, 0x84, 0x01, 1, b'a']).await;
}

/// Reads at 200 kbit/s and answers pings, but sends none. Returns the bytes of the response within `time`.
async fn read_http2(client: &mut DuplexStream, time: Duration) -> usize {
    let mut received = 0;
    let read = async {
        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; len as usize];
            client.read_exact(&mut payload).await.unwrap();
            sleep(len * Duration::from_micros(40)).await;
            match head[3] {
                DATA => received += payload.len(),
                PING => send_frame(client, PING, 1, 0, &payload).await,
                _ => {}
            }
        }
    };
    let _: Result<(), _> = timeout(time, read).await;
    received
}

#[tokio::test(start_paused = true)]
async fn an_idle_http1_connection_outlasts_that_of_a_proxy() {
    let mut client = connect(&Arc::new(Connections::new(8, 1 << 10)), Router::new());
    let (began, mut response) = (Instant::now(), String::new());
    client.write_all(HTTP1_REQUEST).await.unwrap();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    assert_eq!(began.elapsed().as_secs(), 75);
}

#[tokio::test(start_paused = true)]
async fn a_dead_http2_watcher_makes_room_before_it_is_closed() {
    let (connections, mut client) = watch_server(1);
    send_http2_request(&mut client).await;
    assert_eq!(has_room_at(&connections, [12, 14, 29]).await, [false, true, true]);
    sleep(2 * SECOND).await;
    assert_eq!(connections.watches.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_http2_watcher_that_only_answers_pings_counts() {
    let (connections, mut client) = watch_server(1);
    send_http2_request(&mut client).await;
    let has_room = has_room_at(&connections, [14, 19, 29, 59]);
    assert_eq!(tokio::join!(has_room, read_http2(&mut client, 60 * SECOND)), ([false; 4], 1));
}

#[tokio::test(start_paused = true)]
async fn an_http1_watcher_counts_although_it_sends_nothing() {
    let (connections, mut client) = watch_server(1);
    client.write_all(HTTP1_REQUEST).await.unwrap();
    assert_eq!(has_room_at(&connections, [1, 14, 120]).await, [false; 3]);
}

/// The first ping waits 36 s behind the backlog.
#[tokio::test(start_paused = true)]
async fn a_watcher_on_a_thin_link_stays_open_and_counts_again_once_it_answers() {
    let (connections, mut client) = watch_server(900_000);
    send_http2_request(&mut client).await;
    let has_room = has_room_at(&connections, [12, 14, 35, 38, 59]);
    let (has_room, received) = tokio::join!(has_room, read_http2(&mut client, 60 * SECOND));
    assert_eq!((has_room, received), ([false, true, true, false, false], 900_000));
}

/// The paused clock advances only when no task can run, so gathered bytes would wait for the first ping.
#[tokio::test(start_paused = true)]
async fn the_gathered_frames_of_many_watches_wait_for_no_timer() {
    let connections = Arc::new(Connections::new(8, 1 << 20));
    let watches = Arc::clone(&connections.watches);
    let watch = move |Extension(connection): Extension<Connection>| async move {
        let slots = [(); 8].map(|()| watches.assign_slot(&connection, None, 1).unwrap());
        Body::from_stream(stream::unfold(slots, |slots| async {
            sleep(SECOND).await;
            Some((Ok::<_, Infallible>(vec![0_u8; 300]), slots))
        }))
    };
    let mut client = connect(&connections, Router::new().route("/", get(watch)));
    send_http2_request(&mut client).await;
    assert_eq!(read_http2(&mut client, SECOND + SECOND / 2).await, 300);
    assert_eq!(read_http2(&mut client, SECOND).await, 300);
}
