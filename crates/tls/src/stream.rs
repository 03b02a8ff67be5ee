//! An established TLS connection. It ends when the other end's certificate is revoked or its authority is removed.
//! A client's connection also ends when its certificate expires.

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
use crate::expiry::Expiry;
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
    /// Changed files verify the certificate as of this time, so that a node's missed renewal closes no connection.
    valid_at: UnixTime,
    expiry: Option<Expiry>,
    /// The time at which a part of the chain was found to be expired. It stays set if that has ended the connection.
    expired: Option<UnixTime>,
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
        let (valid_at, checked_at) = (UnixTime::now(), Instant::now());
        Self {
            io: io.into(),
            inner,
            server,
            valid_at,
            expiry: None,
            expired: None,
            verified_by,
            checked_at,
        }
    }

    /// Makes reads and writes fail once the other end's certificate has expired.
    pub(crate) fn ending_at_expiry(self) -> Self {
        let expiry = self.io.get_ref().1.peer_certificates().map(Expiry::of);
        Self { expiry, ..self }
    }

    fn verify(&self, configs: &Configs, at: UnixTime) -> io::Result<()> {
        let chain = self.io.get_ref().1.peer_certificates().unwrap_or_default();
        let verified = configs.verifier.verify(chain, self.server.as_ref(), at);
        verified.map_err(|error| explained(io::Error::other(error)))
    }

    /// Verifies the other end's certificate again if a part of its chain has expired, or if the files have changed.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let (None, Some(expiry)) = (self.expired, &mut self.expiry) {
            self.expired = expiry.poll(cx);
        }
        if let Some(at) = self.expired {
            // The chain may be valid without the expired certificate.
            self.verify(&self.verified_by, at)?;
            (self.valid_at, self.expired) = (at, None);
        }
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }
        let configs = self.inner.reloader.configs();
        if !Arc::ptr_eq(&configs, &self.verified_by) {
            self.verify(&configs, self.valid_at)?;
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
        self.check(cx)?;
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
        self.check(cx)?;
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
        self.check(cx)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
