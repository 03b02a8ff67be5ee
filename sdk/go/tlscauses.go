package latitude

import (
	"context"
	"errors"
	"net"
	"regexp"

	"google.golang.org/grpc/credentials"
)

// The first byte of a TLS alert, which a node with certificates sends to a plaintext client.
const tlsAlert = 0x15

var (
	errRevoked   = errors.New("its certificate is revoked: issue a new one")
	errSpeaksTLS = errors.New("the node speaks TLS: add ?ca=FILE to the URL")
)

// tlsCauses translates the errors of crypto/tls, of which gRPC passes on only the text.
var tlsCauses = []struct {
	pattern *regexp.Regexp
	cause   string
}{
	{regexp.MustCompile(`(its certificate is revoked|the node speaks TLS)[^"]*`), "$0"},
	{regexp.MustCompile(`tls: expired certificate`), "it reports that our certificate has expired, or is not valid yet"},
	{regexp.MustCompile(`tls: revoked certificate`), "it reports that our certificate is revoked: issue a new one"},
	{regexp.MustCompile(`tls: (unknown certificate authority|error decrypting message)`),
		"it reports that another authority signed our certificate"},
	{regexp.MustCompile(`tls: access denied`),
		"it refuses the name in our certificate: a client's has one common name, and not the nodes'"},
	{regexp.MustCompile(`tls: unsupported certificate`),
		"it refuses our certificate, which lacks the extended key usage clientAuth"},
	{regexp.MustCompile(`does not look like a TLS handshake`), "it does not speak TLS: is it a node without --certs?"},
	{regexp.MustCompile(`x509: certificate signed by unknown authority`),
		"its certificate is signed by another authority than `ca`, or its file lacks an intermediate certificate"},
	{regexp.MustCompile(`x509: .*current time \S+ is after`), "its certificate has expired, or the clock of this machine is wrong"},
	{regexp.MustCompile(`x509: .*current time \S+ is before`),
		"its certificate is not valid yet: the clock of this machine, or of the one that issued it, is wrong"},
	{regexp.MustCompile(`x509: certificate is valid for (.+), not ([^"]+)`), "its certificate is not for $2, only for $1"},
	{regexp.MustCompile(`x509: (?:cannot validate certificate for|certificate is not valid for any names, but wanted to match) ([^" ]+)`),
		"its certificate is not for $1: issue it with that host"},
}

// tlsCause names the cause of a connection that has failed because of TLS. Any other message stays as it is.
func tlsCause(message string) string {
	for _, known := range tlsCauses {
		if match := known.pattern.FindStringSubmatchIndex(message); match != nil {
			return string(known.pattern.ExpandString(nil, known.cause, message, match))
		}
	}
	return message
}

// plaintext has the credentials of a client without TLS. Its connections detect a node that requires TLS.
type plaintext struct {
	credentials.TransportCredentials
}

func (p plaintext) ClientHandshake(ctx context.Context, name string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return p.TransportCredentials.ClientHandshake(ctx, name, &plainConn{Conn: raw})
}

func (p plaintext) Clone() credentials.TransportCredentials {
	return plaintext{p.TransportCredentials.Clone()}
}

type plainConn struct {
	net.Conn
	hasRead bool
}

func (c *plainConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	if n > 0 && !c.hasRead {
		c.hasRead = true
		if buffer[0] == tlsAlert {
			return 0, errSpeaksTLS
		}
	}
	return n, err
}
