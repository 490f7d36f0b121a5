package semeltest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxCallBytes   = 32 << 20
	ownCallTimeout = time.Minute
)

type object = map[string]any

// toNode is not the default transport, which a test may have replaced.
var toNode = &http.Transport{MaxIdleConnsPerHost: 64}

// A relay passes calls to the node under a test's tenant, and injects faults.
type relay struct {
	node, tenant string
	fail         func(format string, args ...any) // fails the test
	test         context.Context                  // ends with the test

	mu             sync.Mutex
	down, crashing bool
	losing         []string
	crashed        map[string]bool   // by record and fence
	owners         map[string]object // the latest record and fence of each downstream key
	steps          map[string]bool   // by record
}

func (r *relay) change(faults func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	faults()
}

func (r *relay) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var body object
	decoder := json.NewDecoder(http.MaxBytesReader(w, request.Body, maxCallBytes))
	if decoder.UseNumber(); decoder.Decode(&body) != nil || body == nil {
		refuse(w, "invalid_argument", "semeltest relays only calls with a JSON object")
		return
	}
	verb := strings.TrimPrefix(request.URL.Path, "/v1/")
	calls := split(verb, body)
	for _, c := range calls {
		r.setTenant(c)
		r.watchSteps(c)
	}
	lose, code, err := r.fault(calls)
	if err != nil {
		refuse(w, code, "semeltest: "+err.Error())
		return
	}
	ctx, cancel := context.WithCancel(request.Context())
	defer cancel()
	if verb == "due" && body["wait_ms"] != nil { // A worker may outlive the test, and must then wait for the next one's calls.
		defer context.AfterFunc(r.test, cancel)()
	}
	response, err := r.post(ctx, verb, body)
	if err != nil {
		refuse(w, "unavailable", "semeltest: "+err.Error())
		return
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if verb == "claim" {
		r.noteOwner(body["record"], answer)
	}
	if lose || err != nil {
		panic(http.ErrAbortHandler)
	}
	maps.Copy(w.Header(), response.Header)
	w.Header().Del("Semel-Calls") // A fault must hit one call, so clients must not share requests.
	w.WriteHeader(response.StatusCode)
	_, _ = w.Write(answer)
}

func (r *relay) noteOwner(record any, text []byte) {
	var answer object
	decoder := json.NewDecoder(bytes.NewReader(text))
	if decoder.UseNumber(); decoder.Decode(&answer) != nil || answer["answer"] != "new" {
		return
	}
	if former, ok := answer["record"]; ok {
		record = former
	}
	r.change(func() {
		r.owners[fmt.Sprint(answer["downstream_key"])] = object{"record": record, "fence": answer["fence"]}
	})
}

// watchSteps fails the test if a step completes without its result, which in production only a retry would notice.
func (r *relay) watchSteps(c storeCall) {
	r.mu.Lock()
	defer r.mu.Unlock()
	record, _ := c.body["record"].(object)
	outcome, _ := c.body["outcome"].(object)
	headers, _ := outcome["headers"].(object)
	switch name := ownerName(object{"record": record}); {
	case c.body["step_of"] != nil:
		r.steps[name] = true
	case c.verb == "complete" && r.steps[name] && headers["semel-not-stored"] != nil:
		r.fail("semeltest: the result of the step %q cannot be stored, so a retry could not go on; return an id or plain data",
			record["operation"])
	}
}

// ownerName is the same however a record's empty members are written.
func ownerName(owner object) string {
	record, _ := owner["record"].(object)
	return fmt.Sprintln(record["operation"], record["key"], owner["fence"])
}

// crash ends an attempt, and the one that it is a step of: a step's key starts with that one's downstream key.
func (r *relay) crash(owner object) {
	r.crashed[ownerName(owner)] = true
	// This leaves the record as a lapsed lease does. It fails if the lease has run out already.
	_ = r.call("suspend", object{"record": owner["record"], "fence": owner["fence"], "reason": "crashed", "in_flight": true})
	record, _ := owner["record"].(object)
	if key, _, _ := strings.Cut(fmt.Sprint(record["key"]), "/"); r.owners[key] != nil {
		r.crash(r.owners[key])
	}
}

// A storeCall is a single call, or an item of a batch.
type storeCall struct {
	verb string
	body object
}

func split(verb string, body object) []storeCall {
	calls := []storeCall{{verb, body}}
	if after, ok := body["after"].(object); ok {
		calls = slices.Insert(calls, 0, storeCall{"complete", after})
	}
	items, _ := body["items"].([]any)
	for _, item := range items {
		named, _ := item.(object)
		for verb, inner := range named {
			if body, ok := inner.(object); ok {
				calls = append(calls, storeCall{verb, body})
			}
		}
	}
	return calls
}

// setTenant keeps the application's own tenants apart. A name that came from an answer is mapped already.
func (r *relay) setTenant(c storeCall) {
	if request, ok := c.body["step_of"].(object); ok {
		r.setTenant(storeCall{body: request})
		link, _ := request["link"].(object)
		for _, record := range link {
			r.setTenant(storeCall{body: object{"record": record}})
		}
	}
	if step, ok := c.body["item_of"].(object); ok {
		r.setTenant(storeCall{body: step})
	}
	reads, _ := c.body["reads"].([]any)
	for _, read := range reads {
		body, _ := read.(object)
		r.setTenant(storeCall{body: body})
	}
	reached, _ := c.body["reached"].([]any)
	for _, record := range reached {
		r.setTenant(storeCall{body: object{"record": record}})
	}
	holder, ok := c.body["record"].(object)
	if c.verb == "list" || c.verb == "due" || c.verb == "wake" && !ok || strings.HasPrefix(c.verb, "policy/") {
		holder = c.body
	} else if !ok {
		return
	}
	if own, _ := holder["tenant"].(string); own == "" || own == "default" {
		holder["tenant"] = r.tenant
	} else if !strings.HasPrefix(own, r.tenant) {
		holder["tenant"] = fmt.Sprintf("%s.%.8x", r.tenant, sha256.Sum256([]byte(own)))
	}
}

// fault says whether to lose a request's answer, or why to refuse it.
func (r *relay) fault(calls []storeCall) (lose bool, code string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.down {
		return false, "unavailable", errors.New("the store is down")
	}
	crashing := r.crashing
	for _, c := range calls {
		if crashing && slices.Contains([]string{"complete", "release", "suspend"}, c.verb) {
			r.crashing = false
			r.crash(c.body)
		}
		if r.crashed[ownerName(c.body)] {
			code, err = "stale_fence", errors.New("the owner has crashed")
		} else if i := slices.Index(r.losing, c.verb); i >= 0 && !lose {
			r.losing, lose = slices.Delete(r.losing, i, i+1), true
		}
	}
	return lose, code, err
}

func (r *relay) post(ctx context.Context, verb string, body object) (*http.Response, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, r.node+"/v1/"+verb, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	return toNode.RoundTrip(request)
}

// call makes a call of the relay's own.
func (r *relay) call(verb string, body object) error {
	ctx, cancel := context.WithTimeout(context.Background(), ownCallTimeout)
	defer cancel()
	response, err := r.post(ctx, verb, body)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", verb, answer)
	}
	return err
}

// refuse answers with an error that clients do not retry.
func refuse(w http.ResponseWriter, code, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(map[string]int{"invalid_argument": 400, "stale_fence": 409, "unavailable": 503}[code])
	_ = json.NewEncoder(w).Encode(object{"code": code, "detail": detail, "effect": "none", "retryable": false})
}
