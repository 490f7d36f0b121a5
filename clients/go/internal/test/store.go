// Package test has the assertions and fixtures of this module's own tests. Their node is that of package semeltest.
package test

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/devnode"
	"github.com/semel-db/semel/clients/go/semeltest"
)

// Quiet is a logger that discards everything.
var Quiet = slog.New(slog.DiscardHandler)

func init() { os.Setenv("SEMEL_BIN", cmp.Or(os.Getenv("SEMEL_BIN"), Root()+"/target/debug/semel")) }

// Root returns the root of the checkout.
func Root() string {
	_, file, _, _ := runtime.Caller(0)
	return filepath.Join(file, "../../../../..")
}

// Main runs a package's tests, without the settings that would point them at a developer's own cluster.
func Main(m *testing.M) {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if strings.HasPrefix(name, "SEMEL_") && !strings.HasPrefix(name, "SEMEL_TEST_") && name != "SEMEL_BIN" {
			os.Unsetenv(name)
		}
	}
	m.Run()
}

// Command prepares a run of the semel binary.
func Command(args ...string) *exec.Cmd { return exec.Command(devnode.Binary(), args...) }

var stores sync.Map // of *semeltest.Store, by the name of its test

// Store returns the store of a test. A subtest shares its parent's, if that has one.
func Store(t testing.TB) *semeltest.Store {
	for name := t.Name(); name != "."; name = path.Dir(name) {
		if store, ok := stores.Load(name); ok {
			return store.(*semeltest.Store)
		}
	}
	store, _ := stores.LoadOrStore(t.Name(), semeltest.New(t))
	t.Cleanup(func() { stores.Delete(t.Name()) })
	return store.(*semeltest.Store)
}

// Client returns a client, by default of the test's store.
func Client(t testing.TB, config semel.Config, options ...semel.Option) *semel.Client {
	t.Helper()
	if config.Endpoint == "" {
		config.Endpoint = Store(t).Endpoint
	}
	config.Logger = cmp.Or(config.Logger, Quiet)
	client, err := semel.New(config, append([]semel.Option{semel.WithDrainTimeout(0)}, options...)...)
	NoError(t, err)
	t.Cleanup(client.Close)
	return client
}

// DirectClient returns a client of the kit's node without the relay, which slows down large batches.
func DirectClient(t testing.TB) *semel.Client {
	t.Helper()
	return Client(t, semel.Config{Endpoint: Must(devnode.Shared()).URL})
}

// RecoveringClient returns a client of the test's store with recovery settings.
func RecoveringClient(t testing.TB, recovery semel.Recovery) *semel.Client {
	t.Helper()
	return Must(Client(t, semel.Config{}).WithRecovery(recovery))
}

// Reconcile serves a resolver to one pass of "semel reconcile" over an operation.
func Reconcile(t testing.TB, operation string, resolver semel.Resolver) {
	t.Helper()
	const secret = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3"
	server := httptest.NewServer(Must(semel.NewResolverHandler(resolver, semel.ResolverConfig{Secret: secret})))
	defer server.Close()
	// The command speaks gRPC, which the store does not relay, so it needs the node's own name for the tenant.
	first := Call(t, "list", Object{"operation": operation})["records"].([]any)[0].(Object)
	output, err := Command("reconcile", "--once", "--endpoint", Must(devnode.Shared()).URL,
		"--tenant", first["record"].(Object)["tenant"].(string),
		"--operation", operation, "--url", server.URL, "--secret", secret).CombinedOutput()
	t.Logf("%s", output)
	NoError(t, err)
}

// Params returns a request under an operation that no other test uses.
func Params() semel.Params {
	return semel.Params{Operation: rand.Text(), Key: "order-7", Request: map[string]int{"amount": 100}}
}

// Object is a JSON object.
type Object = map[string]any

// Call calls the HTTP API of the test's store.
func Call(t testing.TB, verb string, request Object) (answer Object) {
	t.Helper()
	url := Store(t).Endpoint + "/v1/" + verb
	response, err := http.Post(url, "application/json", bytes.NewReader(Must(json.Marshal(request))))
	NoError(t, err)
	defer response.Body.Close()
	NoError(t, json.NewDecoder(response.Body).Decode(&answer))
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %v", verb, answer)
	}
	return answer
}

// Suspend makes a key indeterminate, claiming it first if nobody holds it.
func Suspend(t testing.TB, params semel.Params) {
	t.Helper()
	Call(t, "claim", Object{"record": params.ID(), "request": params.Request})
	Call(t, "suspend", Object{"record": params.ID(), "fence": Call(t, "get", Object{"record": params.ID()})["fence"]})
}
