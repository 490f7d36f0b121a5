package semelgin

import (
	"bufio"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/adapter"
)

const notWritten = -1

// A writer is gin's own writer, until the exchange diverts the response.
type writer struct {
	gin.ResponseWriter
	exchange *adapter.Exchange
	context  *gin.Context

	status, size, errorsSeen int
	hasStatus, failed        bool
}

func (w *writer) diverted() bool {
	_, diverted := w.exchange.Writer()
	return diverted
}

func (w *writer) noteErrors() {
	all := w.context.Errors
	for _, err := range all[min(w.errorsSeen, len(all)):] {
		w.exchange.Failed(err.Err, err.IsType(gin.ErrorTypeBind))
		w.failed = true
	}
	w.errorsSeen = len(all)
}

// end reports whether the request is answered. An error that nobody has turned into a response must not become a 200.
func (w *writer) end() (answered bool) {
	switch w.noteErrors(); {
	case !w.diverted():
	case w.failed && !w.Written() && w.status < http.StatusBadRequest:
		w.ResponseWriter.WriteHeader(http.StatusInternalServerError) // Middleware further out can still change it.
		return false
	case w.hasStatus:
		w.WriteHeaderNow()
	}
	return true
}

func (w *writer) Unwrap() http.ResponseWriter { return adapter.Switch{Exchange: w.exchange} }

func (w *writer) Header() http.Header { return w.Unwrap().Header() }

func (w *writer) WriteHeader(status int) {
	if w.hasStatus = true; !w.diverted() || w.Written() {
		w.Unwrap().WriteHeader(status) // A second status tells the recorder of a late failure.
	} else if status > 0 {
		w.status = status
	}
}

func (w *writer) WriteHeaderNow() {
	if !w.diverted() {
		w.ResponseWriter.WriteHeaderNow()
	} else if !w.Written() {
		w.size = 0
		w.noteErrors()
		w.Unwrap().WriteHeader(w.status)
	}
}

func (w *writer) Write(p []byte) (int, error) {
	if !w.diverted() {
		return w.ResponseWriter.Write(p)
	}
	w.WriteHeaderNow()
	n, err := w.Unwrap().Write(p)
	w.size += n
	return n, err
}

func (w *writer) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

func (w *writer) Flush() {
	if w.diverted() {
		w.WriteHeaderNow()
	}
	_ = http.NewResponseController(w.Unwrap()).Flush()
}

func (w *writer) Status() int {
	if w.diverted() {
		return w.status
	}
	return w.ResponseWriter.Status()
}

func (w *writer) Size() int {
	if w.diverted() {
		return w.size
	}
	return w.ResponseWriter.Size()
}

func (w *writer) Written() bool { return w.Size() != notWritten }

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.Unwrap()).Hijack()
}

// CloseNotify hides a client that has left, because Context.Stream would end the response early.
func (w *writer) CloseNotify() <-chan bool {
	if w.diverted() {
		return nil
	}
	return w.ResponseWriter.CloseNotify()
}

// answers reports whether Record answers an unhandled error. Under the route's own claim, the error of another call says
// nothing about the route's key. One that proves an earlier completion or a cancellation is left to the handler.
func (w *writer) answers(err error) bool {
	return adapter.Answers(err) || !w.diverted() && semel.ErrorCode(err) != "" && semel.Decide(err).Action != semel.ActionAck
}
