//! An established TLS connection. It ends when the other end's certificate is revoked or its authority is removed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use latitude_rpc::net::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};

use crate::configs::Configs;
use crate::explain::explained;
use crate::net::Inner;
use crate::reload::CHECK_INTERVAL;

/// A TLS stream that also explains read errors: with TLS 1.3, a client learns only from its first read that
/// its certificate was rejected.
pub(crate) struct Stream<S> {
    io: TlsStream<S>,
    inner: Arc<Inner>,
    /// The name that was dialed; `None` for an accepted connection.
    server: Option<ServerName<'static>>,
    /// Certificates are verified as of this time, so that expiry and renewal close no connection.
    opened: UnixTime,
    verified_by: Arc<Configs>,
    checked_at: Instant,
}

impl<S: Io> Stream<S> {
    pub(crate) fn new(
        io: impl Into<TlsStream<S>>,
        inner: Arc<Inner>,
        server: Option<ServerName<'static>>,
        verified_by: Arc<Configs>,
    ) -> Self {
        let (opened, checked_at) = (UnixTime::now(), Instant::now());
        Self { io: io.into(), inner, server, opened, verified_by, checked_at }
    }

    /// Verifies the other end's certificate again if the files have changed.
    fn check(&mut self) -> io::Result<()> {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }
        let configs = self.inner.reloader.configs();
        if !Arc::ptr_eq(&configs, &self.verified_by) {
            let chain = self.io.get_ref().1.peer_certificates().unwrap_or_default();
            let verified = configs.verifier.verify(chain, self.server.as_ref(), self.opened);
            verified.map_err(|error| explained(io::Error::other(error)))?;
            self.verified_by = configs;
        }
        self.checked_at = Instant::now();
        Ok(())
    }
}

impl<S: Io> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        Poll::Ready(read.map_err(explained))
    }
}

impl<S: Io> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
