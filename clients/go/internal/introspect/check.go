package introspect

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
)

func unsupported(what string) error {
	return fmt.Errorf("cannot recognize %s in this build (%s); upgrade Semel, or build without obfuscation", what, runtime.Version())
}

// CheckHTTP tries out the middleware's assumptions in the running binary.
func CheckHTTP() error {
	var seen probe
	func() {
		defer func() { _ = recover() }()
		defer http.TimeoutHandler(http.NotFoundHandler(), 0, "").ServeHTTP(&seen, &http.Request{})
		panic("probe")
	}()
	if !seen.timeoutHandler || !seen.panicking {
		return unsupported("panics and time-outs")
	}
	buffered := func(text string) *bufio.Reader { return bufio.NewReader(strings.NewReader(text)) }
	r, err := http.ReadRequest(buffered("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n"))
	if err != nil || !field(SourceOf(r.Body).value, "sawEOF").IsValid() {
		return unsupported("a request's body")
	}
	limited := http.MaxBytesReader(nil, io.NopCloser(r.Body), 2)
	for _, body := range []io.Reader{limited, strings.NewReader("ab"), bytes.NewReader([]byte("ab")), bytes.NewBufferString("ab"), buffered("ab")} {
		if _, _ = body.Read([]byte{0}); !SourceOf(body).started {
			return unsupported("a partly read body")
		}
	}
	return nil
}

type probe struct{ timeoutHandler, panicking bool }

func (*probe) Header() http.Header         { return http.Header{} }
func (*probe) Write(p []byte) (int, error) { return len(p), nil }
func (p *probe) WriteHeader(int)           { p.timeoutHandler, p.panicking = Origin() }
