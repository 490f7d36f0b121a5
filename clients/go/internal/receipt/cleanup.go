package receipt

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	cleanUpPageSize = 1000
	minReceiptAge   = time.Minute
)

// Register has the client's worker delete the table's old receipts.
func (r *Receipts) Register() {
	if r.Client != nil {
		call.NoteTable(r.Client, r.Database.Pool(), false, r.cleanUp)
	}
}

func (r *Receipts) cleanUp(ctx context.Context, age time.Duration) error {
	_, err := r.CleanUp(ctx, age)
	return err
}

// CleanUp deletes receipts that are older than age, except those of open keys.
func (r *Receipts) CleanUp(ctx context.Context, age time.Duration, others ...*semel.Client) (total int64, err error) {
	if age < minReceiptAge {
		return 0, fmt.Errorf("semelsql: the age %v is too short; use the evidence window, such as 30*24*time.Hour", age)
	}
	t, err := r.table(ctx, r.Database)
	if err != nil {
		return 0, err
	}
	seconds, clients := int64(age.Seconds()), append([]*semel.Client{r.Client}, others...)
	oldPage := t.dialect.bind("SELECT id FROM semel_receipts WHERE " + t.dialect.isOld + " AND id > ? ORDER BY id LIMIT ?")
	for after := ""; ; {
		ids, err := r.Database.QueryColumn(ctx, oldPage, seconds, after, cleanUpPageSize)
		if err != nil || len(ids) == 0 {
			return total, err
		}
		after = ids[len(ids)-1]
		deleted, err := t.deleteSettled(ctx, clients, ids, seconds)
		if total += deleted; err != nil {
			return total, err
		}
	}
}

func (t table) deleteSettled(ctx context.Context, clients []*semel.Client, ids []string, seconds int64) (int64, error) {
	for _, client := range clients {
		open, err := client.OpenKeys(ctx, ids)
		if err != nil {
			return 0, err
		}
		if ids = slices.DeleteFunc(ids, func(id string) bool { return slices.Contains(open, id) }); len(ids) == 0 {
			return 0, nil
		}
	}
	args := []any{seconds}
	for _, id := range ids {
		args = append(args, id)
	}
	// The age is tested again, because an owner that came after the page was read has touched its row.
	query := "DELETE FROM semel_receipts WHERE " + t.dialect.isOld + " AND id IN (?" + strings.Repeat(", ?", len(ids)-1) + ")"
	return t.db.Exec(ctx, t.dialect.bind(query), args...)
}
