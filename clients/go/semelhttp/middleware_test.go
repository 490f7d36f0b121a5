package semelhttp

import (
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestMain(m *testing.M) { test.Main(m) }

// byToken configures a service whose login is inside the middleware, and sends its only 401.
func byToken(e *engine) {
	WithCredentialHeaders("Authorization")(e)
	extend(&e.settings.Release, []int{401})
}

// A service is a handler behind the middleware. All requests to it carry one key.
type service struct {
	*httptest.Server
	key     string
	effects atomic.Int64
}

func serve(t *testing.T, config semel.Config, options Options, handler http.HandlerFunc) *service {
	return serveWith(t, test.Client(t, config), options, handler)
}

func serveWith(t *testing.T, client *semel.Client, options Options, handler http.HandlerFunc) *service {
	s := &service{key: rand.Text()}
	options.Logger = test.Quiet
	counted := func(w http.ResponseWriter, r *http.Request) { s.effects.Add(1); handler(w, r) }
	var callers []Option
	if options.Principal == nil && !options.Shared {
		callers = []Option{byToken}
	}
	s.Server = httptest.NewServer(Middleware(client, options, callers...)(http.HandlerFunc(counted)))
	t.Cleanup(s.Close)
	return s
}

func unique(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, rand.Text()) }

// A request has its headers one to a line.
type request struct{ path, body, headers string }

func (s *service) open(r request) *http.Response {
	out := test.Must(http.NewRequest("POST", s.URL+r.path, strings.NewReader(r.body)))
	out.Header.Set("Idempotency-Key", s.key)
	for line := range strings.Lines(r.headers) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		out.Header.Set(name, value)
	}
	return test.Must(s.Client().Transport.RoundTrip(out))
}

type response struct {
	http.Header
	body string
	// summary is the status, followed by "replay" or a problem's code.
	summary string
}

func (s *service) post(r request) response {
	in := s.open(r)
	defer in.Body.Close()
	body := test.Must(io.ReadAll(in.Body))
	var p problem
	if json.Unmarshal(body, &p); in.Header.Get("Idempotent-Replayed") == "true" {
		p.Code = "replay"
	}
	return response{in.Header, string(body), strings.TrimSpace(fmt.Sprint(in.StatusCode, " ", p.Code))}
}

func TestConformance(t *testing.T) {
	for _, flags := range [][]string{{"--strict"}, {"--strict", "--http2"}} {
		t.Run(strings.Join(flags, ""), func(t *testing.T) {
			t.Parallel()
			client, mux := test.Client(t, semel.Config{}), http.NewServeMux()
			mux.HandleFunc("POST /orders", unique)
			mux.HandleFunc("POST /slow", func(w http.ResponseWriter, r *http.Request) { time.Sleep(time.Second); unique(w, r) })
			mux.Handle("POST /required", Middleware(client, Options{RequireKey: true}, byToken)(http.HandlerFunc(unique)))
			server := httptest.NewUnstartedServer(Middleware(client, Options{}, byToken)(mux))
			server.Config.Protocols = new(http.Protocols)
			server.Config.Protocols.SetHTTP1(true)
			server.Config.Protocols.SetUnencryptedHTTP2(true)
			server.Start()
			defer server.Close()
			args := []string{"conformance", "--target", server.URL + "/orders", "--slow-path=/slow", "--required-path=/required"}
			output, err := test.Command(append(args, flags...)...).CombinedOutput()
			t.Logf("%s", output)
			test.NoError(t, err)
			nested := &service{Server: server, key: rand.Text()}
			test.Equal(t, nested.post(request{path: "/required"}).summary, "200")
		})
	}
}

