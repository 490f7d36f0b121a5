package contract

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"
)

// Content codings: bounded decompression of gzip and deflate, and Accept-Encoding.

const (
	// perMessage marks a coding that gRPC applies to each message.
	perMessage = "grpc+"
	// frameHeadBytes are a gRPC message's compression flag and 32-bit length.
	frameHeadBytes = 5
)

var (
	zeroWeight = regexp.MustCompile(`^q=(0+(\.0*)?|\.0+)$`)

	errTooLarge    = errors.New("too large when decompressed")
	errUndecodable = errors.New("an unknown coding or damaged data")
)

// A Body is a message's content.
type Body struct {
	content []byte
	// opaque content is as it was sent, because its coding is unknown or its data damaged.
	opaque bool
	// uncounted has the fields of a form that its fingerprint leaves out.
	uncounted []string
}

// DecodeBody refuses a body that exceeds the limit, before or after decompression.
func DecodeBody(headers Headers, raw []byte, maxBytes int64) (Body, *Problem) {
	if int64(len(raw)) > maxBytes {
		return Body{}, ProblemBodyTooLarge.With(maxBytes)
	}
	switch content, err := decode(headers.Codings(), raw, maxBytes); err {
	case nil:
		return Body{content: content}, nil
	case errTooLarge:
		return Body{}, ProblemDecodedTooLarge.With(maxBytes)
	default:
		return Body{content: raw, opaque: true}, nil
	}
}

func (h Headers) codingList(name string) (items []string) {
	text := string([]rune(lower(h.joined(name)))) // replaces bytes that are not UTF-8
	for item := range strings.SplitSeq(strings.ReplaceAll(text, "x-gzip", "gzip"), ",") {
		if item = strings.TrimSpace(item); item != "" && item != "identity" {
			items = append(items, item)
		}
	}
	return items
}

// Codings lists a body's codings in the order in which they were applied.
func (h Headers) Codings() (applied []string) {
	if before(h.mediaType(), "+") == "application/grpc" {
		for _, name := range h.codingList("grpc-encoding") {
			applied = append(applied, perMessage+name)
		}
	}
	return append(applied, h.codingList("content-encoding")...)
}

// Accepts reports whether the client can read all these codings. Without Accept-Encoding it accepts none.
func (r *Request) Accepts(codings ...string) bool {
	listed := map[string]bool{}
	for _, item := range slices.Backward(r.Headers.codingList("accept-encoding")) {
		name, weight, _ := strings.Cut(item, ";")
		listed[strings.TrimSpace(name)] = !zeroWeight.MatchString(strings.TrimSpace(weight))
	}
	for _, name := range r.Headers.codingList("grpc-accept-encoding") {
		listed[perMessage+name] = true
	}
	for _, name := range codings {
		accepted, named := listed[name]
		if !accepted && (named || !listed["*"] || strings.HasPrefix(name, perMessage)) {
			return false
		}
	}
	return true
}

func decode(applied []string, body []byte, maxBytes int64) (_ []byte, err error) {
	if len(applied) > Scheme2CodingsMax {
		return nil, errUndecodable
	}
	for _, coding := range slices.Backward(applied) {
		switch name, framed := strings.CutPrefix(coding, perMessage); {
		case name != "gzip" && name != "deflate":
			err = errUndecodable
		case framed:
			body, err = inflateMessages(name, body, maxBytes)
		default:
			body, err = inflate(name, body, maxBytes)
		}
		if err != nil {
			return nil, err
		}
	}
	return body, nil
}

func inflate(coding string, body []byte, maxBytes int64) (decoded []byte, err error) {
	var reader io.Reader
	source := bytes.NewReader(body)
	switch {
	case coding == "gzip":
		reader, err = gzip.NewReader(source)
	case len(body) > 1 && body[0]&0x0f == 8 && binary.BigEndian.Uint16(body)%31 == 0: // the header of RFC 1950
		reader, err = zlib.NewReader(source)
	default:
		reader = flate.NewReader(source)
	}
	if err == nil {
		decoded, err = io.ReadAll(io.LimitReader(reader, maxBytes+1))
	}
	switch {
	case int64(len(decoded)) > maxBytes:
		return nil, errTooLarge
	case err != nil || source.Len() > 0:
		return nil, errUndecodable
	}
	return decoded, nil
}

// inflateMessages returns the same gRPC messages, uncompressed.
func inflateMessages(coding string, body []byte, maxBytes int64) (decoded []byte, err error) {
	for frames := 0; len(body) > 0; frames++ {
		if frames == Scheme2FramesMax || len(body) < frameHeadBytes || body[0] > 1 {
			return nil, errUndecodable
		}
		end := frameHeadBytes + int64(binary.BigEndian.Uint32(body[1:]))
		if end > int64(len(body)) {
			return nil, errUndecodable
		}
		message := body[frameHeadBytes:end]
		if body[0] == 1 {
			if message, err = inflate(coding, message, maxBytes-int64(len(decoded))); err != nil {
				return nil, err
			}
		}
		decoded = append(binary.BigEndian.AppendUint32(append(decoded, 0), uint32(len(message))), message...)
		if body = body[end:]; int64(len(decoded)) > maxBytes {
			return nil, errTooLarge
		}
	}
	return decoded, nil
}
