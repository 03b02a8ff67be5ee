//! A link: a TCP proxy with the latency and the faults of a wide-area network.
//!
//! ```text
//!   client ── forth ─▶ target        the client connects to the link's address; for each such
//!          ◀─ back ───               connection, the link opens one to the target
//! ```
//!
//! The kernel accepts a connection to the link immediately, so the link simulates the handshake. It connects
//! to the target after one latency, for the SYN, and reads the first byte after another latency, for the
//! SYN-ACK. The first reply on a new connection therefore takes two round trips, as on a real network.
//!
//! HAZARD: a client may abandon a connection that hangs during a cut. A real network would deliver none of
//! its bytes. Here the kernel has accepted them, so they arrive after the heal as a very late request.
//! Servers must tolerate such requests anyway.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Barrier, Notify, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use crate::line::{Bandwidth, Line};
use crate::pipe::{Broken, Pipe};
use crate::way::{Shaper, Way, WayCounts};

/// The polling interval for the close of a stranded connection.
const CLOSED_POLL: Duration = Duration::from_millis(20);

/// The options of a link.
#[derive(Clone, Debug)]
pub struct LinkOptions {
    /// The address that clients connect to. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// The address that the link connects to.
    pub target: SocketAddr,
    /// The maximum number of bytes in flight or buffered, per connection and direction. A sender blocks at
    /// this limit. The minimum is one chunk, slightly more than 64 KiB; a smaller value is rounded up.
    pub in_flight_max: usize,
    /// The seed for jitter.
    pub seed: u64,
}

impl LinkOptions {
    /// A link to `target` from any free loopback port, with a buffer of 64 MiB in each direction.
    pub fn to(target: SocketAddr) -> Self {
        Self { listen: (Ipv4Addr::LOCALHOST, 0).into(), target, in_flight_max: 64 << 20, seed: 0 }
    }
}

/// A handle of a link. The link closes, with its connections, when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Link {
    core: Arc<Core>,
    _accepting: Arc<AbortOnDrop>,
}

/// Connections and bytes of a link since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkCounts {
    /// Connections accepted.
    pub connections: u64,
    /// Accepted connections that have not ended.
    pub connections_open: u64,
    /// Bytes from clients to the target.
    pub forth: WayCounts,
    /// Bytes from the target to clients.
    pub back: WayCounts,
}

#[derive(Debug)]
struct Core {
    address: SocketAddr,
    options: LinkOptions,
    forth: Way,
    back: Way,
    /// The number of resets. Every connection ends when it changes.
    resets: watch::Sender<u64>,
    /// The number of calls of [`Link::strand`]. Every connection stops forwarding when it changes.
    strandings: watch::Sender<u64>,
    accepted: AtomicU64,
    ended: AtomicU64,
}

#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Link {
    /// Opens a link with zero latency and unlimited bandwidth.
    ///
    /// # Errors
    /// If it cannot listen on `options.listen`.
    pub async fn open(options: LinkOptions) -> io::Result<Self> {
        Self::open_on(options, Line::default(), Line::default()).await
    }

    /// Opens a link on lines that other links may share.
    pub(crate) async fn open_on(options: LinkOptions, forth: Line, back: Line) -> io::Result<Self> {
        let listener = TcpListener::bind(options.listen).await?;
        let core = Arc::new(Core {
            address: listener.local_addr()?,
            options,
            forth: Way::new(forth),
            back: Way::new(back),
            resets: watch::Sender::new(0),
            strandings: watch::Sender::new(0),
            accepted: AtomicU64::new(0),
            ended: AtomicU64::new(0),
        });
        let accepting = tokio::spawn(accept(listener, core.clone()));
        Ok(Self { core, _accepting: Arc::new(AbortOnDrop(accepting)) })
    }

    /// The address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.core.address
    }

    /// The address that the link connects to.
    pub fn target(&self) -> SocketAddr {
        self.core.options.target
    }

    /// The direction from the client to the target, which carries requests.
    pub fn forth(&self) -> &Way {
        &self.core.forth
    }

    /// The direction from the target to the client, which carries replies.
    pub fn back(&self) -> &Way {
        &self.core.back
    }

    /// Sets the latency of each direction to half of `round_trip`.
    pub fn set_round_trip(&self, round_trip: Duration) {
        let latency = round_trip / 2;
        self.core.forth.set_latency(latency);
        self.core.back.set_latency(round_trip - latency);
    }

    /// Sets the [bandwidth](Way::set_bandwidth) of each direction.
    pub fn set_bandwidth(&self, bandwidth: Bandwidth) {
        self.core.forth.set_bandwidth(bandwidth);
        self.core.back.set_bandwidth(bandwidth);
    }

    /// Cuts both directions.
    pub fn cut(&self) {
        self.core.forth.cut();
        self.core.back.cut();
    }

    /// Heals both directions.
    pub fn heal(&self) {
        self.core.forth.heal();
        self.core.back.heal();
    }

    /// Resets (RST) both ends of every open connection immediately, even during a cut. Bytes in flight are
    /// lost, even if the cut is healed right afterwards.
    pub fn reset(&self) {
        self.core.forth.discard_in_flight();
        self.core.back.discard_in_flight();
        self.core.resets.send_modify(|resets| *resets += 1);
    }

    /// Turns every open connection into a permanent black hole: it stays open at both ends, but forwards
    /// neither data nor a close. New connections are not affected. This simulates the time after a long
    /// partition, when TCP retransmits only minutes later, or a middlebox that has dropped the connection's
    /// state.
    pub fn strand(&self) {
        self.core.strandings.send_modify(|strandings| *strandings += 1);
    }

    /// Returns the counters. A stranded connection counts as open until both ends have closed it.
    pub fn counts(&self) -> LinkCounts {
        let ended = self.core.ended.load(Ordering::Acquire);
        let connections = self.core.accepted.load(Ordering::Acquire);
        LinkCounts {
            connections,
            connections_open: connections - ended,
            forth: self.core.forth.counts(),
            back: self.core.back.counts(),
        }
    }
}

