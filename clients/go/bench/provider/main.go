// Command provider stands in for the payment and mail providers of benches/checkout/run. It deduplicates nothing, so
// that the load generator sees every repeated effect.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"runtime"
	"sync"
)

const cartBytesMax = 256

var (
	mutex  sync.Mutex
	serial int
	// The numbers of the effects since the last report, by kind and cart.
	effects = map[string][]int{}
)

// record takes a cart's id as the body, and answers with the number of the effect.
func record(kind string, needsKey bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		cart, err := io.ReadAll(http.MaxBytesReader(w, r.Body, cartBytesMax))
		if err != nil || needsKey && r.Header.Get("Idempotency-Key") == "" {
			http.Error(w, "send a cart's id, and an Idempotency-Key with a charge", http.StatusBadRequest)
			return
		}
		name := kind + " " + string(cart)
		mutex.Lock()
		defer mutex.Unlock()
		serial++
		effects[name] = append(effects[name], serial)
		fmt.Fprint(w, serial)
	}
}

func report(w http.ResponseWriter, _ *http.Request) {
	mutex.Lock()
	defer mutex.Unlock()
	json.NewEncoder(w).Encode(effects)
	clear(effects)
}

func main() {
	runtime.GOMAXPROCS(1) // Further threads would spin while they look for work.
	http.Handle("POST /charges", record("charge", true))
	http.Handle("POST /mails", record("mail", false))
	http.HandleFunc("POST /report", report)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
