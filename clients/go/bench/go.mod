// The benchmark has its own module, so that the client's has no dependencies. benches/checkout/run builds and runs it.
module github.com/semel-db/semel/clients/go/bench

go 1.27

replace github.com/semel-db/semel/clients/go => ../

require (
	github.com/jackc/pgx/v5 v5.14.1
	github.com/semel-db/semel/clients/go v0.8.0
	golang.org/x/sync v0.25.0
)

require (
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.4 // indirect
	github.com/stretchr/testify v1.12.1 // indirect
	golang.org/x/text v0.45.0 // indirect
)
