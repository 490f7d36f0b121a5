package semel

import (
	"cmp"
	"crypto/tls"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/transport"
)

// Config configures a [Client]. An empty field falls back to the environment variable that the semel command reads, so
// the zero Config is ready to use.
type Config struct {
	// Endpoint is a node's address, or several separated by commas (SEMEL_ENDPOINT, default 127.0.0.1:7171). A missing
	// scheme is https if any TLS setting is given, and otherwise http.
	Endpoint string
	// Token is a bearer token, or "@" and the path of a file that is read again when it changes (SEMEL_TOKEN).
	Token string
	// Tenant defaults to SEMEL_TENANT, then to the token's own tenant.
	Tenant string

	// CAFile is a PEM bundle for verifying the nodes, read for each new connection (SEMEL_CA, default the system's roots).
	CAFile string
	// CertFile and KeyFile are a client certificate in PEM, read for each new connection (SEMEL_CERT, SEMEL_KEY).
	CertFile, KeyFile string
	// TLSConfig replaces the three files.
	TLSConfig *tls.Config
	// InsecurePlaintext allows sending the token unencrypted to another machine.
	InsecurePlaintext bool
	// ClusterID is the only cluster whose answers are accepted. The default is the first one that answers successfully.
	ClusterID string

	// Timeout bounds one call to the store, retries included (default 15 s). It does not bound the handler. Once the
	// store has failed for 4 s, claims fail at once. A Timeout above 15 s replaces those 4 s.
	Timeout time.Duration
	// RecordTimeout bounds the wait for an outcome to be recorded, also after the context ends (default 60 s). Then the
	// call returns [CodeUnrecorded], and the client keeps trying in the background. A committed receipt does not wait.
	RecordTimeout time.Duration

	// WrapTransport decorates the client's HTTP transport, for example with tracing. Calls then share no requests,
	// unless [WithShareRequests] says so.
	WrapTransport func(http.RoundTripper) http.RoundTripper
	// Logger receives failures that no call can return (default [slog.Default]).
	Logger *slog.Logger
}

func (c Config) withDefaults(getenv func(string) string) Config {
	for name, field := range map[string]*string{
		"SEMEL_ENDPOINT": &c.Endpoint, "SEMEL_TOKEN": &c.Token, "SEMEL_TENANT": &c.Tenant,
		"SEMEL_CA": &c.CAFile, "SEMEL_CERT": &c.CertFile, "SEMEL_KEY": &c.KeyFile,
	} {
		*field = strings.TrimSpace(cmp.Or(*field, getenv(name)))
	}
	c.Endpoint = cmp.Or(c.Endpoint, "127.0.0.1:7171")
	c.Timeout = cmp.Or(c.Timeout, transport.DefaultTimeout)
	c.RecordTimeout = cmp.Or(c.RecordTimeout, time.Minute)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

func (c Config) newTransport(settings *settings, telemetry telemetry) (*transport.Transport, error) {
	return transport.New(transport.Config{
		Endpoint: c.Endpoint, Token: c.Token, ClusterID: c.ClusterID, Timeout: c.Timeout, Logger: c.Logger,
		CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile, TLSConfig: c.TLSConfig, InsecurePlaintext: c.InsecurePlaintext,
		WrapTransport: c.WrapTransport, FollowRestores: settings.followRestores.or(false),
		ShareRequests: settings.shareRequests.or(c.WrapTransport == nil), // A wrapper may add each caller's credentials.
		Trace:         telemetry.trace, Observe: telemetry.of(EventCall),
	})
}
