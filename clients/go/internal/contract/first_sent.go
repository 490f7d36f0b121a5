package contract

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"
)

var (
	httpDate = regexp.MustCompile("^(?:" + FirstSentHttpDate + ")$")
	rfc3339  = regexp.MustCompile("^(?:" + FirstSentRfc3339 + ")$")
)

// FirstSentAt returns when the client says that it first sent the request, or the zero time. The first of the headers that
// is present decides, even if it is malformed.
func (r *Request) FirstSentAt() (none time.Time) {
	i := slices.IndexFunc(FirstSentHeaders, r.Headers.has)
	if i < 0 {
		return none
	}
	text := r.Headers.joined(FirstSentHeaders[i])
	if m := httpDate.FindStringSubmatch(text); m != nil {
		text = fmt.Sprintf("%s-%02d-%sT%sZ", m[3], slices.Index(FirstSentMonths, m[2])+1, m[1], m[4])
	}
	m := rfc3339.FindStringSubmatch(text)
	if m == nil {
		return none
	}
	parsed, err := time.Parse(time.RFC3339, m[1]+"T"+m[2]+"."+cmp.Or(m[3], "0")+cmp.Or(m[4], "Z"))
	if err != nil {
		return none
	}
	return WireTime(parsed)
}

// WireTime returns a time as the store takes it, or the zero time if it is out of range.
func WireTime(t time.Time) time.Time {
	if t = t.UTC(); t.Year() < 1970 || t.Year() > 9999 {
		return time.Time{}
	}
	return t.Truncate(time.Millisecond)
}
