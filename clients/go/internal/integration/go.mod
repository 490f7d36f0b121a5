// Tests and tools that need other modules. They live here so that the client's own module has no dependencies.
module github.com/semel-db/semel/clients/go/internal/integration

go 1.26.0

replace (
	github.com/semel-db/semel/clients/go => ../..
	github.com/semel-db/semel/clients/go/semelgorm => ../../semelgorm
	github.com/semel-db/semel/clients/go/semelpgx => ../../semelpgx
)

require (
	github.com/go-sql-driver/mysql v1.11.0
	github.com/jackc/pgx/v5 v5.13.0
	github.com/semel-db/semel/clients/go v0.7.0
	github.com/semel-db/semel/clients/go/semelgorm v0.7.0
	github.com/semel-db/semel/clients/go/semelpgx v0.7.0
	golang.org/x/mod v0.41.0
	golang.org/x/sync v0.23.0
	gorm.io/driver/mysql v1.6.0
	gorm.io/driver/postgres v1.6.3
	gorm.io/driver/sqlite v1.6.0
	gorm.io/gorm v1.31.2
)

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/BurntSushi/toml v1.4.1-0.20240526193622-a339e1f7089c // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.3 // indirect
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	github.com/mattn/go-sqlite3 v1.14.22 // indirect
	golang.org/x/exp/typeparams v0.0.0-20231108232855-2478ac86f678 // indirect
	golang.org/x/text v0.41.0 // indirect
	golang.org/x/tools v0.51.0 // indirect
	honnef.co/go/tools v0.8.2 // indirect
)

tool honnef.co/go/tools/cmd/staticcheck
