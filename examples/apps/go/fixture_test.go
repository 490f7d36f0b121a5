package main

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/semel-db/semel/clients/go/semeltest"
)

// fixture is a running shop with its own database schema, keys and payment provider.
type fixture struct {
	*Shop
	store            *semeltest.Store
	url, databaseURL string
}

type response struct {
	status int // 0 if the connection failed
	body   string
}

func newFixture(t *testing.T) *fixture {
	address := must(url.Parse(os.Getenv("SEMEL_TEST_POSTGRES")))
	if address.Scheme == "" {
		t.Fatal("set SEMEL_TEST_POSTGRES to a PostgreSQL URL, or use scripts/with-postgres")
	}
	schema, query := "shop_"+strings.ToLower(rand.Text()), address.Query()
	query.Set("search_path", schema)
	address.RawQuery = query.Encode()
	db := must(openDatabase(address.String()))
	equal(t, db.Exec("CREATE SCHEMA "+schema).Error, nil)
	t.Cleanup(func() {
		db.Exec("DROP SCHEMA " + schema + " CASCADE")
		must(db.DB()).Close()
	})

	store := semeltest.New(t)
	shop := must(newShop(store.Client, db))
	t.Setenv("PROVIDER_URL", startProvider(t))
	t.Setenv("MAIL_FILE", filepath.Join(t.TempDir(), "mail.txt"))
	equal(t, shop.migrate(t.Context()), nil)
	server := httptest.NewServer(shop.router())
	t.Cleanup(server.Close)
	return &fixture{Shop: shop, store: store, url: server.URL, databaseURL: address.String()}
}

func startProvider(t *testing.T) (url string) {
	provider := exec.CommandContext(t.Context(), "python3", "../provider.py", "0")
	output := must(provider.StdoutPipe())
	equal(t, provider.Start(), nil)
	t.Cleanup(func() { provider.Wait() })
	must(fmt.Fscanf(output, "listening on %s\n", &url))
	return url
}

func (f *fixture) send(method, path, token, key, body string) response {
	request := must(http.NewRequest(method, f.url+path, strings.NewReader(body)))
	request.Header = http.Header{"Authorization": {"Bearer " + token}, "Idempotency-Key": {key}, "Content-Type": {"application/json"}}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return response{}
	}
	defer answer.Body.Close()
	content, err := io.ReadAll(answer.Body)
	if err != nil {
		return response{}
	}
	return response{answer.StatusCode, string(content)}
}

// token registers the user if needed, and logs in.
func (f *fixture) token(name string) string {
	body := fmt.Sprintf(`{"name": %q, "password": "correct horse"}`, name)
	f.send("POST", "/users", "", "", body)
	return f.send("POST", "/session", "", "", body).body
}

func (f *fixture) order(token, key string, quantity int) response {
	return f.send("POST", "/orders", token, key, fmt.Sprintf(`{"product": "book", "quantity": %d, "card": "visa"}`, quantity))
}

func (f *fixture) count(table string) int {
	var rows int64
	err := f.db.Table(table).Count(&rows).Error
	return int(must(rows, err))
}

// effects counts the orders, charges and mails.
func (f *fixture) effects() [3]int {
	answer, charges := must(http.Get(os.Getenv("PROVIDER_URL")+"/charges")), 0
	defer answer.Body.Close()
	must(fmt.Fscan(answer.Body, &charges))
	mails, _ := os.ReadFile(os.Getenv("MAIL_FILE"))
	return [3]int{f.count("orders"), charges, strings.Count(string(mails), "\n")}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for ", what)
		}
	}
}
