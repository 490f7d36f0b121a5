package frameworks

import (
	"context"
	"database/sql"
	"encoding/json"
	"io"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"gorm.io/gorm"
)

func callOnce[In any](t *testing.T, s shop, input In, body func(context.Context) error) error {
	f, err := semel.NewDurable(s.Client, test.Params().Operation, func(ctx context.Context, _ In) (int, error) { return 0, body(ctx) })
	if err == nil {
		_, err = f.Call(t.Context(), semel.Caller{Key: "k", Principal: "ann"}, input)
	}
	return err
}

func (s shop) step(ctx context.Context, db *gorm.DB, write func(*gorm.DB) error) error {
	_, err := semelgorm.Transaction(ctx, s.receipts, db, "write", func(_ context.Context, tx *gorm.DB) (int, error) { return 0, write(tx) })
	return err
}

// Each of these models keeps the column item out of its JSON.
type (
	tagged struct {
		ID   int
		Item string `json:"-"`
	}
	marshaled tagged
	opaque    struct {
		ID   int
		Item string
		_    bool
	}
)

func (m marshaled) MarshalJSON() ([]byte, error) { return json.Marshal(tagged(m)) }
func (o opaque) MarshalJSON() ([]byte, error)    { return json.Marshal(tagged{ID: o.ID}) }

func checkHiddenColumn[Model any](t *testing.T, s shop) {
	load := func(_ context.Context, tx *gorm.DB) (model Model, err error) {
		err = tx.Table("orders").Find(&model).Error
		return model, err
	}
	for _, first := range []func(context.Context) (Model, error){
		func(ctx context.Context) (Model, error) {
			return semelgorm.Transaction(ctx, s.receipts, s.db, "load", load)
		},
		func(ctx context.Context) (Model, error) {
			return semel.Retry(ctx, "load", func(ctx context.Context) (Model, error) { return load(ctx, s.db) })
		},
	} {
		body := func(ctx context.Context) error {
			model, err := first(ctx)
			if err != nil {
				return err
			}
			return s.step(ctx, s.db, func(tx *gorm.DB) error { return tx.Table("orders").Save(&model).Error })
		}
		test.Equal(t, callOnce(t, s, 0, body) != nil, true)
		var item string
		test.NoError(t, s.db.Raw("SELECT item FROM orders").Row().Scan(&item))
		test.Equal(t, item, "tea")
	}
	test.Mentions(t, callOnce(t, s, test.Must(load(t.Context(), s.db)), func(context.Context) error { return nil }), "field Item")
}

func TestGORMModelFromAStepErasesNoColumn(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		s.Client = test.DirectClient(t) // The kit would fail the test for a result that is not stored.
		s.db.Create(&Order{Item: "tea"})
		checkHiddenColumn[tagged](t, s)
		checkHiddenColumn[marshaled](t, s)
		checkHiddenColumn[[]*marshaled](t, s)
		checkHiddenColumn[opaque](t, s)
	})
}

type hooked struct {
	ID    int
	after func(*gorm.DB) error
}

func (*hooked) TableName() string               { return "orders" }
func (h *hooked) AfterCreate(tx *gorm.DB) error { return h.after(tx) }

type customPool struct{ *sql.DB }

func (p customPool) GetDBConn() (*sql.DB, error) { return p.DB, nil }

func TestGORMMistakeInADurableFunctionHasNoEffect(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		insert := func(tx *gorm.DB) error { return tx.Create(&Order{}).Error }
		charge := func(tx *gorm.DB) error {
			_, err := semel.Once(tx.Statement.Context, "charge", func(context.Context) (int, error) { t.Error("it charged"); return 0, nil })
			return err
		}
		withHook := func(after func(*gorm.DB) error) func(context.Context) error {
			return func(ctx context.Context) error {
				return s.step(ctx, s.db, func(tx *gorm.DB) error { return tx.Create(&hooked{after: after}).Error })
			}
		}
		for hint, body := range map[string]func(context.Context) error{
			"EOF":             withHook(func(tx *gorm.DB) error { insert(tx); return io.EOF }),
			"inside the step": withHook(charge),
			"would not undo": func(ctx context.Context) error {
				return s.db.WithContext(ctx).Transaction(func(tx *gorm.DB) error { insert(tx); return charge(tx) })
			},
			"a step of its own": func(ctx context.Context) error {
				_, err := semelgorm.Run(ctx, s.receipts, s.db, params, func(_ context.Context, tx *gorm.DB) (int, error) { return 0, charge(tx) })
				return err
			},
			"its own transaction": func(ctx context.Context) error {
				return s.db.Transaction(func(tx *gorm.DB) error { s.step(ctx, tx, insert); return nil })
			},
			"outside the receipt's": func(ctx context.Context) error {
				return s.step(ctx, s.db, func(*gorm.DB) error { insert(s.db); return nil })
			},
			"custom ConnPool": func(ctx context.Context) error {
				db := s.db.WithContext(ctx)
				db.Statement.ConnPool = customPool{s.receipts.DB}
				return s.step(ctx, db, insert)
			},
		} {
			test.Mentions(t, callOnce(t, s, 0, body), hint)
		}
		// A transaction that has ended is no obstacle.
		test.NoError(t, callOnce(t, s, 0, func(ctx context.Context) error {
			s.db.WithContext(ctx).Transaction(func(tx *gorm.DB) error { insert(tx); return io.EOF })
			return s.step(ctx, s.db, insert)
		}))
	})
}

func TestGORMPreparedSessionStaysInTheTransaction(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		count := func(db *gorm.DB) (rows int64) {
			test.HasCode(t, db.Session(&gorm.Session{PrepareStmt: true}).Model(&Order{}).Count(&rows).Error, "")
			return rows
		}
		test.Equal(t, count(s.db), 0)
		for _, ending := range []error{io.EOF, nil} {
			callOnce(t, s, 0, func(ctx context.Context) error {
				return s.step(ctx, s.db, func(tx *gorm.DB) error {
					tx.Session(&gorm.Session{PrepareStmt: true}).Create(&Order{})
					test.Equal(t, count(tx), 1)
					return ending
				})
			})
		}
		test.Equal(t, count(s.db), 1)
	})
}

func TestGORMStepMayWriteWhileATransactionRunsBesideIt(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		test.NoError(t, callOnce(t, s, 0, func(ctx context.Context) error {
			began, wrote := make(chan struct{}), make(chan struct{})
			_, err := semel.Map(ctx, []bool{true, false}, 2, func(ctx context.Context, isAudit bool) (int, error) {
				if isAudit {
					return semel.Once(ctx, "audit", func(ctx context.Context) (int, error) {
						defer close(wrote)
						<-began
						return 0, s.db.WithContext(ctx).Exec("DELETE FROM orders WHERE id = 0").Error
					})
				}
				return 0, s.step(ctx, s.db, func(tx *gorm.DB) error { close(began); <-wrote; return tx.Create(&Order{}).Error })
			})
			return err
		}))
	})
}
