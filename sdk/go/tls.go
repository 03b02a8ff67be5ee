package latitude

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
)

// tlsFiles names the cluster's CA certificate, and optionally the client's certificate and key.
type tlsFiles struct {
	ca, cert, key string
	loaded        atomic.Pointer[tls.Config]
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
		key = strings.TrimSuffix(cert, filepath.Ext(cert)) + ".key"
	}
	files := &tlsFiles{ca: ca, cert: cert, key: key}
	return files, files.load()
}

// config reads the files again, so that a new connection uses a renewed certificate.
func (f *tlsFiles) config() *tls.Config {
	_ = f.load() // While the files are unusable, the previous ones stay in force.
	return f.loaded.Load()
}

func (f *tlsFiles) load() error {
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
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
