package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
)

// TestMain lets the test binary stand in for the shop's.
func TestMain(m *testing.M) {
	if os.Getenv("SHOP_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

func (f *fixture) start(t *testing.T) (kill func()) {
	process := exec.Command(must(os.Executable()), "serve")
	process.Env = []string{"SHOP_MAIN=1", "LISTEN=127.0.0.1:0", "DATABASE_URL=" + f.databaseURL, "SEMEL_ENDPOINT=" + f.store.Endpoint,
		"PROVIDER_URL=" + os.Getenv("PROVIDER_URL"), "MAIL_FILE=" + os.Getenv("MAIL_FILE")}
	process.Stderr = t.Output()
	output := must(process.StdoutPipe())
	equal(t, process.Start(), nil)
	kill = sync.OnceFunc(func() {
		process.Process.Kill()
		process.Wait()
	})
	t.Cleanup(kill)
	must(fmt.Fscanf(output, "listening on %s\n", &f.url))
	go io.Copy(io.Discard, output)
	return kill
}

func TestKilledServer(t *testing.T) {
	const orders = 4 * poolSize
	f := newFixture(t)
	kill := f.start(t)
	token := f.token("a")

	// Slow commits keep requests in flight, and the commit that is under way outlives the server.
	equal(t, f.db.Exec(`
		CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.2); RETURN NULL; END';
		CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause()`).Error, nil)
	var customers sync.WaitGroup
	for key := range orders {
		customers.Go(func() { f.order(token, fmt.Sprint(key), 1) })
	}
	eventually(t, "an order", func() bool { return f.count("orders") > 0 })
	kill()
	customers.Wait()

	f.start(t)
	eventually(t, "the worker to charge each order", func() bool { done := f.effects(); return done[0] == done[1] })
	for key := range orders {
		eventually(t, "a retry to succeed", func() bool { return f.order(token, fmt.Sprint(key), 1).status == 201 })
	}
	// A mail that the kill interrupted is not sent again. Its step stays open for a person.
	open := 0
	for record, err := range f.client.List(t.Context(), semel.ListParams{Operation: "mail"}) {
		if must(record, err).State != semel.StateCompleted {
			open++
		}
	}
	mails := f.effects()[2]
	equal(t, f.effects(), [3]int{orders, orders, mails})
	equal(t, orders-open <= mails && mails <= orders, true)
}
