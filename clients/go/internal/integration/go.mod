// Tests and tools that need other modules. They live here so that the client's own module has no dependencies.
module github.com/semel-db/semel/clients/go/internal/integration

go 1.27

replace (
	github.com/semel-db/semel/clients/go => ../..
	github.com/semel-db/semel/clients/go/semelgorm => ../../semelgorm
	github.com/semel-db/semel/clients/go/semelpgx => ../../semelpgx
)

require (
	github.com/go-sql-driver/mysql v1.11.0
	github.com/jackc/pgx/v5 v5.14.1
	github.com/semel-db/semel/clients/go v0.8.0
	github.com/semel-db/semel/clients/go/semelgorm v0.8.0
	github.com/semel-db/semel/clients/go/semelpgx v0.8.0
	golang.org/x/mod v0.44.0
	golang.org/x/sync v0.25.0
	gorm.io/driver/mysql v1.6.1
	gorm.io/driver/postgres v1.6.3
	gorm.io/driver/sqlite v1.6.0
	gorm.io/gorm v1.31.2
)

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/BurntSushi/toml v1.6.0 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.4 // indirect
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	github.com/mattn/go-sqlite3 v1.14.58 // indirect
	golang.org/x/exp/typeparams v0.0.0-20261113113407-e3970619a1a4 // indirect
	golang.org/x/text v0.45.0 // indirect
	golang.org/x/tools v0.54.0 // indirect
	honnef.co/go/tools v0.8.2 // indirect
)

tool honnef.co/go/tools/cmd/staticcheck
