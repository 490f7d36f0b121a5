package transport

import (
	"fmt"
	"testing"
)

func FuzzAcceptedRepliesEncodeToTheSameBytes(f *testing.F) {
	for _, seed := range []string{"200 {}\nalone\n", "+200 {}\nalone\n", "200 \n200\n", "alone\nalone\n\n", "alone\r\nalone\n"} {
		f.Add(seed, uint8(2))
	}
	f.Fuzz(func(t *testing.T, body string, count uint8) {
		replies, encoded := parseReplies(reply{body: []byte(body)}, int(count)), ""
		for _, r := range replies {
			if r == nil {
				encoded += "alone\n"
			} else {
				encoded += fmt.Sprintf("%d %s\n", r.status, r.body)
			}
		}
		if replies != nil && (len(replies) != int(count) || encoded != body) {
			t.Errorf("read %q as %q", body, encoded)
		}
	})
}
