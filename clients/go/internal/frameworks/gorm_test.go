package frameworks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"github.com/semel-db/semel/clients/go/semelsql"
	"github.com/semel-db/semel/clients/go/semeltest"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

type Order struct {
	gorm.Model
	Item string
}

type shop struct {
	*semeltest.Store
	db       *gorm.DB
	receipts *semelsql.Receipts
}

func inEachShop(t *testing.T, check func(*testing.T, shop)) {
	for name, schema := range map[string]string{"postgres": semelsql.Schema, "mysql": semelsql.SchemaMySQL} {
		for _, prepare := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", prepare), func(t *testing.T) {
				var dialector gorm.Dialector
				if name == "mysql" {
					dialector = mysql.New(mysql.Config{Conn: test.MySQL(t)})
				} else {
					dialector = postgres.New(postgres.Config{Conn: test.Postgres(t)})
				}
				db, store := test.Must(gorm.Open(dialector, &gorm.Config{PrepareStmt: prepare, Logger: logger.Discard})), semeltest.New(t)
				test.NoError(t, db.Exec(schema).Error)
				test.NoError(t, db.AutoMigrate(&Order{}))
				check(t, shop{store, db, test.Must(semelgorm.New(store.Client, db))})
				var rows int64
				db.Model(&Order{}).Count(&rows)
				test.Equal(t, rows, 1)
			})
		}
	}
}

func create(_ context.Context, tx *gorm.DB) (order Order, err error) {
	tx.Transaction(func(tx *gorm.DB) error { tx.Create(&Order{Item: "undone"}); return io.EOF })
	err = tx.Transaction(func(tx *gorm.DB) error { return tx.Create(&order).Error })
	return order, err
}

var params = semel.Params{Operation: "order", Key: "7", Wait: time.Minute}

func TestGORMWritesShareTheReceiptsFate(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		for hint, then := range map[string]func(context.Context, *gorm.DB) error{
			"EOF":       func(context.Context, *gorm.DB) error { return io.EOF },
			"commit":    func(_ context.Context, tx *gorm.DB) error { tx.Commit(); return nil },
			"roll back": func(_ context.Context, tx *gorm.DB) error { tx.Rollback(); return nil },
			"outside":   func(ctx context.Context, _ *gorm.DB) error { return s.db.WithContext(ctx).Create(&Order{}).Error },
			"short": func(ctx context.Context, tx *gorm.DB) error {
				test.Must(semelgorm.Run(ctx, s.receipts, tx, test.Params(), create))
				return io.ErrShortWrite
			},
		} {
			_, err := semelgorm.Run(t.Context(), s.receipts, s.db, params, func(ctx context.Context, tx *gorm.DB) (Order, error) {
				return test.Must(create(ctx, tx)), then(ctx, tx)
			})
			test.HasCode(t, err, semel.CodeNoEffect)
			test.Mentions(t, err, hint)
		}
		var first semel.Result[Order]
		for _, ending := range []error{io.EOF, nil} {
			test.Equal(t, s.db.Transaction(func(tx *gorm.DB) error {
				first = test.Must(semelgorm.Run(t.Context(), s.receipts, tx, params, create))
				return ending
			}), ending)
			test.Equal(t, first.Replayed, false)
		}
		test.Equal(t, test.Must(semelgorm.Run(t.Context(), s.receipts, s.db, params, create)).Value.ID, first.Value.ID)
	})
}

func TestGORMHandlerCannotWriteBesideItsTransaction(t *testing.T) {
	inEachShop(t, func(t *testing.T, s shop) {
		const insert = "/* raw */ INSERT INTO orders (item) VALUES ('beside') RETURNING id"
		for _, write := range []func(){
			func() { s.db.Create(&Order{}) },
			func() { s.db.Exec(insert) },
			func() { s.db.Raw(insert).Scan(new(int)) },
			func() { s.db.Raw(insert).Find(new([]Order)) },
			func() { s.db.Transaction(func(tx *gorm.DB) error { return tx.Create(&Order{}).Error }) },
		} {
			_, err := semelgorm.Run(t.Context(), s.receipts, s.db, params, func(context.Context, *gorm.DB) (int, error) { write(); return 0, nil })
			test.HasCode(t, err, semel.CodeNoEffect)
			test.Mentions(t, err, "outside")
		}
		// Reads, the joined transaction and other goroutines stay allowed.
		test.NoError(t, s.db.Transaction(func(joined *gorm.DB) error {
			_, err := semelgorm.Run(t.Context(), s.receipts, joined, params, func(context.Context, *gorm.DB) (int, error) {
				other := make(chan error)
				go func() { other <- s.db.Exec("DELETE FROM orders").Error }()
				return 0, errors.Join(<-other, s.db.Raw("SELECT count(*) FROM orders").Scan(new(int)).Error, joined.Create(&Order{}).Error)
			})
			return err
		}))
	})
}
