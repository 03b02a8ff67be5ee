//! A network for the SDK that loses replies.
//!
//! ```text
//!   request ─▶ the node applies it ─▶ reply ─╳ the connection breaks, and that node cannot be dialled for a moment
//! ```

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use latitude_rpc::net::{Connection, Incoming, Net};
use tokio::io::{AsyncRead, ReadBuf, ReadHalf};
use tokio::time::Instant;

/// How long a node cannot be dialled after a lost reply, so that the retry goes to another one.
const REFUSED_FOR: Duration = Duration::from_millis(200);

type Pending<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// A network that can drop replies. Clones share their state.
#[derive(Clone)]
pub(crate) struct LossyNet {
    inner: Arc<dyn Net>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    lose_every: Option<u64>,
    arrived: u64,
    /// When a reply from each address was last lost.
    lost: BTreeMap<String, Instant>,
}

impl LossyNet {
    pub(crate) fn over(inner: Arc<dyn Net>) -> Self {
        Self { inner, state: Arc::default() }
    }

    /// Drops one in every `count` incoming reads, and breaks its connection. `None` drops nothing.
    pub(crate) fn lose_every(&self, count: Option<u64>) {
        self.lock().lose_every = count;
    }

    fn loses(&self, address: &str) -> bool {
        let mut state = self.lock();
        state.arrived += 1;
        let is_lost = state.lose_every.is_some_and(|count| state.arrived >= count);
        if is_lost {
            state.arrived = 0;
            state.lost.insert(address.to_owned(), Instant::now());
        }
        is_lost
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Net for LossyNet {
    fn dial(&self, address: &str) -> Pending<Connection> {
        let is_refused = self.lock().lost.get(address).is_some_and(|at| at.elapsed() < REFUSED_FOR);
        let (net, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            if is_refused {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (from, to) = tokio::io::split(net.inner.dial(&address).await?);
            Ok(Connection::new(tokio::io::join(Reader { from: Some(from), net, address }, to)))
        })
    }

    fn listen(&self, address: &str) -> Pending<(String, Incoming)> {
        self.inner.listen(address)
    }
}

struct Reader {
    /// `None` once a reply is lost.
    from: Option<ReadHalf<Connection>>,
    net: LossyNet,
    address: String,
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(from) = &mut self.from {
            let before = buf.filled().len();
            ready!(Pin::new(from).poll_read(cx, buf))?;
            if !self.net.loses(&self.address) {
                return Poll::Ready(Ok(()));
            }
            buf.set_filled(before);
            self.from = None;
        }
        Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
    }
}

#[cfg(test)]
mod tests {
    use latitude_rpc::net::Tcp;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_request_arrives_and_its_reply_does_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let net = LossyNet::over(Arc::new(Tcp));
        let mut client = net.dial(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        for (every, reply) in [(None, Some(2)), (Some(1), None)] {
            net.lose_every(every);
            client.write_u8(1).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 1);
            server.write_u8(2).await.unwrap();
            assert_eq!(client.read_u8().await.ok(), reply);
        }
    }
}
