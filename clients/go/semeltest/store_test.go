package semeltest_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/devnode"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestMain(m *testing.M) {
	os.Setenv("SEMEL_STORE", "inherited")
	os.Setenv("SEMEL_CA", "inherited")
	m.Run()
}

// charge returns the number of effects and the error code.
func charge(client *semel.Client, tenant string) string {
	effects, params := 0, semel.Params{Tenant: tenant, Operation: "charge", Key: "order-7"}
	err := semel.Consume(context.Background(), client, params, func(context.Context, *semel.Claim) error { effects++; return nil }).Err
	return fmt.Sprint(effects, semel.ErrorCode(err))
}

func TestEachTestHasItsOwnKeys(t *testing.T) {
	builtOnce := test.Must(semel.New(semel.Config{Endpoint: semeltest.Endpoint()}, semel.WithoutEnvironment()))
	for range 2 {
		t.Run("", func(t *testing.T) {
			store := semeltest.New(t)
			for _, tenant := range []string{"", "acme"} {
				test.Equal(t, charge(builtOnce, tenant)+charge(store.Client, tenant), "10")
			}
		})
	}
	test.Equal(t, charge(builtOnce, ""), "0unavailable")
}

// A worker that is started once would otherwise miss the calls of the next test.
func TestWaitForDueCallsEndsWithItsTest(t *testing.T) {
	statuses := make(chan int, 1)
	t.Run("", func(t *testing.T) {
		semeltest.New(t)
		go func() {
			const request = `{"operations": ["checkout"], "wait_ms": 12000}`
			response := test.Must(http.Post(semeltest.Endpoint()+"/v1/due", "application/json", strings.NewReader(request)))
			defer response.Body.Close()
			statuses <- response.StatusCode
		}()
		select {
		case status := <-statuses:
			t.Fatal("it did not wait:", status)
		case <-time.After(200 * time.Millisecond):
		}
	})
	if !t.Failed() {
		test.Equal(t, <-statuses, http.StatusServiceUnavailable)
	}
}

func TestRelayDoesNotOfferSharedRequests(t *testing.T) {
	response := test.Must(http.Post(semeltest.New(t).Endpoint+"/v1/list", "application/json", strings.NewReader("{}")))
	defer response.Body.Close()
	test.Equal(t, response.StatusCode, http.StatusOK)
	test.Equal(t, response.Header.Get("Semel-Calls"), "")
}

func TestLoseAnswer(t *testing.T) {
	var lost []string
	store := semeltest.New(t, semel.WithOnEvent(func(_ context.Context, event semel.Event) {
		if event.Result == "unavailable" {
			lost = append(lost, event.Name)
		}
	}))
	store.LoseAnswer()
	store.LoseAnswer("claim")
	test.Equal(t, charge(store.Client, "")+charge(store.Client, ""), "10")
	test.Equal(t, lost, []string{"claim", "complete"})
}

func TestCrashAfterEffect(t *testing.T) {
	for onFailure, want := range map[string]string{"hold": "0indeterminate", "retry": "1"} {
		store := semeltest.New(t)
		store.SetPolicy("charge", test.Object{"on_failure": onFailure, "effect_ms_max": 0})
		store.CrashAfterEffect()
		test.Equal(t, charge(store.Client, ""), "1unrecorded")
		test.Equal(t, charge(store.Client, ""), want)
	}
}

func TestDown(t *testing.T) {
	store := semeltest.New(t)
	up := store.Down()
	test.Equal(t, charge(store.Client, ""), "0unavailable")
	up()
	test.Equal(t, charge(store.Client, ""), "1")
}

func TestStartErrorsSayWhatToDo(t *testing.T) {
	for binary, hint := range map[string]string{"/missing": "SEMEL_BIN", "false": "did not start"} {
		_, err := devnode.Start(binary)
		test.Mentions(t, err, hint)
	}
}

func TestNodeEndsWithAKilledProcess(t *testing.T) {
	if os.Getenv("KILLED_CHILD") != "" {
		fmt.Print(test.Must(devnode.Shared()).URL)
		test.Must(os.FindProcess(os.Getpid())).Kill()
	}
	dir, child := t.TempDir(), exec.Command(os.Args[0], "-test.run="+t.Name())
	child.Env = append(os.Environ(), "KILLED_CHILD=1", "TMPDIR="+dir)
	output, _ := child.Output()
	address, started := strings.CutPrefix(string(output), "http://")
	test.Equal(t, started, true)
	test.Eventually(t, func() bool { return len(test.Must(os.ReadDir(dir))) == 0 })
	test.Must(net.Listen("tcp", address)).Close()
}

func BenchmarkStart(b *testing.B) {
	for b.Loop() {
		test.Must(devnode.Start(devnode.Binary()))
	}
}

// A scope ends a store without ending the benchmark.
type scope struct {
	testing.TB
	end func()
}

func (s *scope) Cleanup(task func()) { rest := s.end; s.end = func() { task(); rest() } }

func BenchmarkNew(b *testing.B) {
	test.Must(devnode.Shared())
	for b.Loop() {
		s := &scope{b, func() {}}
		semeltest.New(s)
		s.end()
	}
}