func TestReplayedHeadersAndEncoding(t *testing.T) {
	s := serve(t, semel.Config{}, Options{RecordHeaders: []string{"X-Order"}}, func(w http.ResponseWriter, r *http.Request) {
		claim, _ := ClaimFromContext(r.Context())
		for _, name := range []string{"Set-Cookie", "Location", "X-Order", "Access-Control-Allow-Origin"} {
			w.Header().Set(name, claim.DownstreamKey)
		}
		w.Header().Set("Content-Encoding", r.Header.Get("Accept-Encoding"))
		compressed := gzip.NewWriter(w)
		io.Copy(compressed, r.Body)
		compressed.Close()
	})
	original := request{"", "paid", "Accept-Encoding: br, gzip\nOrigin: a"}
	first, same, other := s.post(original), s.post(original), s.post(request{"", "paid", "Accept-Encoding: *, gzip;q=0"})
	test.Equal(t, []string{same.body, other.body}, []string{first.body, "paid"})
	for name, want := range map[string][3]bool{
		"Set-Cookie":                  {true, false, false},
		"Location":                    {true, true, true},
		"X-Order":                     {true, true, true},
		"Content-Encoding":            {true, true, false},
		"Access-Control-Allow-Origin": {true, true, false},
	} {
		if got := [3]bool{first.Get(name) != "", same.Get(name) != "", other.Get(name) != ""}; got != want {
			t.Errorf("%s is present in %v, want %v", name, got, want)
		}
	}
}

func TestStreamIsRecordedAfterTheClientLeaves(t *testing.T) {
	proceed := make(chan struct{})
	s := serve(t, semel.Config{}, Options{}, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "one ")
		w.(http.Flusher).Flush()
		<-proceed
		fmt.Fprint(w, "two ", r.Context().Err())
	})
	started := time.Now()
	stream := s.open(request{}).Body
	test.Equal(t, string(test.Must(io.ReadAll(io.LimitReader(stream, 4)))), "one ")
	stream.Close()
	twin := s.post(request{})
	close(proceed)
	test.Equal(t, twin.summary+" "+twin.Get("Stripe-Should-Retry"), "409 in_progress true")
	test.Equal(t, test.Must(time.ParseDuration(twin.Get("Retry-After")+"s")) <= time.Since(started)+2*time.Second, true)
	test.Equal(t, s.post(request{headers: "Prefer: wait=30"}).body, "one two <nil>")
}

func TestSizeLimits(t *testing.T) {
	var s *service
	full := request{body: "0123456789"}
	options := Options{MaxBodyBytes: 10, MaxBufferedBytes: 15, MaxResponseBytes: 5}
	s = serve(t, semel.Config{}, options, func(w http.ResponseWriter, r *http.Request) {
		test.Equal(t, s.post(full).summary, "503 unavailable")
		io.Copy(w, iotest.OneByteReader(r.Body))
	})
	test.Equal(t, s.post(request{body: full.body + "x"}).summary, "413 body_too_large")
	test.Equal(t, s.post(full).body, full.body)
	test.Equal(t, s.post(full).summary, "409 outcome_not_stored")
}

func TestStoreFailuresFailClosed(t *testing.T) {
	const short = 100 * time.Millisecond
	down := serve(t, semel.Config{}, Options{}, unique)
	up := test.Store(t).Down()
	test.Equal(t, down.post(request{}).summary, "503 store_unavailable")
	test.Equal(t, down.effects.Load(), 0)
	up()

	forgetful := semel.Config{RecordTimeout: short, WrapTransport: test.Drop("complete")}
	queued := serve(t, forgetful, Options{}, unique).post(request{})
	test.Equal(t, queued.summary+" "+queued.Get("Semel-Effect"), "503 outcome_indeterminate unknown")
	stream := serve(t, forgetful, Options{}, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "4")
		io.WriteString(w, "paid")
		w.(http.Flusher).Flush()
	}).open(request{}).Body
	defer stream.Close()
	_, err := io.ReadAll(stream)
	test.Equal(t, err, io.ErrUnexpectedEOF)
}

func TestBehindOtherMiddleware(t *testing.T) {
	protected, mux := Middleware(test.Client(t, semel.Config{}), Options{}, byToken)(http.HandlerFunc(unique)), http.NewServeMux()
	mux.Handle("/a/", http.StripPrefix("/a", protected))
	mux.Handle("/b/", http.StripPrefix("/b", protected))
	mux.HandleFunc("/parsed", func(w http.ResponseWriter, r *http.Request) { r.ParseForm(); protected.ServeHTTP(w, r) })
	mux.HandleFunc("/read", func(w http.ResponseWriter, r *http.Request) { io.ReadAll(r.Body); protected.ServeHTTP(w, r) })
	s := &service{Server: httptest.NewServer(mux), key: rand.Text()}
	defer s.Close()
	for _, c := range [][3]string{
		{"/a/orders", "", "200"}, {"/b/orders", "", "200"},
		{"/parsed", "n=1", "200"}, {"/parsed", "n=2", "422 key_reused"}, {"/read", "n=1", "500 internal"},
	} {
		test.Equal(t, s.post(request{c[0], c[1], "Content-Type: application/x-www-form-urlencoded"}).summary, c[2])
	}
}

