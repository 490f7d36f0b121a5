package contract_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/stored"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// Runs the shared vectors, which conformance/http/vectors/README.md describes.

type object = map[string]any

// A message is a request or a response.
type message struct {
	Method, Target string
	Status         int
	Headers, Peer  [][2]string
	payload
}

type payload struct {
	Body       string
	BodyBase64 []byte `json:"body_base64"`
}

func (p payload) content() []byte { return append([]byte(p.Body), p.BodyBase64...) }

func (m message) headers() contract.Headers {
	headers := contract.Headers{}
	for _, line := range m.Headers {
		headers.Add(line[0], fromLatin1(line[1]))
	}
	return headers
}

type vector struct {
	Name, First, Key         string
	Outcome                  *contract.Outcome
	Untyped                  bool
	Options, Attempt, Answer object
	Request, Response        message
	Stored                   []struct {
		contract.Name
		Fingerprints []string
	}
	Expect any
}

func fromLatin1(text string) string {
	var out []byte
	for _, r := range text {
		out = append(out, byte(r))
	}
	return string(out)
}

func toLatin1(text string) (out string) {
	for _, b := range []byte(text) {
		out += string(rune(b))
	}
	return out
}

func convert[T any](from any) (to T) {
	err := json.Unmarshal(test.Must(json.Marshal(from)), &to)
	return test.Must(to, err)
}

// asFields drops the underscores from names, so that encoding/json matches them to fields.
func asFields(members object) object {
	fields := object{}
	for name, value := range members {
		fields[strings.ReplaceAll(name, "_", "")] = value
	}
	return fields
}

func load[T any](path string) T {
	repeat := regexp.MustCompile(`<<(\d+)\*(.*?)>>`)
	return convert[T](json.RawMessage(repeat.ReplaceAllFunc(test.Must(os.ReadFile(test.Root()+path)), func(text []byte) []byte {
		match := repeat.FindSubmatch(text)
		return bytes.Repeat(match[2], test.Must(strconv.Atoi(string(match[1]))))
	})))
}

func vectors(name string) []vector {
	return load[[]vector]("/conformance/http/vectors/" + name + ".json")
}

// A run is one vector with its inputs parsed.
type run struct {
	vector
	settings contract.Settings
	request  *contract.Request
	scope    contract.Scope
	body     contract.Body
}

// configure returns the option that is refused, if any.
func (r *run) configure() string {
	given, scope := maps.Clone(r.Options), object{}
	for name, value := range r.Options {
		table, isTable := value.(object)
		switch header, _ := table["header"].(string); {
		case name == "key_from":
			if isTable {
				value = []any{value}
			}
			sources := []contract.Source{}
			for _, source := range convert[[]map[string]string](value) {
				kind := strings.Join(slices.Collect(maps.Keys(source)), "+")
				sources = append(sources, contract.Source{Kind: kind, Name: source[kind]})
			}
			given[name] = sources
		case header != "":
			given[name], scope[name] = "", toLatin1(strings.Join(r.request.Headers[strings.ToLower(header)], ""))
			r.settings.IdentifiesCallers = r.settings.IdentifiesCallers || name == "principal"
		case isTable:
			given[name], scope[name] = table["fixed"], table["fixed"]
		case name == "principal":
			if given[name], r.settings.Shared = "", value == "shared"; value != "shared" && value != "anonymous" {
				return name // Options.Principal is a function.
			}
		case name == "on_failure", name == "resend_for_s", name == "service":
			delete(given, name)
		default:
			scope[name] = value
		}
	}
	r.scope = convert[contract.Scope](scope)
	for name, value := range given {
		decoder := json.NewDecoder(bytes.NewReader(test.Must(json.Marshal(asFields(object{name: value})))))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&r.settings); err != nil && r.Untyped {
			return name // It would not compile.
		} else if err != nil {
			panic(err)
		}
	}
	if err := r.settings.Validate(); err != nil {
		return err.Option
	}
	return r.configureClient()
}

// configureClient checks the options that the middleware takes from its client.
func (r *run) configureClient() string {
	recovery := convert[semel.Recovery](asFields(r.Options))
	recovery.ResendFor = convert[time.Duration](r.Options["resend_for_s"]) * time.Second
	_, err := new(semel.Client).WithRecovery(recovery)
	if err != nil {
		first := regexp.MustCompile(`OnFailure|ResendFor|Service`).FindString(err.Error())
		return cmp.Or(map[string]string{"OnFailure": "on_failure", "ResendFor": "resend_for_s", "Service": "service"}[first], "?")
	}
	return ""
}

type function func(*run) (any, *contract.Problem)

