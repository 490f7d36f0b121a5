package semelhttp

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"mime/multipart"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

// Conversions between the messages of net/http and of the contract.

// absoluteForm matches the scheme and authority of a request that was sent as if to a forward proxy.
var absoluteForm = regexp.MustCompile(`^[A-Za-z][^:/?]*://[^/?]*/?`)

// requestHead reads the target as it was sent, which http.StripPrefix and routers leave alone.
func requestHead(r *http.Request) *contract.Request {
	target := absoluteForm.ReplaceAllString(cmp.Or(r.RequestURI, r.URL.RequestURI()), "/")
	head := &contract.Request{Method: r.Method, Target: target, Headers: lowerCase(r.Header)}
	if r.Host != "" {
		head.Headers["host"] = []string{r.Host}
	}
	// The whole certificate counts. Callers may share its alternative names, and the server need not have verified them.
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		head.Peer = [][2]string{{"certificate:der", string(r.TLS.PeerCertificates[0].Raw)}}
	}
	return head
}

func lowerCase(header http.Header) contract.Headers {
	headers := make(contract.Headers, len(header))
	for _, name := range slices.Sorted(maps.Keys(header)) {
		headers.Add(name, header[name]...)
	}
	return headers
}

func withBody(ctx context.Context, r *http.Request, body []byte) *http.Request {
	r = r.Clone(ctx)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return r
}

// serveCopy calls the handler with a copy of the request, and notes the route that a ServeMux chose for it.
func (x *exchange) serveCopy(w http.ResponseWriter, r *http.Request) {
	defer removeUploads(r, r.MultipartForm)
	defer func() { x.route = r.Pattern }()
	x.next.ServeHTTP(w, r)
}

// serveKeyless lets the handler of a request without a key use Step. Outer middleware still sees what the handler did to
// the request, as if that had not been copied.
func (x *exchange) serveKeyless(ctx context.Context) {
	r := x.r.WithContext(ctx)
	defer func() {
		// Writing to an unchanged request would race with outer middleware that only reads it.
		if r.Pattern != x.r.Pattern || r.URL != x.r.URL || r.RemoteAddr != x.r.RemoteAddr || r.Host != x.r.Host ||
			len(r.Form) != len(x.r.Form) || r.MultipartForm != x.r.MultipartForm || r.Context() != ctx {
			handed := x.r.Context()
			if r.Context() != ctx {
				handed = r.Context()
			}
			*x.r = *r.WithContext(handed)
		}
	}()
	x.serveCopy(x.w, r)
}

// showRoute tells outer middleware the request's route, by which tracing names its span. A replay never reaches the
// router, so a ServeMux is asked. This must come last, because an option's function may derive names from the pattern.
func (x *exchange) showRoute() {
	if mux, ok := x.next.(*http.ServeMux); ok && x.route == "" && x.key != "" {
		_, x.route = mux.Handler(x.r)
	}
	if x.route != "" && x.route != x.r.Pattern {
		x.r.Pattern = x.route
	}
}

// removeUploads deletes a copied request's own temporary files. net/http does this only for the original.
func removeUploads(r *http.Request, inherited *multipart.Form) {
	if r.MultipartForm != nil && r.MultipartForm != inherited {
		_ = r.MultipartForm.RemoveAll()
	}
}

func (x *exchange) refuse(p *problem) { writeResponse(x.w, x.settings.Render(x.head, p)) }

func writeResponse(w http.ResponseWriter, reply contract.Response) {
	setHeaders(w.Header(), reply.Headers)
	w.WriteHeader(reply.Status)
	_, _ = w.Write(reply.Body)
}

func setHeaders(header http.Header, lines map[string]string) {
	for name, value := range lines {
		if name == contract.ExposeHeaders && header.Get(name) != "" {
			value = joined(header, name) + ", " + value
		}
		header.Set(name, value)
	}
}

func joined(header http.Header, name string) string { return strings.Join(header.Values(name), ", ") }
