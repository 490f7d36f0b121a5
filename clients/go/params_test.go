package semel

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

// BenchmarkRequest times what a request of 200 items costs before its claim, and a durable call's before its function runs.
func BenchmarkRequest(b *testing.B) {
	type item struct {
		SKU      string `json:"sku"`
		Quantity int    `json:"quantity"`
	}
	type order struct{ Items []item }
	for name, least := range map[string]int{"full": 1, "zeros": 0} {
		var request order
		for i := range 200 {
			request.Items = append(request.Items, item{fmt.Sprint("sku-", i), least + i%2})
		}
		b.Run("run/"+name, func(b *testing.B) {
			for b.Loop() {
				if _, _, err := (Params{Request: request}).identify(false); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run("durable/"+name, func(b *testing.B) {
			for b.Loop() {
				kept, digest, _ := keepInput(request)
				l := &lane{grant: &claimAnswer{KeptRequest: kept}, claim: claimRequest{KeptRequest: kept}}
				l.claim.Fingerprints = append(l.claim.Fingerprints, digest)
				if _, err := inputOf[order](l); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func TestPrintedParamsShowNoRequest(t *testing.T) {
	var printed strings.Builder
	params := Params{Operation: "charge", Key: "k", Request: "card"}
	fmt.Fprintf(&printed, "%v %+v\n", params, &params)
	slog.New(slog.NewJSONHandler(&printed, nil)).Info("charging", "params", params)
	if text := printed.String(); strings.Count(text, "charge") != 3 || strings.Contains(text, "card") {
		t.Errorf("printed %q", text)
	}
}
