// Package semeltest tests an application against a real, throw-away Semel node.
//
// The first test starts one "semel dev" (SEMEL_BIN, or else semel on the PATH) through sh. It ends with the test process.
package semeltest

import (
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/devnode"
)

// A Store is one test's own key space.
type Store struct {
	// Client ignores the SEMEL_ variables, and is closed when the test ends.
	Client *semel.Client
	// Endpoint leads other clients and processes to the same keys and faults.
	Endpoint string

	t     testing.TB
	relay *relay
}

// New returns an empty store. The options are those of its Client. Tests that have their own can run in parallel.
//
// A step whose result cannot be stored fails the test.
func New(t testing.TB, options ...semel.Option) *Store {
	t.Helper()
	node, err := devnode.Shared()
	if err != nil {
		t.Fatal("semeltest: ", err)
	}
	r := &relay{node: node.URL, tenant: "test-" + strings.ToLower(rand.Text()[:12]), test: t.Context()}
	r.crashed, r.owners, r.steps, r.fail = map[string]bool{}, map[string]object{}, map[string]bool{}, t.Errorf
	server := httptest.NewServer(r)
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	client, err := semel.New(semel.Config{Endpoint: server.URL}, append([]semel.Option{semel.WithoutEnvironment()}, options...)...)
	if err != nil {
		t.Fatal("semeltest: ", err)
	}
	active.Store(r, true)
	t.Cleanup(func() {
		r.change(func() { r.down = false })
		client.Close()
		active.Delete(r)
	})
	return &Store{Client: client, Endpoint: server.URL, t: t, relay: r}
}

// LoseAnswer applies the next call of each name, by default "complete", and drops its answer.
func (s *Store) LoseAnswer(calls ...string) {
	if len(calls) == 0 {
		calls = []string{"complete"}
	}
	s.relay.change(func() { s.relay.losing = append(s.relay.losing, calls...) })
}

// CrashAfterEffect lets the next handler run, keeps its outcome from the store for good, and leaves its key
// indeterminate. Its caller gets [semel.CodeUnrecorded], unless it has a receipt. A durable call crashes with its step or item.
func (s *Store) CrashAfterEffect() { s.relay.change(func() { s.relay.crashing = true }) }

// Down makes every call fail at once as unavailable, until up is called or the test ends.
func (s *Store) Down() (up func()) {
	s.relay.change(func() { s.relay.down = true })
	return func() { s.relay.change(func() { s.relay.down = false }) }
}

// SetPolicy changes an operation's policy. With {"effect_ms_max": 0}, nothing waits for a crashed attempt's effect.
func (s *Store) SetPolicy(operation string, policy map[string]any) {
	s.t.Helper()
	if err := s.relay.call("policy/set", object{"tenant": s.relay.tenant, "operation": operation, "policy": policy}); err != nil {
		s.t.Fatal("semeltest: ", err)
	}
}

var (
	active sync.Map // of *relay

	sharedServer = sync.OnceValue(func() *httptest.Server { return httptest.NewServer(http.HandlerFunc(serveActive)) })
)

// Endpoint returns an address for a client that is built once, as in TestMain. It leads to the store of whichever test is
// running, so those tests cannot run in parallel.
func Endpoint() string { return sharedServer().URL }

func serveActive(w http.ResponseWriter, request *http.Request) {
	var relays []*relay
	for r := range active.Range {
		relays = append(relays, r.(*relay))
	}
	if len(relays) != 1 {
		refuse(w, "unavailable", "semeltest.Endpoint needs exactly one running test that has called semeltest.New")
		return
	}
	relays[0].ServeHTTP(w, request)
}
