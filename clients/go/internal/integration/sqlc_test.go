package integration

// Queries in the shape that sqlc generates with sql_package: pgx/v5.

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

type DBTX interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	QueryRow(context.Context, string, ...any) pgx.Row
	CopyFrom(context.Context, pgx.Identifier, []string, pgx.CopyFromSource) (int64, error)
	SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
}

type Queries struct{ db DBTX }

func New(db DBTX) *Queries { return &Queries{db: db} }

func (q *Queries) WithTx(tx pgx.Tx) *Queries { return &Queries{db: tx} }

type Order struct {
	ID        int32              `json:"id"`
	Reference pgtype.UUID        `json:"reference"`
	Total     pgtype.Numeric     `json:"total"`
	Rate      pgtype.Float8      `json:"rate"`
	Note      pgtype.Text        `json:"note"`
	Coupon    pgtype.Int8        `json:"coupon"`
	Due       pgtype.Date        `json:"due"`
	CreatedAt pgtype.Timestamptz `json:"created_at"`
	LocalTime pgtype.Timestamp   `json:"local_time"`
	Warranty  pgtype.Interval    `json:"warranty"`
	Details   []byte             `json:"details"`
}

const createOrder = `-- name: CreateOrder :one
INSERT INTO orders DEFAULT VALUES
RETURNING id, gen_random_uuid(), $1::numeric(12, 2), 0.1::float8, 'gift', NULL::bigint, current_date, now(), localtimestamp,
  interval '1 year', '{"a": 1}'::jsonb
`

func (q *Queries) CreateOrder(ctx context.Context, total string) (Order, error) {
	row := q.db.QueryRow(ctx, createOrder, total)
	var i Order
	err := row.Scan(&i.ID, &i.Reference, &i.Total, &i.Rate, &i.Note, &i.Coupon, &i.Due, &i.CreatedAt, &i.LocalTime, &i.Warranty, &i.Details)
	return i, err
}

func (q *Queries) CopyOrder(ctx context.Context, id int32) (int64, error) {
	return q.db.CopyFrom(ctx, []string{"orders"}, []string{"id"}, pgx.CopyFromRows([][]any{{id}}))
}

func (q *Queries) BatchOrder(ctx context.Context) error {
	batch := &pgx.Batch{}
	batch.Queue("-- name: BatchOrder :batchexec\nINSERT INTO orders DEFAULT VALUES")
	return q.db.SendBatch(ctx, batch).Close()
}
