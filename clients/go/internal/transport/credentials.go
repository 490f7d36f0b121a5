package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"
	"unicode/utf16"
)

const (
	maxCredentialFileBytes = 4 << 20
	tokenReloadInterval    = time.Second
)

// A tokenSource yields the Authorization header for a fixed token or a token file.
type tokenSource struct {
	path string

	mu     sync.Mutex
	header string
	readAt time.Time
}

func newTokenSource(token string) (source *tokenSource, err error) {
	source = &tokenSource{}
	if path, isFile := strings.CutPrefix(token, "@"); isFile {
		source.path = path
		err = source.load()
	} else if token != "" {
		err = source.set(token)
	}
	if err != nil {
		return nil, invalid("cannot use the token (SEMEL_TOKEN): %v", err)
	}
	return source, nil
}

// get returns the header, from a reading of the file that is at most maxAge old.
func (s *tokenSource) get(maxAge time.Duration) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.path != "" && time.Since(s.readAt) >= maxAge {
		_ = s.load() // A file that is being replaced can be missing or empty. The last token stays in use.
	}
	return s.header
}

func (s *tokenSource) load() error {
	s.readAt = time.Now()
	text, err := readTextFile(s.path)
	if err != nil {
		return err
	}
	return s.set(string(text))
}

func (s *tokenSource) set(token string) error {
	token = TrimSecret(token)
	if token == "" || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return errors.New("it must be one line of printable ASCII without spaces")
	}
	s.header = "Bearer " + token
	return nil
}

// TrimSecret removes what an editor adds to a secret in a file.
func TrimSecret(text string) string { return strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")) }

// loadTLS returns nil if the configuration has no TLS settings.
func loadTLS(c Config) (*tls.Config, error) {
	if c.TLSConfig != nil || c.CAFile+c.CertFile+c.KeyFile == "" {
		return c.TLSConfig.Clone(), nil
	}
	config := &tls.Config{}
	if c.CAFile != "" {
		var err error
		if config.RootCAs, err = loadRoots(c.CAFile); err != nil {
			return nil, err
		}
	}
	if (c.CertFile == "") != (c.KeyFile == "") {
		return nil, invalid("a client certificate needs both CertFile (SEMEL_CERT) and KeyFile (SEMEL_KEY)")
	}
	if c.CertFile != "" {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert, certErr := readTextFile(c.CertFile)
			key, keyErr := readTextFile(c.KeyFile)
			if err := errors.Join(certErr, keyErr); err != nil {
				return nil, err
			}
			pair, err := tls.X509KeyPair(cert, key)
			return &pair, err
		}
		if _, err := config.GetClientCertificate(nil); err != nil {
			return nil, invalid("cannot load the client certificate (SEMEL_CERT, SEMEL_KEY): %v", err)
		}
	}
	return config, nil
}

func loadRoots(path string) (*x509.CertPool, error) {
	bundle, err := readTextFile(path)
	if err != nil {
		return nil, invalid("cannot read the CA bundle (SEMEL_CA): %v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, invalid("the CA bundle %s (SEMEL_CA) contains no PEM certificate", path)
	}
	return roots, nil
}

// A reloadingDialer reads the CA bundle for each new connection. While the file is unreadable, the last one stays in use.
type reloadingDialer struct {
	caFile string

	mu     sync.Mutex
	config *tls.Config
}

func (d *reloadingDialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	d.mu.Lock()
	if roots, err := loadRoots(d.caFile); err == nil {
		d.config = d.config.Clone()
		d.config.RootCAs = roots
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: connectTimeout}, Config: d.config}
	d.mu.Unlock()
	return dialer.DialContext(ctx, network, address)
}

// readTextFile reads UTF-8, or the encoding that a byte order mark names. Windows PowerShell writes UTF-16. The standard
// library has no decoder for this, and the SDK has no dependencies.
func readTextFile(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, maxCredentialFileBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxCredentialFileBytes {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxCredentialFileBytes)
	}
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(data) >= 2 && order.Uint16(data) == '\ufeff' {
			units := make([]uint16, len(data)/2)
			_, err = binary.Decode(data, order, units)
			return []byte(string(utf16.Decode(units[1:]))), err
		}
	}
	return bytes.TrimPrefix(data, []byte("\ufeff")), nil
}
