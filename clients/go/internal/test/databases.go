package test

import (
	"crypto/rand"
	"database/sql"
	"net/url"
	"os"
	"strings"
	"testing"
)

// MySQL returns an empty database. The test must import the driver.
func MySQL(t testing.TB) *sql.DB {
	server := databaseURL(t, "mysql")
	return emptySchema(t, "mysql", "", func(name string) string { return server.User.String() + "@tcp(" + server.Host + ")/" + name })
}

// Postgres returns an empty schema. The test must import pgx.
func Postgres(t testing.TB) *sql.DB {
	server := databaseURL(t, "postgres")
	return emptySchema(t, "pgx", " CASCADE", func(name string) string {
		server.RawQuery = "search_path=" + name
		return server.String()
	})
}

func databaseURL(t testing.TB, kind string) *url.URL {
	variable := "SEMEL_TEST_" + strings.ToUpper(kind)
	if os.Getenv(variable) == "" {
		Missing(t, variable+": run the tests under scripts/with-"+kind)
	}
	return Must(url.Parse(os.Getenv(variable)))
}

func emptySchema(t testing.TB, driver, dropOption string, address func(schema string) string) *sql.DB {
	name, server := "go_"+strings.ToLower(rand.Text()), Must(sql.Open(driver, address("")))
	defer server.Close()
	Must(server.Exec("CREATE SCHEMA " + name))
	db := Must(sql.Open(driver, address(name)))
	t.Cleanup(func() { Must(db.Exec("DROP SCHEMA " + name + dropOption)); db.Close() })
	return db
}
