package semel

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

type durableVector struct {
	Name, Function, Operation    string
	Formerly                     []string
	Key, Principal, Data, Expect any
	Arguments                    struct {
		User     string `json:"user"`
		Currency string `json:"currency"`
	}
	Headers  map[string]string
	Allow202 bool `json:"allow_202"`
	Error    struct {
		transport.Problem
		Kind, Reason string
		Answer       json.RawMessage
		Data         any
	}
}

func (v durableVector) err() error {
	e, answer := v.Error, claimAnswer{Reason: v.Error.Reason}
	// It is a word, or the store's answer about an open call.
	_, _ = json.Unmarshal(e.Answer, &answer.Answer), json.Unmarshal(e.Answer, &answer)
	_, answered := answer.result(claimRequest{})
	err := map[string]error{
		"declined": Declined(e.Data), "pending": pending(RecordID{}, "secret", nil).answered(false, answer.openCall),
		"answer": answered, "store": storeError(e.Err()), "invalid": &Error{answer: e.Code}, "result": errNoCall(),
		"no_effect": failedWithoutEffect(NoEffectRetryAfter(io.EOF, millis(e.RetryAfterMS))),
	}[e.Kind]
	if v.Allow202 {
		return Allow202(err)
	}
	return err
}

func (v durableVector) page() any {
	request := contract.Headers{}
	for name, value := range v.Headers {
		request.Add(name, value)
	}
	status, headers, body := HTTPAnswer(v.err())
	page := contract.Response{Status: status, Headers: headers, Body: body}.ForRequest(request)
	if string(page.Body) == string(body) {
		return nil
	}
	return map[string]any{"status": page.Status, "headers": page.Headers, "body": string(page.Body)}
}

func (v durableVector) failure() any {
	err := v.err()
	status, headers, body := HTTPAnswer(err)
	code, message := GRPCStatus(err)
	return map[string]any{"status": status, "headers": headers, "json": json.RawMessage(body), "grpc": []any{code, message}}
}

func (v durableVector) call() any {
	own, all, invalid := contract.IdentifyCall(append([]string{v.Operation}, v.Formerly...), fmt.Sprint(v.Key), fmt.Sprint(v.Principal))
	if invalid != "" {
		return map[string]any{"invalid": invalid}
	}
	type spelledOut struct {
		contract.Former
		Shared   bool `json:"shared"`
		Optional bool `json:"optional"`
	}
	var formerly []spelledOut
	for _, one := range all {
		formerly = append(formerly, spelledOut{one, one.Shared, one.Optional})
	}
	return map[string]any{"record": own, "formerly": formerly}
}

// arguments takes the zero value for the vector's default, because Go has no other.
func (v durableVector) arguments() any {
	v.Arguments.Currency = cmp.Or(v.Arguments.Currency, "EUR")
	kept, digest, _ := keepInput(v.Arguments)
	if v.Arguments.Currency == "EUR" {
		v.Arguments.Currency = ""
		_, digest, _ = keepInput(v.Arguments)
	}
	return map[string]any{"kept": kept, "fingerprint": fmt.Sprintf("%d:%s", digest.Scheme, digest.Digest)}
}

func (v durableVector) refusal() any {
	o := refusalOutcome(details(Declined(v.Data)).data)
	return map[string]any{"status": o.Status, "content_type": o.ContentType, "headers": o.Headers, "body": string(o.Body)}
}

func TestOnlyTheErrorsThatAnOperatorMustSeeAreLogged(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	for _, err := range []error{nil, Declined("quiet"), pending(RecordID{}, "quiet", nil), misconfigured("loud"), &Error{Code: "unauthenticated", Message: "loud"}} {
		HTTPAnswer(err)
		GRPCStatus(err)
	}
	if text := logged.String(); strings.Count(text, "loud") != 4 || strings.Count(text, "a request failed") != 4 {
		t.Errorf("logged %q", text)
	}
}

func TestDurableVectors(t *testing.T) {
	var vectors []durableVector
	text, err := os.ReadFile("../../conformance/http/vectors/durable.json")
	if err = cmp.Or(err, json.Unmarshal(text, &vectors)); err != nil || len(vectors) == 0 {
		t.Fatal("no vectors: ", err)
	}
	for _, v := range vectors {
		var got any
		run := map[string]func() any{"failure": v.failure, "page": v.page, "call": v.call, "arguments": v.arguments, "refusal": v.refusal}[v.Function]
		if text, _ := json.Marshal(run()); json.Unmarshal(text, &got) != nil || !reflect.DeepEqual(got, v.Expect) {
			t.Errorf("%s: got %v, want %v", v.Name, got, v.Expect)
		}
	}
}