func (v vector) result(f function) (result any) {
	r := &run{vector: v, settings: contract.Defaults(), request: &contract.Request{
		Method: cmp.Or(v.Request.Method, "POST"), Target: fromLatin1(cmp.Or(v.Request.Target, "/orders")),
		Headers: v.Request.headers(), Peer: v.Request.Peer,
	}}
	if refused := r.configure(); refused != "" {
		return object{"refused": refused}
	}
	var problem *contract.Problem
	if r.body, problem = contract.DecodeBody(r.request.Headers, v.Request.content(), r.settings.BodyBytesMax); problem == nil {
		result, problem = f(r)
	}
	if problem != nil {
		return object{"problem": problem.Code, "detail": problem.Detail}
	}
	return convert[any](result)
}

// expected picks the members that the vector asks for.
func (r *run) expected(all object) object {
	picked := object{}
	for name := range r.Expect.(object) {
		for field, value := range all {
			if strings.EqualFold(field, strings.ReplaceAll(name, "_", "")) {
				picked[name] = value
			}
		}
	}
	return picked
}

func orNull(text string) any {
	if text == "" {
		return nil
	}
	return text
}

func present(members object) object {
	maps.DeleteFunc(members, func(_ string, value any) bool { return value == "" })
	return members
}

func withBody(members object, body []byte) object {
	if utf8.Valid(body) {
		members["body"] = string(body)
	} else {
		members["body_base64"] = body
	}
	return present(members)
}

func (r *run) options() (any, *contract.Problem) { return r.expected(convert[object](r.settings)), nil }

func (r *run) startup() (any, *contract.Problem) {
	if !r.settings.NamesCallers() {
		return object{"refused": "principal"}, nil
	}
	if r.settings.OpenQuestion() != "" {
		return object{"refused": "release"}, nil
	}
	return object{}, nil
}

func (r *run) operation() (any, *contract.Problem) {
	return r.request.Operation(r.scope.Operation), nil
}

func (r *run) key() (any, *contract.Problem) {
	if !r.settings.KeyNeedsBody(r.request) {
		r.body = contract.Body{}
	}
	key, problem := r.settings.FindKey(r.request, r.body)
	if again, _ := r.settings.FindKey(r.request, r.body); again != key {
		return object{"random": true}, problem
	}
	return orNull(key), problem
}

func (r *run) stored() (all []contract.Former) {
	for _, old := range r.Stored {
		one := contract.Former{Name: old.Name}
		for _, text := range old.Fingerprints {
			wire := object{"scheme": text[0] - '0', "digest": text[2:]}
			one.Fingerprints = append(one.Fingerprints, convert[fingerprint.Fingerprint](wire))
		}
		all = append(all, one)
	}
	return all
}

func (r *run) digest() (any, *contract.Problem) {
	id, problem := stored.Identify(&r.settings, r.request, r.body, "k", r.scope, r.stored)
	return id.Fingerprint.Digest, problem
}

func (r *run) identify() (contract.Identity, *contract.Problem) {
	key, keyProblem := r.settings.FindKey(r.request, r.body)
	id, problem := stored.Identify(&r.settings, r.request, r.body, key, r.scope, r.stored)
	return id, cmp.Or(keyProblem, problem)
}

func (r *run) identity() (any, *contract.Problem) {
	id, problem := r.identify()
	return r.describe(id), problem
}

func (r *run) caller() (any, *contract.Problem) {
	ids, problem := contract.WithoutTokens(r.request.Headers, r.body, func(body contract.Body) (contract.Identity, *contract.Problem) {
		r.body = body
		id, problem := r.identify()
		return r.settings.Bind(r.request, r.scope, id), problem
	})
	id := ids[0]
	result := r.describe(id)
	if result["bound"] = nil; id.Bound != nil {
		result["bound"] = id.Bound[0].Digest
	}
	return result, problem
}

func (r *run) redirect() (any, *contract.Problem) {
	return object{
		"relation": orNull(string(r.request.RelationTo(r.First))), "target": orNull(contract.RedirectTarget(r.Outcome, r.First)),
		"next_key": contract.RedirectedKey(cmp.Or(r.Key, "k")),
	}, nil
}

func (r *run) instruction() (any, *contract.Problem) {
	attempt := convert[contract.Attempt](asFields(r.Attempt))
	verdict, invites := r.settings.Decide(r.request, r.Response.Status, r.Response.headers(), attempt)
	lines := r.request.Instructions(r.Response.headers(), verdict, invites)
	if r.settings.NeedsMark(r.Response.Status, verdict, attempt) {
		lines[contract.HeaderError] = contract.ProblemInterrupted.Code
	}
	return lines, nil
}

func (r *run) describe(id contract.Identity) object {
	result, formerly := convert[object](id.Name), []object{}
	for _, former := range id.Formerly {
		members := convert[object](former)
		if former.Reserve {
			delete(members, "reserve")
		}
		for i, f := range former.Fingerprints {
			members["fingerprints"].([]any)[i] = fmt.Sprint(f.Scheme, ":", f.Digest)
		}
		formerly = append(formerly, members)
	}
	result["tenant"], result["fingerprint"], result["formerly"] = r.scope.Tenant, id.Fingerprint.Digest, formerly
	return present(result)
}

