package frameworks

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semeltest"
	"gorm.io/gorm"
)

func (s shop) route(t *testing.T, app app, h handler) *site {
	resending := test.Must(s.Client.WithRecovery(semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: 24 * time.Hour}))
	return serve(t, app(resending, []string{"recover", "record"}, h))
}

func TestRouteRecoversFromACrashAfterTheCommit(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		site := s.route(t, ginApp, func(w http.ResponseWriter, r *http.Request) error {
			order, err := semelgorm.Run(r.Context(), s.receipts, s.db, semelhttp.Step(r.Context(), "order"), create)
			fmt.Fprint(w, order.Value.ID)
			return err
		})
		s.CrashAfterEffect()
		site.expect("502")
		test.Equal(t, site.expect("200", "Authorization: a2"), site.expect("200 replay"))
	})
}

func TestRouteSucceedsOnlyIfItsJoinedStepCommits(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		open := make(chan *gorm.DB, 1)
		site := s.route(t, echoApp, func(w http.ResponseWriter, r *http.Request) error {
			step := semelhttp.Step(r.Context(), "order")
			begin := func() *gorm.DB {
				tx := s.db.Begin()
				test.Must(semelgorm.Run(r.Context(), s.receipts, tx, step, create))
				return tx
			}
			switch begin().Rollback(); r.Header.Get("Then") {
			case "decline":
				return statusError(402)
			case "leave open":
				open <- begin()
			case "commit":
				begin().Commit()
			}
			return created(w, r)
		})
		site.expect("502")
		site.expect("502", "Then: leave open")
		for range len(open) {
			(<-open).Rollback()
		}
		test.Equal(t, site.expect("201", "Then: commit"), site.expect("201 replay"))
		site.expect("402", "Then: decline", "Idempotency-Key: other")
		site.expect("402 replay", "Idempotency-Key: other")
	})
}

func TestRouteCannotWriteBesideItsStep(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		site := s.route(t, ginApp, func(_ http.ResponseWriter, r *http.Request) error {
			run := func(db *gorm.DB) error {
				_, err := semelgorm.Run(r.Context(), s.receipts, db, semelhttp.Step(r.Context(), "order"),
					func(ctx context.Context, _ *gorm.DB) (Order, error) { return create(ctx, db) })
				return err
			}
			db := s.db.WithContext(r.Context())
			if r.Header.Get("Joined") == "" {
				return run(db)
			}
			test.NoError(t, db.Transaction(run))
			return db.Exec("UPDATE orders SET item = 'after the step'").Error
		})
		site.expect("500")
		site.expect("200", "Joined: yes")
	})
}

func TestStepFindsTheClaimInAGinContext(t *testing.T) {
	s := ginRoute(t, func(c *gin.Context) { c.String(401, semelhttp.Step(context.WithoutCancel(c), "order").Key) })
	test.Equal(t, s.expect("401"), s.expect("401"))
	first, second := s.expect("401", "Idempotency-Key"), s.expect("401", "Idempotency-Key")
	test.Equal(t, first == second, false)
}

func TestStepRefusesAKeyThatWouldNotProtect(t *testing.T) {
	for name, misuse := range map[string]func(context.Context){
		"another context": func(context.Context) { semelhttp.Step(context.Background(), "order") },
		"the same twice":  func(ctx context.Context) { semelhttp.Step(ctx, "line"); semelhttp.Step(ctx, "line") },
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, echo5App(semeltest.New(t).Client, []string{"recover", "record"}, func(w http.ResponseWriter, r *http.Request) error {
				misuse(r.Context())
				_, err := io.WriteString(w, "ran")
				return err
			})).expect("500")
		})
	}
}

func TestStepKeysOfItems(t *testing.T) {
	s := ginRoute(t, func(c *gin.Context) {
		claim, _ := semelhttp.ClaimFromContext(c)
		for _, ids := range [][]string{nil, {"a", "b"}, {"ab"}} {
			c.String(200, "%s;", strings.Replace(semelhttp.Step(c, "line", ids...).Key, claim.DownstreamKey, "KEY", 1))
		}
	})
	test.Equal(t, s.expect("200"), "KEY;KEY/facdde7abf1eac5b301273ab2e282f79bab0100f058833a7b8bdf9f80741e149;"+
		"KEY/d1ab1a7fbf5a9552f2d01c956d30855b34ed7335751d363bd6d45a01777c0811;")
}
