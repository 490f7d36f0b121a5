package semel_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/adapter"
	"github.com/semel-db/semel/clients/go/internal/devnode"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func respond(status int, body string) (*http.Response, error) {
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestBadConfigSaysWhatToChange(t *testing.T) {
	for hint, config := range map[string]semel.Config{
		"http://HOST:PORT":  {Endpoint: "localhost:1,ftp://localhost"},
		"1 to 32":           {Endpoint: ","},
		"InsecurePlaintext": {Endpoint: "semel.invalid:7171", Token: "secret"},
		"credentials":       {Endpoint: "http://user:secret@localhost"},
		"without spaces":    {Token: "Bearer secret"},
		"SEMEL_TOKEN":       {Token: "@" + filepath.Join(t.TempDir(), "missing")},
		"no PEM":            {CAFile: "go.mod"},
		"SEMEL_KEY":         {CertFile: "go.mod"},
		"time.Second":       {Timeout: 30},
	} {
		_, err := semel.NewClient(config)
		if err == nil || !strings.Contains(err.Error(), hint) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want an error with %q", err, hint)
		}
	}
}

func TestTLSAndRenewedTokenFromTheEnvironment(t *testing.T) {
	node := test.Must(devnode.Start(devnode.Binary(), "--tls", "--auth"))
	defer node.Stop()
	address := strings.TrimPrefix(node.URL, "https://")
	ca, tokenFile := filepath.Join(node.Dir, "certs/clients-ca.pem"), filepath.Join(t.TempDir(), "token")
	var created struct{ Token string }
	test.NoError(t, json.Unmarshal(test.Must(test.Command("token", "create", "--json", "--tenant=acme",
		"--permission=claim", "--endpoint", node.URL, "--ca", ca, "--token=@"+node.Dir+"/admin.token",
	).Output()), &created))

	untrusting := test.Client(t, semel.Config{Endpoint: node.URL, Timeout: 300 * time.Millisecond})
	test.Eventually(t, func() bool {
		return errors.As(errOf(run(untrusting, test.Params(), 1, nil)), new(*tls.CertificateVerificationError))
	})

	other := filepath.Join(t.TempDir(), "certs")
	test.Must(test.Command("certs", "--out", other, "--node=1=127.0.0.1").Output())
	rotating := test.Client(t, semel.Config{Endpoint: address, Token: created.Token, CAFile: other + "/clients-ca.pem"})
	test.NoError(t, os.WriteFile(other+"/clients-ca.pem", test.Must(os.ReadFile(ca)), 0o600))
	test.NoError(t, errOf(run(rotating, test.Params(), 1, nil)))

	t.Setenv("SEMEL_ENDPOINT", " "+address+"/, ")
	t.Setenv("SEMEL_CA", ca)
	t.Setenv("SEMEL_TOKEN", "@"+tokenFile)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(created.Token+"\r\n", ""), "\x00") + "\x00"
	bigEndian := "\xfe\xff\x00" + strings.Join(strings.Split(created.Token+"\r\n", ""), "\x00")
	for _, renewed := range []string{created.Token, "\ufeff" + created.Token + "\r\n", utf16, bigEndian} {
		test.NoError(t, os.WriteFile(tokenFile, []byte("expired"), 0o600))
		client := test.Must(semel.NewClient(semel.Config{}))
		test.HasCode(t, errOf(run(client, test.Params(), 1, nil)), "unauthenticated")
		f := test.Must(semel.NewDurable(client, "checkout", func(context.Context, int) (int, error) { panic("it ran") }))
		for _, err := range []error{errOf(f.Call(t.Context(), ann, 0)), f.Start(t.Context(), ann, 0), errOf(f.Result(t.Context(), ann, 0))} {
			status, headers, _ := semel.HTTPAnswer(err) // The key was never read, so its caller must keep it.
			test.Equal(t, []any{status, headers["x-should-retry"], adapter.Answers(err)}, []any{503, "true", true})
		}
		test.NoError(t, os.WriteFile(tokenFile, []byte(renewed), 0o600))
		test.NoError(t, errOf(run(client, test.Params(), 1, nil)))
	}
	t.Setenv("SEMEL_TENANT", "another")
	test.HasCode(t, errOf(run(test.Must(semel.NewClient(semel.Config{})), test.Params(), 1, nil)), "forbidden")
}

func TestClientCertificate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	test.Must(test.Command("certs", "--out", dir, "--node=1=127.0.0.1", "--client=billing").Output())
	find := func(pattern string) string { return test.Must(filepath.Glob(filepath.Join(dir, pattern)))[0] }
	front := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(test.Must(url.Parse(test.Store(t).Endpoint))))
	pair := test.Must(tls.LoadX509KeyPair(find("node-1-client.pem"), find("node-1-client-key.pem")))
	front.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, Certificates: []tls.Certificate{pair}}
	front.StartTLS()
	defer front.Close()
	t.Setenv("SEMEL_CERT", find("*billing.pem"))
	t.Setenv("SEMEL_KEY", find("*billing-key.pem"))
	client := test.Client(t, semel.Config{Endpoint: front.URL, CAFile: find("clients-ca.pem")})
	test.NoError(t, errOf(run(client, test.Params(), 1, nil)))
}

func TestAnotherClustersAnswersAreRejected(t *testing.T) {
	client := test.Client(t, semel.Config{ClusterID: "before-the-restore"})
	test.HasCode(t, errOf(run(client, test.Params(), 1, nil)), semel.CodeClusterChanged)
}

func TestLaterRefusalDoesNotEraseDoubt(t *testing.T) {
	calls := 0
	wrap := test.Intercept("complete", func(*http.Request, http.RoundTripper) (*http.Response, error) {
		if calls++; calls == 1 {
			return respond(502, "Bad Gateway")
		}
		return respond(403, `{"code":"forbidden","effect":"none"}`)
	})
	result, err := run(test.Client(t, semel.Config{WrapTransport: wrap}), test.Params(), 7, nil)
	test.HasCode(t, err, semel.CodeUnrecorded)
	test.Equal(t, err.(*semel.Error).MayHaveApplied, true)
	test.Equal(t, result.Value, 7)
}

func TestOtherServersAnswersAreNotBelieved(t *testing.T) {
	for verb, want := range map[string]semel.Code{
		"claim": semel.CodeUnavailable, "begin": semel.CodeUnavailable, "complete": semel.CodeUnrecorded,
	} {
		for _, body := range []string{"{}", "null", "<html>"} {
			wrap := test.Intercept(verb, func(*http.Request, http.RoundTripper) (*http.Response, error) {
				return respond(200, body)
			})
			test.HasCode(t, errOf(run(test.Client(t, semel.Config{WrapTransport: wrap}), test.Params(), 1, nil)), want)
		}
	}
}

func TestUnreachableLeaderIsReachedThroughAFollower(t *testing.T) {
	wrap := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		switch {
		case "http://"+r.URL.Host != test.Store(t).Endpoint:
			return nil, errors.New("no route to host")
		case r.Header.Get("Semel-No-Forward") != "":
			return respond(503, `{"code":"unavailable","effect":"none","retryable":true,"leader":{"endpoint":"a.invalid:1"}}`)
		}
		return next.RoundTrip(r)
	})
	test.NoError(t, errOf(run(test.Client(t, semel.Config{WrapTransport: wrap}), test.Params(), 1, nil)))
}
