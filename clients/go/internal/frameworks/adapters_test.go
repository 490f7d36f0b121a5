package frameworks

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/gin-gonic/gin/binding"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestMain(m *testing.M) {
	gin.SetMode(gin.ReleaseMode)
	m.Run()
}

// A site gets requests that all have one key.
type site struct {
	t         *testing.T
	url, body string
}

func serve(t *testing.T, h http.Handler) *site {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return &site{t, server.URL, "100"}
}

func (s *site) open(headers ...string) (*http.Response, error) {
	r := test.Must(http.NewRequest("POST", s.url, strings.NewReader(s.body)))
	r.Header, r.Close = http.Header{"Idempotency-Key": {"k"}, "Authorization": {"a1"}, "Prefer": {"wait=30"}}, true
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		if r.Header.Del(name); value != "" {
			r.Header.Set(name, value)
		}
	}
	return http.DefaultClient.Do(r)
}

// expect checks a response's status and whether it is a replay, and returns its body.
func (s *site) expect(want string, headers ...string) string {
	s.t.Helper()
	response := test.Must(s.open(headers...))
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	got := fmt.Sprint(response.StatusCode)
	if err != nil {
		got += " cut"
	} else if response.Header.Get("Idempotent-Replayed") == "true" {
		got += " replay"
	}
	test.Equal(s.t, got, want)
	return string(body)
}

func created(w http.ResponseWriter, _ *http.Request) error {
	w.WriteHeader(201)
	io.WriteString(w, rand.Text())
	return nil
}

func failing(err error) handler { return func(http.ResponseWriter, *http.Request) error { return err } }

func inEachApp(t *testing.T, check func(t *testing.T, start func(handler) *site)) {
	for name, app := range apps {
		for _, order := range []string{"recover record", "recover gzip record", "recover record gzip", "record recover gzip"} {
			t.Run(name+" "+order, func(t *testing.T) {
				check(t, func(h handler) *site { return serve(t, app(semeltest.New(t).Client, strings.Fields(order), h)) })
			})
		}
	}
}

func TestReplayIsAuthorizedAndReadable(t *testing.T) {
	inEachApp(t, func(t *testing.T, start func(handler) *site) {
		s := start(created)
		first := s.expect("201")
		test.Equal(t, len(first), len(rand.Text()))
		test.Equal(t, s.expect("201 replay", "Authorization: a2"), first)
		test.Equal(t, s.expect("201 replay", "Accept-Encoding: identity"), first)
		s.expect("401", "Fault: revoked")
		s.expect("422", "Authorization")
		s.expect("201", "Idempotency-Key: guest-first", "Authorization")
		s.expect("422", "Idempotency-Key: guest-first")
		test.Equal(t, s.expect("201", "Authorization: b1", "Accept-Encoding: identity"), s.expect("201 replay", "Authorization: b1"))
		test.Equal(t, len(s.expect("201", "Idempotency-Key")), len(first))
	})
}

func TestFinalResponseDecides(t *testing.T) {
	inEachApp(t, func(t *testing.T, start func(handler) *site) {
		type W = http.ResponseWriter
		for want, h := range map[[2]string]handler{
			{"402", "402 replay"}: failing(statusError(402)),
			{"401", "409"}:        failing(statusError(401)),
			{"429", "409"}:        failing(statusError(429)),
			{"503", "503"}:        failing(semel.NoEffect(statusError(503))),
			{"200", "200 replay"}: failing(nil),
			{"204", "204 replay"}: func(w W, _ *http.Request) error { w.WriteHeader(204); return nil },
			{"500", "409"}:        func(W, *http.Request) error { panic("bug") },
			{"502", "409"}:        func(w W, r *http.Request) error { created(w, r); panic("bug") },
			{"201 cut", "409"}: func(w W, r *http.Request) error {
				created(w, r)
				w.(http.Flusher).Flush()
				return semel.NoEffect(io.EOF)
			},
		} {
			s := start(h)
			if first, retry := s.expect(want[0]), s.expect(want[1]); want[1] != "409" {
				test.Equal(t, retry, first)
			}
		}
		s := start(created)
		s.expect("502", "Fault: commit")
		s.expect("409")
	})
}

func TestHalfAnInstallationIsRefused(t *testing.T) {
	for _, app := range apps {
		serve(t, app(semeltest.New(t).Client, nil, func(http.ResponseWriter, *http.Request) error { panic("ran") })).expect("500")
	}
}

