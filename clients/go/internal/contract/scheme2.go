package contract

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"github.com/semel-db/semel/clients/go/fingerprint"
)

// Fingerprint scheme 2, as crates/proxy/src/FORMAT.md defines it. It never changes.

const scheme = 2

func hashForm(scheme, form byte, content []byte) fingerprint.Digest {
	hash := sha256.New()
	hash.Write(append([]byte("semel-fp"), scheme, form))
	hash.Write(content)
	return fingerprint.Digest(hash.Sum(nil))
}

func rawDigest(content []byte) fingerprint.Digest { return fingerprint.Raw(content).Digest }

// A preimage is the length-prefixed content of a digest.
type preimage []byte

func (p preimage) sum(form byte) fingerprint.Digest { return hashForm(scheme, form, p) }

func (p preimage) number(n uint64) preimage { return binary.BigEndian.AppendUint64(p, n) }

func (p preimage) absent() preimage { return p.number(math.MaxUint64) }

func (p preimage) value(text string) preimage { return append(p.number(uint64(len(text))), text...) }

func (p preimage) digest(d fingerprint.Digest) preimage { return p.value(string(d[:])) }

func (p preimage) optional(text *string) preimage {
	if text == nil {
		return p.absent()
	}
	return p.value(*text)
}

func (p preimage) fields(fields []field) preimage {
	p = p.number(uint64(len(fields)))
	for _, f := range fields {
		if f.bare {
			p = p.value(f.name).absent()
		} else {
			p = p.value(f.name).value(f.value)
		}
	}
	return p
}

func (p preimage) headers(headers Headers, names []string) preimage {
	var fields []field
	for _, name := range names {
		if headers.has(name) {
			fields = append(fields, field{name: name, value: headers.joined(name)})
		}
	}
	return p.fields(sortByName(fields))
}

// fingerprinter hashes the body once, and returns the request's digest as a function of its credentials.
func (s *Settings) fingerprinter(r *Request, body Body) (func([]field) fingerprint.Digest, *Problem) {
	if s.Fingerprint == "none" {
		return func(credentials []field) fingerprint.Digest { return preimage{}.fields(credentials).sum('k') }, nil
	}
	path, query, hasQuery := strings.Cut(r.Target, "?")
	if dropped := s.uncounted("query"); dropped != nil {
		query = formWithout(query, in(dropped))
		hasQuery = query != ""
	}
	head := preimage{}.value(strings.ToUpper(r.Method)).value(normalizePath(path))
	if hasQuery {
		head = head.digest(formDigest(query))
	} else {
		head = head.absent()
	}
	chosen := s.FingerprintHeaders
	if s.DuplicateWindow != nil {
		chosen = slices.DeleteFunc(slices.Clone(chosen), in(s.KeyHeaders, s.uncounted("header")))
	}
	head = head.headers(r.Headers, chosen).headers(r.Headers, Scheme2Selectors)
	content, problem := s.bodyDigest(r.Headers, body)
	return func(credentials []field) fingerprint.Digest { return head.fields(credentials).digest(content).sum('h') }, problem
}

func formDigest(form string) fingerprint.Digest {
	if fields, ok := canonicalForm(form); ok {
		return preimage{}.fields(fields).sum('f')
	}
	return rawDigest([]byte(form))
}

func (s *Settings) bodyDigest(headers Headers, body Body) (fingerprint.Digest, *Problem) {
	dropped := in(s.uncounted("form"), body.uncounted)
	switch mediaType := headers.mediaType(); {
	case body.opaque:
		return preimage{}.value(strings.Join(headers.Codings(), ",")).digest(rawDigest(body.content)).sum('e'), nil
	case mediaType == "application/x-www-form-urlencoded":
		if form := formWithout(string(body.content), dropped); form != "" {
			return formDigest(form), nil
		}
		return rawDigest(nil), nil
	case strings.HasPrefix(mediaType, "multipart/"):
		if parts := parseMultipart(headers.first("content-type"), body.content); parts != nil {
			if mediaType == "multipart/form-data" {
				parts = ordered(slices.DeleteFunc(parts, func(p part) bool { return dropped(p.fieldName()) }), part.fieldName)
			}
			return multipartDigest(parts), nil
		}
	case mediaType == "application/json" || strings.HasSuffix(mediaType, "+json"):
		without := slices.Concat(s.FingerprintWithout, s.uncounted("json"))
		return jsonDigest(body.content, bytes.TrimPrefix(body.content, []byte(bom)), without)
	}
	return rawDigest(body.content), nil
}

func multipartDigest(parts []part) fingerprint.Digest {
	var hashed preimage
	jsonParts := 0
	for _, p := range parts {
		hashed = hashed.optional(p.name).optional(p.filename).optional(p.extendedFilename)
		hashed = hashed.optional(p.contentType).optional(p.contentID)
		// An uploaded file is stored as it is, so its bytes count even if it is JSON.
		isFile := p.filename != nil || p.extendedFilename != nil
		isJSON := !isFile && p.contentType != nil && strings.HasPrefix(*p.contentType, "application/json")
		if content := []byte(p.content); isJSON && jsonParts < Scheme2JSONPartsMax {
			digest, _ := jsonDigest(content, content, nil)
			hashed, jsonParts = hashed.digest(digest), jsonParts+1
		} else {
			hashed = hashed.digest(rawDigest(content))
		}
	}
	return hashed.sum('m')
}
