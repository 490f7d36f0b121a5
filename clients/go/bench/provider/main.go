// Command provider stands in for the payment and mail providers of benches/checkout/run. It deduplicates nothing, so
// that the load generator sees every repeated effect.
//
// A charge with a Webhook header is paid after a delay, and with the query ?after-look also not before /paid has been
// asked about it. The provider then posts to that URL. An effect for an unpaid cart is recorded under another name,
// which fails the load.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"sync"
	"time"
)

const (
	cartBytesMax       = 256
	idleConnectionsMax = 64
	paymentDelay       = 50 * time.Millisecond
	webhookTimeout     = time.Minute
)

var (
	mutex  sync.Mutex
	serial int
	// The numbers of the effects since the last report, by kind and cart.
	effects = map[string][]int{}
	// By cart. Each function notes that the shop has looked at the payment.
	unpaid = map[string]func(){}

	webhooks = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: idleConnectionsMax}, Timeout: webhookTimeout}
)

// record takes a cart's id as the body, and answers with the number of the effect.
func record(kind string, needsKey bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		cart, err := io.ReadAll(http.MaxBytesReader(w, r.Body, cartBytesMax))
		if err != nil || needsKey && r.Header.Get("Idempotency-Key") == "" {
			http.Error(w, "send a cart's id, and an Idempotency-Key with a charge", http.StatusBadRequest)
			return
		}
		name, webhook := kind+" "+string(cart), r.Header.Get("Webhook")
		if to, err := url.Parse(webhook); webhook != "" && (err != nil || to.Hostname() != "127.0.0.1") {
			http.Error(w, "a Webhook must be a URL on 127.0.0.1", http.StatusBadRequest)
			return
		}
		mutex.Lock()
		defer mutex.Unlock()
		if unpaid[string(cart)] != nil {
			name = "early " + name
		} else if webhook != "" {
			looked := make(chan struct{})
			unpaid[string(cart)] = sync.OnceFunc(func() { close(looked) })
			needsLook := r.URL.Query().Has("after-look")
			time.AfterFunc(paymentDelay, func() {
				if needsLook {
					<-looked
				}
				pay(string(cart), webhook)
			})
		}
		serial++
		effects[name] = append(effects[name], serial)
		fmt.Fprint(w, serial)
	}
}

// pay sends the webhook once. If that fails, the checkout times out.
func pay(cart, webhook string) {
	mutex.Lock()
	delete(unpaid, cart)
	mutex.Unlock()
	response, err := webhooks.Post(webhook, "", nil)
	if err != nil {
		log.Print(err)
		return
	}
	defer response.Body.Close()
	io.Copy(io.Discard, response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		log.Printf("%s answered %s", webhook, response.Status)
	}
}

// paid takes a cart's id as the body, and answers 0 while its charge is unpaid, or else 1.
func paid(w http.ResponseWriter, r *http.Request) {
	cart, err := io.ReadAll(http.MaxBytesReader(w, r.Body, cartBytesMax))
	mutex.Lock()
	defer mutex.Unlock()
	switch {
	case err != nil:
		http.Error(w, "send a cart's id", http.StatusBadRequest)
	case unpaid[string(cart)] != nil:
		unpaid[string(cart)]()
		fmt.Fprint(w, 0)
	default:
		fmt.Fprint(w, 1)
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
	http.HandleFunc("POST /paid", paid)
	http.HandleFunc("POST /report", report)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
