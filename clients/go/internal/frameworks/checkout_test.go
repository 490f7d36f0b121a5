package frameworks

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semeltest"
	"gorm.io/gorm"
)

var withSteps = map[string]semelhttp.Option{"gin": semelgin.WithSteps(), "echo": semelecho.WithSteps(), "echo5": semelecho5.WithSteps()}

func TestAdaptersRunSteps(t *testing.T) {
	for name, app := range apps {
		for _, more := range [][]semelhttp.Option{{withSteps[name]}, {withSteps[name], semelhttp.WithUpgrade("rolling")}} {
			t.Run(name, func(t *testing.T) {
				mails := 0
				site := serve(t, app(semeltest.New(t).Client, []string{"recover", "record", "gzip"}, func(w http.ResponseWriter, r *http.Request) error {
					if r.Header.Get("Then") != "skip" {
						test.Must(semel.Once(r.Context(), "mail", func(context.Context) (int, error) { mails++; return mails, nil }))
					}
					if r.Header.Get("Then") == "panic" {
						panic(io.EOF)
					}
					return created(w, r)
				}, more...))
				site.expect("401", "Authorization")
				site.expect("500", "Then: panic")
				site.expect("503", "Then: skip")
				test.Equal(t, site.expect("201"), site.expect("201 replay", "Authorization: a2"))
				test.Equal(t, mails, 1)
			})
		}
	}
}

func TestGORMStep(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		site := serve(t, ginApp(s.Client, []string{"recover", "record"}, func(w http.ResponseWriter, r *http.Request) error {
			db, then := s.db, r.Header.Get("Then")
			if then == "join" {
				db = db.Begin()
				defer db.Rollback()
			}
			_, err := semelgorm.Transaction(r.Context(), s.receipts, db, "order", func(ctx context.Context, tx *gorm.DB) (Order, error) {
				if then == "write outside" {
					s.db.Create(&Order{})
				}
				// Another step may write while this one runs.
				wrote := make(chan bool)
				go func() {
					ok, _ := semel.Once(r.Context(), "audit", func(ctx context.Context) (bool, error) {
						return true, s.db.WithContext(ctx).Exec("DELETE FROM orders WHERE id = 0").Error
					}, semel.Optional())
					wrote <- ok
				}()
				test.Equal(t, <-wrote, true)
				return create(ctx, tx)
			})
			if err != nil {
				return err
			}
			return created(w, r)
		}, withSteps["gin"]))
		test.Mentions(t, errors.New(site.expect("500", "Then: join")), "its own transaction")
		test.Mentions(t, errors.New(site.expect("500", "Then: write outside")), "outside the receipt's transaction")
		s.CrashAfterEffect()
		site.expect("500")
		test.Equal(t, site.expect("201"), site.expect("201 replay"))
	})
}
