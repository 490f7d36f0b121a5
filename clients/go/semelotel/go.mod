module github.com/semel-db/semel/clients/go/semelotel

go 1.27

// For work in this directory only. Go ignores it in a dependency, and takes the version below.
replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/semel-db/semel/clients/go v0.8.0
	go.opentelemetry.io/otel v1.48.0
	go.opentelemetry.io/otel/metric v1.48.0
	go.opentelemetry.io/otel/trace v1.48.0
)

require github.com/cespare/xxhash/v2 v2.3.0 // indirect
