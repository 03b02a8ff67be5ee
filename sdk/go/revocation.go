package latitude

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"math/big"
	"os"
	"time"
)

const revocationBytesMax = 16 << 20

// revocations has the certificates in revocation lists (RFC 5280). A list is trusted like the CA file beside it, and
// stays in force after its nextUpdate.
type revocations map[certificateID]bool

type certificateID struct{ issuer, serial string }

// revocationList has the fields that are used here. The parser of crypto/x509 rejects version 1, which OpenSSL writes
// by default.
type revocationList struct {
	Signed struct {
		Version           int `asn1:"optional"`
		Algorithm, Issuer asn1.RawValue
		ThisUpdate        time.Time
		NextUpdate        time.Time                   `asn1:"optional"`
		Revoked           []struct{ Serial *big.Int } `asn1:"optional"`
	}
}

func (r revocations) has(certificate *x509.Certificate) bool {
	return r[certificateID{string(certificate.RawIssuer), certificate.SerialNumber.Text(16)}]
}

// readRevocations reads one list in DER, or several in PEM. A missing file has none.
func readRevocations(path string) (revocations, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer file.Close()
	contents, err := io.ReadAll(io.LimitReader(file, revocationBytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(contents) > revocationBytesMax {
		return nil, errors.New("it is larger than 16 MiB")
	}
	return parseRevocations(bytes.TrimPrefix(contents, []byte("\ufeff")))
}

func parseRevocations(file []byte) (revocations, error) {
	damaged := errors.New("it is damaged, or is not a revocation list: copy it again")
	var lists [][]byte
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "X509 CRL" {
			lists = append(lists, block.Bytes)
		}
	}
	// pem.Decode skips a damaged block.
	if len(lists) != bytes.Count(file, []byte("-----BEGIN X509 CRL-----")) {
		return nil, damaged
	}
	if lists == nil {
		lists = [][]byte{file}
	}
	found := revocations{}
	for _, der := range lists {
		var list revocationList
		if _, err := asn1.Unmarshal(der, &list); err != nil {
			return nil, damaged
		}
		issuer := string(list.Signed.Issuer.FullBytes)
		for _, entry := range list.Signed.Revoked {
			found[certificateID{issuer, entry.Serial.Text(16)}] = true
		}
	}
	return found, nil
}
