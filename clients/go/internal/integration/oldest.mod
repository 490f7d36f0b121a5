// The oldest pgx that semelpgx asks for.
module github.com/semel-db/semel/clients/go/internal/integration

go 1.27

replace (
	github.com/semel-db/semel/clients/go => ../..
	github.com/semel-db/semel/clients/go/semelpgx => ../../semelpgx
)

require (
	github.com/go-sql-driver/mysql v1.11.0
	github.com/jackc/pgx/v5 v5.5.4
	github.com/semel-db/semel/clients/go v0.8.0
	github.com/semel-db/semel/clients/go/semelpgx v0.8.0
	golang.org/x/mod v0.41.0
)

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20221227161230-091c0ba34f0a // indirect
	github.com/jackc/puddle/v2 v2.2.1 // indirect
	golang.org/x/crypto v0.17.0 // indirect
	golang.org/x/sync v0.1.0 // indirect
	golang.org/x/text v0.14.0 // indirect
)
