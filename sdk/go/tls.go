package latitude

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
)

// A connection that is in use reads the revocation list this often.
const recheckInterval = time.Second

// tlsFiles names the cluster's CA certificate, the revocation list beside it, and optionally the client's certificate and key.
type tlsFiles struct {
	ca, list, cert, key string
	loaded              atomic.Pointer[tls.Config]
	revoked             atomic.Pointer[revocations]
}

// newTLSFiles returns nil if there is no CA certificate.
func newTLSFiles(ca, cert, key string) (*tlsFiles, error) {
	if ca == "" {
		if cert != "" {
			return nil, invalid("`cert` needs `ca`, the CA certificate of the cluster")
		}
		return nil, nil
	}
	if key == "" {
		key = withExtension(cert, ".key")
	}
	// After a change of the working directory, a relative path would find no list.
	list, err := filepath.Abs(withExtension(ca, ".crl"))
	if err != nil {
		return nil, invalid("cannot find the revocation list of %s: %v", ca, err)
	}
	files := &tlsFiles{ca: ca, list: list, cert: cert, key: key}
	if err := files.load(); err != nil {
		return nil, err
	}
	return files, files.loadList()
}

func withExtension(file, extension string) string {
	return strings.TrimSuffix(file, filepath.Ext(file)) + extension
}

// config reads the files again, so that a new connection uses a renewed certificate.
func (f *tlsFiles) config() *tls.Config {
	_ = f.load() // While the files are unusable, the previous ones stay in force.
	return f.loaded.Load()
}

func (f *tlsFiles) load() error {
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool(), VerifyConnection: f.checkRevocation}
	pem, err := os.ReadFile(f.ca)
	if err != nil {
		return invalid("cannot load the CA certificate: %v", err)
	}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return invalid("cannot load %s: it has no certificate in PEM format", f.ca)
	}
	if f.cert != "" {
		pair, err := tls.LoadX509KeyPair(f.cert, f.key)
		if err != nil {
			return invalid("cannot load %s and %s: %v", f.cert, f.key, err)
		}
		// With config.Certificates, Go would silently omit a certificate of another CA.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	f.loaded.Store(config)
	return nil
}

// checkRevocation runs in each handshake, also if gRPC reconnects by itself, and while a connection is in use.
func (f *tlsFiles) checkRevocation(state tls.ConnectionState) error {
	_ = f.loadList() // While the file is unusable, the previous list stays in force.
	if slices.ContainsFunc(state.PeerCertificates, f.revoked.Load().has) {
		return errRevoked
	}
	return nil
}

func (f *tlsFiles) loadList() error {
	revoked, err := readRevocations(f.list)
	if err != nil {
		return invalid("cannot load %s: %v", f.list, err)
	}
	f.revoked.Store(&revoked)
	return nil
}

// revocable has TLS credentials whose connections fail once their node's certificate is revoked.
type revocable struct {
	credentials.TransportCredentials
	files *tlsFiles
}

func (r revocable) ClientHandshake(ctx context.Context, name string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := r.TransportCredentials.ClientHandshake(ctx, name, raw)
	if err != nil {
		return nil, nil, err
	}
	checked := &revocableConn{Conn: conn, files: r.files, state: info.(credentials.TLSInfo).State, opened: time.Now()}
	return checked, info, nil
}

func (r revocable) Clone() credentials.TransportCredentials {
	return revocable{r.TransportCredentials.Clone(), r.files}
}

type revocableConn struct {
	net.Conn
	files  *tlsFiles
	state  tls.ConnectionState
	opened time.Time
	// The connection's age at its last successful check. Reads and writes run concurrently.
	checkedAt atomic.Int64
}

func (c *revocableConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	if revoked := c.recheck(); revoked != nil {
		return 0, revoked
	}
	return n, err
}

func (c *revocableConn) Write(buffer []byte) (int, error) {
	if revoked := c.recheck(); revoked != nil {
		return 0, revoked
	}
	return c.Conn.Write(buffer)
}

func (c *revocableConn) recheck() error {
	age := time.Since(c.opened)
	if age-time.Duration(c.checkedAt.Load()) < recheckInterval {
		return nil
	}
	if err := c.files.checkRevocation(c.state); err != nil {
		// After a failed write, gRPC waits for the read to fail too.
		_ = c.Conn.Close()
		return err
	}
	c.checkedAt.Store(int64(age))
	return nil
}