func TestMovingFromTheOuterMiddleware(t *testing.T) {
	for _, app := range apps {
		client := semeltest.New(t).Client
		outer, adapted := semelhttp.Middleware(client, ownLogin, byToken), app(client, []string{"record"}, created)
		before := serve(t, outer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { created(w, r) })))
		after, both := serve(t, adapted), serve(t, outer(adapted))
		test.Equal(t, before.expect("201"), after.expect("201 replay"))
		after.expect("422", "Authorization: b1")
		after.expect("201", "Idempotency-Key: new")
		before.expect("422", "Idempotency-Key: new")
		test.Equal(t, both.expect("201", "Idempotency-Key: both"), after.expect("201 replay", "Idempotency-Key: both"))
	}
}

func TestEchoHTTPErrors(t *testing.T) {
	for _, c := range []struct {
		status int
		mark   func(error) error
		retry  string
	}{{402, nil, "402 replay"}, {401, nil, "401"}, {503, semel.NoEffect, "503"}} {
		var err4, err5 error = echo.NewHTTPError(c.status), echo5.NewHTTPError(c.status, "")
		if c.mark != nil {
			err4, err5 = c.mark(err4), c.mark(err5)
		}
		e4, e5 := echo.New(), echo5.New()
		e4.POST("/", test.Must(semelecho.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(echo.Context) error { return err4 }), semelecho.Record)
		e5.POST("/", test.Must(semelecho5.New(semeltest.New(t).Client, nil, ownLogin, byToken))(func(*echo5.Context) error { return err5 }), semelecho5.Record)
		for _, s := range []*site{serve(t, e4), serve(t, e5)} {
			test.Equal(t, s.expect(fmt.Sprint(c.status)), s.expect(c.retry))
		}
	}
}

func TestWrapMiddlewareFailsClosed(t *testing.T) {
	wrap := func() func(http.Handler) http.Handler {
		return semelhttp.Middleware(semeltest.New(t).Client, ownLogin, byToken)
	}
	e4, e5, mounted := echo.New(), echo5.New(), echo.New()
	e4.POST("/", func(echo.Context) error { return echo.NewHTTPError(402) }, echo.WrapMiddleware(wrap()))
	e5.POST("/", func(*echo5.Context) error { return echo5.NewHTTPError(402, "") }, echo5.WrapMiddleware(wrap()))
	for _, s := range []*site{serve(t, e4), serve(t, e5)} {
		s.expect("402")
		s.expect("409")
	}
	mounted.POST("/", echo.WrapHandler(wrap()(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))))
	s := serve(t, mounted)
	s.expect("200")
	s.expect("200 replay")
}

func ginRoute(t *testing.T, h gin.HandlerFunc) *site {
	router, bind := gin.New(), func(c *gin.Context) { c.ShouldBindBodyWith(new(int), binding.JSON) }
	router.POST("/", semelgin.Record, bind, test.Must(semelgin.New(semeltest.New(t).Client, nil, ownLogin, byToken))(h))
	return serve(t, router)
}

func TestGinStreamOutlastsItsClient(t *testing.T) {
	left, sent := make(chan struct{}), 0
	s := ginRoute(t, func(c *gin.Context) {
		c.Stream(func(io.Writer) bool {
			if sent++; sent > 2 {
				<-left
				time.Sleep(20 * time.Millisecond)
			}
			c.SSEvent("", sent)
			return sent < 6
		})
	})
	test.Must(s.open()).Body.Close()
	close(left)
	test.Equal(t, strings.Count(s.expect("200 replay"), "data:"), 6)
	s.body = "999"
	s.expect("422")
}

func TestGinErrorsWithoutAnErrorHandler(t *testing.T) {
	for want, h := range map[[2]string]gin.HandlerFunc{
		{"500", "409"}:        func(c *gin.Context) { c.JSON(201, make(chan int)) },
		{"500", "500"}:        func(c *gin.Context) { c.Error(semel.NoEffect(io.EOF)) },
		{"503", "503"}:        func(c *gin.Context) { c.AbortWithError(503, semel.NoEffect(io.EOF)) },
		{"400", "400 replay"}: func(c *gin.Context) { c.BindJSON(new(string)) },
	} {
		s := ginRoute(t, h)
		s.expect(want[0])
		s.expect(want[1])
	}
}
