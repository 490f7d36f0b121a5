package semel_test

import (
	"fmt"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// Run the benchmarks here and in semeltest with a release build in SEMEL_BIN: go test -run "^$" -bench . . ./semeltest
func BenchmarkImport(b *testing.B) {
	const rows = 4096
	for _, concurrency := range []int{1, 4} {
		b.Run(fmt.Sprint("concurrency=", concurrency), func(b *testing.B) {
			client := test.DirectClient(b)
			for b.Loop() {
				params := newImport(b, succeed)
				params.Concurrency = concurrency
				test.Equal(b, test.Must(semel.Import(b.Context(), client, firstRows(rows), params)).Applied, rows)
			}
			b.ReportMetric(float64(b.N*rows)/b.Elapsed().Seconds(), "rows/s")
		})
	}
}
