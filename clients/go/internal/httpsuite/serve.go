// Package httpsuite exposes entry points to the suite in conformance/http.
package httpsuite

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func decode[T any](text []byte) (value T) {
	err := json.Unmarshal(text, &value)
	return must(value, err)
}

// An Entry puts Handle behind one configuration of an entry point.
type Entry func(*semel.Client, semelhttp.Options, ...semelhttp.Option) (http.Handler, error)

// Serve serves the entry points that the suite asks for, until the process is killed.
func Serve(entries map[string]Entry) {
	for pair := range strings.SplitSeq(os.Getenv("CONFORMANCE_PORTS"), ",") {
		name, port, _ := strings.Cut(pair, "=")
		go serve(entries[name], "127.0.0.1:"+port)
	}
	select {}
}

func serve(entry Entry, address string) {
	client, handlers := must(semel.NewClient(semel.Config{})), map[string]http.Handler{}
	for name, keys := range decode[map[string]map[string]json.RawMessage](must(os.ReadFile(os.Getenv("CONFORMANCE_PROFILES")))) {
		var p profile
		for key, value := range keys {
			p.set(key, value)
		}
		handlers[name] = must(entry(must(client.WithRecovery(p.recovery)), p.Options, p.more...))
	}
	log.Fatal(http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handlers[r.Header.Get("X-Profile")].ServeHTTP(w, r)
	})))
}

type script struct {
	ID, Hold      string
	Throw, Stream bool
	Status        int
	Headers       [][2]string
	Body          []byte
}

// Handle does what a request's script says.
func Handle(w http.ResponseWriter, r *http.Request) {
	s, attempt := decode[script]([]byte(r.Header.Get("X-Script"))), "- -"
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(err)
	}
	if claim, ok := semelhttp.ClaimFromContext(r.Context()); ok {
		attempt = fmt.Sprint(claim.DownstreamKey, " ", claim.Attempt)
	}
	fmt.Printf("effect %s %x %s\n", s.ID, sha256.Sum256(body), attempt)
	for _, err := os.Stat(s.Hold); err == nil; _, err = os.Stat(s.Hold) {
		time.Sleep(20 * time.Millisecond)
	}
	if s.Throw {
		panic("the script asked for it")
	}
	for _, line := range s.Headers {
		var value []byte
		for _, character := range line[1] { // Each stands for one byte.
			value = append(value, byte(character))
		}
		w.Header().Add(line[0], string(value))
	}
	w.WriteHeader(s.Status)
	w.Write(s.Body[:len(s.Body)/2])
	if s.Stream {
		w.(http.Flusher).Flush()
	}
	w.Write(s.Body[len(s.Body)/2:])
}
