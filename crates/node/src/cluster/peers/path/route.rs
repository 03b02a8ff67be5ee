//! The connections of one path to a peer, from one switch to the next.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_rpc::net::{Connection, Incoming, Net};
use latitude_types::NodeId;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::host::tasks::Tasks;

/// A network that dials one peer on one path. Clones share their state.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) relay: Option<NodeId>,
    /// Cancelled at the next switch: new calls use another route.
    pub(crate) retired: CancellationToken,
    /// Also cancelled then, unless this path still works: the calls in flight fail.
    pub(crate) closed: CancellationToken,
    net: Arc<dyn Net>,
    /// Connections that were dialled ahead of the lanes.
    spares: Arc<Mutex<Vec<oneshot::Receiver<io::Result<Connection>>>>>,
    /// Whether connections fail when the route closes. A lane watches the route itself.
    closes_connections: bool,
}

impl Route {
    pub(super) fn new(relay: Option<NodeId>, net: &Arc<dyn Net>) -> Self {
        Self {
            relay,
            retired: CancellationToken::new(),
            closed: CancellationToken::new(),
            net: Arc::clone(net),
            spares: Arc::default(),
            closes_connections: false,
        }
    }

    /// The same route, with connections that fail when it closes.
    pub(super) fn for_unary_calls(&self) -> Self {
        Self { closes_connections: true, ..self.clone() }
    }

    /// Starts a connection for a later dial. The attempt ends if the route is dropped.
    pub(super) fn add_spare(&self, tasks: &Tasks, address: &str) {
        let ((mut sender, spare), dial) = (oneshot::channel(), self.net.dial(address));
        self.spares.lock().push(spare);
        tasks.spawn("spare connection", async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                connection = dial => drop(sender.send(connection)),
            }
        });
    }

    async fn connect(&self, address: &str) -> io::Result<Connection> {
        let spare = self.spares.lock().pop();
        if let Some(spare) = spare
            && let Ok(Ok(connection)) = spare.await
        {
            return Ok(connection);
        }
        self.net.dial(address).await
    }
}

impl Net for Route {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Connection>> {
        let (route, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let connected = route.closed.run_until_cancelled(route.connect(&address)).await;
            let connection = connected.ok_or_else(path_changed)??;
            if !route.closes_connections {
                return Ok(connection);
            }
            let closed = Box::pin(route.closed.cancelled_owned());
            Ok(Connection::new(UntilClosed { connection, closed }))
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        self.net.listen(address)
    }

    fn reset_stream_duration(&self) -> Option<Duration> {
        self.net.reset_stream_duration()
    }
}

fn path_changed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the path to the node has changed")
}

/// A connection that fails when its route closes.
struct UntilClosed {
    connection: Connection,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl UntilClosed {
    fn open(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Connection>> {
        match self.closed.as_mut().poll(cx) {
            Poll::Ready(()) => Err(path_changed()),
            Poll::Pending => Ok(Pin::new(&mut self.connection)),
        }
    }
}

impl AsyncRead for UntilClosed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for UntilClosed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_shutdown(cx)
    }
}