func TestConsumedBodyIsRefused(t *testing.T) {
	protected := Middleware(test.Client(t, semel.Config{}), Options{}, byToken)(http.HandlerFunc(unique))
	for _, http2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			start := test.Must(io.ReadAll(io.LimitReader(r.Body, int64(len(r.URL.RawQuery)))))
			switch r.URL.Path {
			case "/limited":
				r.Body = http.MaxBytesReader(w, r.Body, 100)
			case "/restored":
				r.Body = io.NopCloser(io.MultiReader(strings.NewReader(string(start)), r.Body))
			}
			protected.ServeHTTP(w, r)
		}))
		server.EnableHTTP2 = http2
		server.StartTLS()
		defer server.Close()
		for _, c := range []struct {
			body, consumed string
			length         int64
			want           int
		}{
			{"", "", -1, 200}, {"", "?a", -1, 200}, {"ab", "", -1, 200}, {"ab", "/limited", -1, 200},
			{"ab", "/restored?a", -1, 200}, {"ab", "/restored?a", 2, 200},
			{"ab", "?all", -1, 500}, {"ab", "?a", 2, 500}, {"ab", "?a", -1, 500},
			{"ab", "/limited?a", 2, 500}, {"ab", "/limited?a", -1, 500}, {"ab", "/limited?all", -1, 500},
		} {
			r := test.Must(http.NewRequest("POST", server.URL+c.consumed, io.MultiReader(strings.NewReader(c.body))))
			r.ContentLength, r.Header["Idempotency-Key"] = c.length, []string{rand.Text()}
			answer := test.Must(server.Client().Do(r))
			answer.Body.Close()
			test.Equal(t, fmt.Sprint(http2, c, answer.StatusCode), fmt.Sprint(http2, c, c.want))
		}
	}
}

func TestClaimHasTheRequestsTimeAndTrace(t *testing.T) {
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	var times []any
	wrap := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		test.Equal(t, r.Header.Get("Traceparent"), parent)
		var claim test.Object
		json.NewDecoder(test.Must(r.GetBody())).Decode(&claim)
		times = append(times, claim["first_sent_at"], claim["created_at"])
		return next.RoundTrip(r)
	})
	hidesPath := semel.WithOnEvent(func(_ context.Context, event semel.Event) { test.Equal(t, event.Operation, "POST") })
	s := serveWith(t, test.Client(t, semel.Config{WrapTransport: wrap}, hidesPath), Options{}, unique)
	sent := time.Now().Add(-time.Minute).UTC()
	headers := "Idempotency-First-Sent: " + sent.Format(http.TimeFormat) + "\nTraceparent: " + parent
	test.Equal(t, s.post(request{path: "/users/7", headers: headers}).summary, "200")
	test.Equal(t, times, []any{sent.Format(time.RFC3339), nil})
}

func TestParsedUploadIsReplayed(t *testing.T) {
	protected := Middleware(test.Client(t, semel.Config{}), Options{}, byToken)(http.HandlerFunc(unique))
	s := &service{key: rand.Text(), Server: httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.FormValue("csrf")
		protected.ServeHTTP(w, r)
	}))}
	defer s.Close()
	for _, c := range [][3]string{{"a", "100", "200"}, {"b", "100", "200 replay"}, {"a", "999", "422 key_reused"}} {
		body := fmt.Sprintf("--%s\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\n%s\r\n--%[1]s--\r\n", c[0], c[1])
		test.Equal(t, s.post(request{"", body, "Content-Type: multipart/form-data; boundary=" + c[0]}).summary, c[2])
	}
}
