package introspect

import (
	"io"
	"reflect"
	"slices"
	"strings"
)

const maxReaderDepth = 16

var (
	readerType = reflect.TypeFor[io.Reader]()
	// positions are the fields that leave zero when a reader is first read.
	positions = map[string][]string{
		"bytes.Reader": {"i"}, "strings.Reader": {"i"}, "bytes.Buffer": {"off"}, "bufio.Reader": {"r"},
		"http.body": {"src.n", "src.buf", "src.checkEnd"}, // if it is chunked
	}
)

// A Source is the reader from which a body's bytes come unchanged.
type Source struct {
	value   reflect.Value
	started bool
}

// SourceOf looks through wrappers such as http.MaxBytesReader. Call it before reading the body.
func SourceOf(body io.Reader) (unknown Source) {
	value := indirect(reflect.ValueOf(body))
	for depth := 0; depth < maxReaderDepth && value.Kind() == reflect.Struct; depth++ {
		if paths, known := positions[value.Type().String()]; known {
			return Source{value, slices.ContainsFunc(paths, func(path string) bool {
				position := field(value, path)
				return position.IsValid() && !position.IsZero()
			})}
		}
		inner := wrappedReader(value)
		if t := value.Type(); !inner.IsValid() && t.Size() > 0 && strings.Contains(t.PkgPath(), "net/http") {
			return Source{value, true} // HTTP/2, or a reader of a later Go. It must show that it is whole.
		}
		value = inner
	}
	return unknown
}

// LostBytes reports whether another reader consumed part of the body. Call it after EOF.
func (s Source) LostBytes(read, contentLength int64) bool {
	if received := field(s.value, "stream.bodyBytes"); received.CanInt() {
		return read < received.Int()
	}
	isServers := field(s.value, "sawEOF").IsValid()
	return s.started && read != contentLength || (isServers || read == 0) && read < contentLength
}

// wrappedReader returns a struct's only reader, unless it has a buffer and so may decode or put back bytes.
func wrappedReader(wrapper reflect.Value) (inner reflect.Value) {
	readers := 0
	for i := range wrapper.NumField() {
		switch t := wrapper.Field(i).Type(); {
		case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
			return reflect.Value{}
		case t.Implements(readerType), reflect.PointerTo(t).Implements(readerType):
			inner = indirect(wrapper.Field(i))
			readers++
		}
	}
	if readers != 1 {
		return reflect.Value{}
	}
	return inner
}