func (r *run) claim() (any, *contract.Problem) {
	kept, problem := r.settings.KeptRequest(r.request, r.Request.content(), r.scope)
	return r.expected(object{
		"labels": r.request.Labels(), "within": orNull(r.request.Within()),
		"waitMs": r.settings.Wait(r.request).Milliseconds(), "kept": json.RawMessage(cmp.Or(kept, "null")),
	}), problem
}

func (r *run) verdict() (any, *contract.Problem) {
	attempt := convert[contract.Attempt](asFields(r.Attempt))
	verdict, invites := r.settings.Decide(r.request, r.Response.Status, r.Response.headers(), attempt)
	return object{"verdict": verdict, "invites_retry": invites}, nil
}

func (r *run) outcome() (any, *contract.Problem) {
	o := r.settings.Record(r.request, r.Response.Status, r.Response.headers(), r.Response.content())
	stream := contract.IsStream(r.Response.Status, r.Response.headers())
	return withBody(object{"status": o.Status, "content_type": o.ContentType, "headers": o.Headers, "stream": stream}, o.Body), nil
}

func (r *run) answer() (any, *contract.Problem) {
	if stored, ok := r.Answer["outcome"].(object); ok {
		stored["body"] = convert[payload](stored).content()
		r.Answer["outcome"] = asFields(stored)
	}
	response := r.settings.Respond(r.request, r.scope, convert[contract.Answer](asFields(r.Answer)))
	for name, value := range response.Headers {
		response.Headers[name] = toLatin1(value)
	}
	result := object{"status": response.Status, "headers": response.Headers}
	if response.Headers[contract.HeaderError] != "" && response.Headers["content-type"] != contract.PageType {
		result["json"], response.Body = json.RawMessage(response.Body), nil
	}
	return withBody(result, response.Body), nil
}

func TestVectors(t *testing.T) {
	for name, f := range map[string]function{
		"options": (*run).options, "key": (*run).key, "operation": (*run).operation,
		"fingerprint": (*run).digest, "identity": (*run).identity, "claim": (*run).claim,
		"verdict": (*run).verdict, "outcome": (*run).outcome, "answer": (*run).answer,
		"caller": (*run).caller, "redirect": (*run).redirect, "instruction": (*run).instruction, "startup": (*run).startup,
	} {
		all := vectors(name)
		test.Equal(t, len(all) > 0, true)
		for _, v := range all {
			t.Run(name+"/"+v.Name, func(t *testing.T) { test.Equal(t, v.result(f), v.Expect) })
		}
	}
}

func TestScheme2IsUnchanged(t *testing.T) {
	cases := load[struct{ Requests []object }]("/tests/vectors/fingerprint-v2.json").Requests
	test.Equal(t, len(cases) > 0, true)
	for _, c := range cases {
		var headers [][2]any
		for name, value := range c["headers"].(object) {
			headers = append(headers, [2]any{name, value})
		}
		c["headers"], c["body_base64"] = headers, c["body_bytes"]
		options := object{"fingerprint": c["fingerprint"], "fingerprint_headers": c["fingerprint_headers"]}
		test.Equal(t, vector{Options: options, Request: convert[message](c)}.result((*run).digest), c["digest"])
	}
}

func FuzzDamagedRequestGivesAResultOrAClientError(f *testing.F) {
	all := slices.DeleteFunc(slices.Concat(vectors("key"), vectors("fingerprint")), func(v vector) bool {
		return len(v.Request.content()) > 1000
	})
	for i, v := range all {
		body := v.Request.content()
		f.Add(uint(i), v.Request.Target, v.Request.headers()["content-type"] != nil, body[:len(body)*(i%4+1)/4])
	}
	f.Fuzz(func(t *testing.T, i uint, target string, withHeaders bool, body []byte) {
		v := all[i%uint(len(all))]
		if v.Request.Target, v.Request.payload = target, (payload{BodyBase64: body}); !withHeaders {
			v.Request.Headers = [][2]string{{"content-type", "multipart/form-data;" + target}}
		}
		test.Equal(t, contract.IsOperation((&contract.Request{Method: "POST", Target: target}).Operation("")), true)
		for _, f := range []function{(*run).key, (*run).digest} {
			result, _ := v.result(f).(object)
			if !slices.Contains([]any{nil, "key_invalid", "key_missing", "body_too_large"}, result["problem"]) {
				t.Error(result)
			}
		}
	})
}

func TestFirstSent(t *testing.T) {
	for _, v := range vectors("first_sent") {
		got := v.result(func(r *run) (any, *contract.Problem) {
			if at := r.request.FirstSentAt(); !at.IsZero() {
				return at.Format("2006-01-02T15:04:05.000Z07:00"), nil
			}
			return nil, nil
		})
		test.Equal(t, object{v.Name: got}, object{v.Name: v.Expect})
	}
}