async fn accept(listener: TcpListener, core: Arc<Core>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((client, _)) => {
                let number = core.accepted.fetch_add(1, Ordering::Release);
                // Subscribe before the connection is visible to others, so that it misses no fault.
                let faults = Faults {
                    resets: core.resets.subscribe(),
                    strandings: core.strandings.subscribe(),
                };
                let shapers = (core.forth.shaper(), core.back.shaper());
                connections.spawn(connection(core.clone(), client, number, shapers, faults));
            }
            Err(error) => {
                // The usual cause is a lack of file descriptors, so retry after a pause.
                tracing::warn!(%error, link = %core.address, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

/// The faults that a link signals to a connection.
struct Faults {
    resets: watch::Receiver<u64>,
    strandings: watch::Receiver<u64>,
}

async fn connection(
    core: Arc<Core>,
    mut client: TcpStream,
    number: u64,
    shapers: (Shaper, Shaper),
    mut faults: Faults,
) {
    let _counted = CountEnd(&core.ended);
    let mut target = None;
    let ended = tokio::select! {
        ended = Box::pin(proxy(&core, &mut client, &mut target, number, shapers)) => Some(ended),
        _ = faults.resets.changed() => Some(Err(Broken)),
        _ = faults.strandings.changed() => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => tokio::select! {
            () = both_closed(&client, target.as_ref()) => Ok(()),
            _ = faults.resets.changed() => Err(Broken),
        },
    };
    if ended.is_err() {
        // Closing a socket with zero linger sends RST. Setting it fails only if the socket is dead.
        client.set_zero_linger().ok();
        if let Some(target) = &target {
            target.set_zero_linger().ok();
        }
    }
    // Close the sockets before the end is counted.
    drop((client, target));
}

/// Waits until both ends of a stranded connection have closed it. Their data is not read. It fills their
/// buffers, like data that is never acknowledged.
async fn both_closed(client: &TcpStream, target: Option<&TcpStream>) {
    for end in [Some(client), target].into_iter().flatten() {
        // A socket with unread bytes is always readable, so poll for its close.
        while !end.ready(Interest::READABLE).await.is_ok_and(|ready| ready.is_read_closed()) {
            tokio::time::sleep(CLOSED_POLL).await;
        }
    }
}

struct CountEnd<'a>(&'a AtomicU64);

impl Drop for CountEnd<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Release);
    }
}

async fn proxy(
    core: &Core,
    client: &mut TcpStream,
    target: &mut Option<TcpStream>,
    number: u64,
    (mut forth, mut back): (Shaper, Shaper),
) -> Result<(), Broken> {
    let mut seeds = SmallRng::seed_from_u64(core.options.seed ^ number.rotate_left(32));
    forth.wait_for_arrival(Instant::now(), seeds.random()).await;
    let connected = TcpStream::connect(core.options.target).await;
    // The SYN-ACK or the RST travels back.
    back.wait_for_arrival(Instant::now(), seeds.random()).await;
    let target = target.insert(connected.map_err(|_| Broken)?);
    client.set_nodelay(true).map_err(|_| Broken)?;
    target.set_nodelay(true).map_err(|_| Broken)?;

    let (client_gone, target_gone) = (Notify::new(), Notify::new());
    let both_ended = Barrier::new(2);
    let (from_client, to_client) = client.split();
    let (from_target, to_target) = target.split();
    let forth = Pipe {
        shaper: forth,
        sender: from_client,
        receiver: to_target,
        sender_gone: &client_gone,
        receiver_gone: &target_gone,
        both_ended: &both_ended,
        capacity: core.options.in_flight_max,
        rng: SmallRng::from_rng(&mut seeds),
    };
    let back = Pipe {
        shaper: back,
        sender: from_target,
        receiver: to_client,
        sender_gone: &target_gone,
        receiver_gone: &client_gone,
        both_ended: &both_ended,
        capacity: core.options.in_flight_max,
        rng: SmallRng::from_rng(&mut seeds),
    };
    tokio::try_join!(forth.forward(), back.forward())?;
    Ok(())
}
