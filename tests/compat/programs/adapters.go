// The Go SDK's adapters, steps, renaming, and receipts with MySQL and GORM: `adapters PORT`. See ../README.md.
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semelsql"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func effect() string {
	order := rand.Text()[:8]
	fmt.Println("order", order)
	return order
}

func transact(context.Context, semelsql.Tx) (string, error) { return effect(), nil }

func user(r *http.Request) string { return must(url.PathUnescape(r.Header.Get("X-User"))) }

func withGin(client *semel.Client) http.Handler {
	gin.SetMode(gin.ReleaseMode)
	once := must(semelgin.New(client, func(c *gin.Context) string { return user(c.Request) }, semelhttp.Options{}))
	router := gin.New()
	router.Use(semelgin.Record)
	router.Any("/*path", once(func(c *gin.Context) { c.String(http.StatusOK, effect()) }))
	return router
}

func withEcho(client *semel.Client) http.Handler {
	once := must(semelecho.New(client, func(c echo.Context) string { return user(c.Request()) }, semelhttp.Options{}))
	router := echo.New()
	router.Use(semelecho.Record)
	router.Any("/*", once(func(c echo.Context) error { return c.String(http.StatusOK, effect()) }))
	return router
}

func withEcho5(client *semel.Client) http.Handler {
	once := must(semelecho5.New(client, func(c *echo5.Context) string { return user(c.Request()) }, semelhttp.Options{}))
	router := echo5.New()
	router.Use(semelecho5.Record)
	router.Any("/*", once(func(c *echo5.Context) error { return c.String(http.StatusOK, effect()) }))
	return router
}

// withStep runs its handler again after a failure, so only the step's key prevents a second effect.
func withStep(client *semel.Client, receipts *semelsql.Receipts) http.Handler {
	retrying := must(client.WithRecovery(semel.Recovery{OnFailure: semel.OnFailureRetry}))
	protect := must(semelhttp.New(retrying, semelhttp.Options{Operation: "checkout", Principal: user}))
	return protect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		step := semelhttp.Step(r.Context(), "order.insert", r.URL.Query()["item"]...)
		fmt.Fprint(w, must(semelsql.Run(r.Context(), receipts, step, transact)).Value)
	}))
}

func call(client *semel.Client, onMySQL *semelsql.Receipts, db *gorm.DB, r *http.Request) (result semel.Result[string], err error) {
	var in struct {
		Entry, Operation, Key, Principal string
		Request                          json.RawMessage
	}
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return result, err
	}
	ctx := r.Context()
	params := semel.Params{Operation: in.Operation, Key: in.Key, Principal: in.Principal, Request: in.Request}
	switch in.Entry {
	case "mysql-receipts":
		return semelsql.Run(ctx, onMySQL, params, transact)
	case "gorm-receipts":
		receipts := &semelsql.Receipts{Client: client, DB: must(db.DB())}
		return semelgorm.Run(ctx, receipts, db, params, func(context.Context, *gorm.DB) (string, error) { return effect(), nil })
	case "renamed":
		params.Operation = "order.place"
		if client, err = client.WithRename(semel.Rename{Operation: params.Operation, Formerly: []string{in.Operation}}); err != nil {
			return result, err
		}
	}
	return semel.Run(ctx, client, params, func(context.Context, *semel.Claim) (string, error) { return effect(), nil })
}

func open(dialector gorm.Dialector, schema string) (*gorm.DB, *sql.DB) {
	db := must(gorm.Open(dialector))
	pool := must(db.DB())
	must(pool.Exec(schema))
	return db, pool
}

func main() {
	client := must(semel.NewClient(semel.Config{}))
	address := must(url.Parse(os.Getenv("MYSQL_URL")))
	_, pool := open(mysql.Open(fmt.Sprintf("%s@tcp(%s)%s", address.User, address.Host, address.Path)), semelsql.SchemaMySQL)
	onMySQL := &semelsql.Receipts{Client: client, DB: pool}
	db, _ := open(postgres.Open(os.Getenv("DATABASE_URL")), semelsql.Schema)

	apps := map[string]http.Handler{
		"gin": withGin(client), "echo": withEcho(client), "echo5": withEcho5(client), "step": withStep(client, onMySQL),
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/call" {
			entry, _, _ := strings.Cut(strings.Trim(r.Header.Get("Idempotency-Key"), `"`), ".")
			apps[strings.TrimSuffix(entry, "-user")].ServeHTTP(w, r)
		} else if result, err := call(client, onMySQL, db, r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else {
			fmt.Fprint(w, result.Value)
		}
	})))
}
