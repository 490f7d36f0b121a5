package semelsql

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

const (
	oldPageSQL = `SELECT coalesce(json_agg(id ORDER BY id), '[]')::text FROM (
  SELECT id FROM semel_receipts WHERE touched_at < $1 AND id > $2 ORDER BY id LIMIT $3) AS page`
	// The age is tested again, because an owner that came after the page was read has touched its row.
	deleteSQL = `DELETE FROM semel_receipts
WHERE touched_at < $1 AND id IN (SELECT json_array_elements_text($2::text::json))`

	cleanUpPageSize = 1000
	minReceiptAge   = time.Minute
)

// CleanUp deletes receipts that are older than age, except those of keys that are in progress or indeterminate in any
// tenant, and returns how many it deleted. The age must be at least the evidence window (30 days by default). If other
// clusters than the client's have receipts in the table, pass a client for each of them.
func (r *Receipts) CleanUp(ctx context.Context, age time.Duration, others ...*semel.Client) (total int64, err error) {
	if age < minReceiptAge {
		return 0, fmt.Errorf("semelsql: the age %v is too short; use the evidence window, such as 30*24*time.Hour", age)
	}
	var now time.Time
	if err := r.DB.QueryRowContext(ctx, "SELECT now()").Scan(&now); err != nil {
		return 0, err
	}
	cutoff, clients := now.Add(-age), append([]*semel.Client{r.Client}, others...)
	for after := ""; ; {
		var page []byte
		if err := r.DB.QueryRowContext(ctx, oldPageSQL, cutoff, after, cleanUpPageSize).Scan(&page); err != nil {
			return total, err
		}
		var ids []string
		if err := json.Unmarshal(page, &ids); err != nil || len(ids) == 0 {
			return total, err
		}
		after = ids[len(ids)-1]
		deleted, err := r.deleteSettled(ctx, clients, ids, cutoff)
		if total += deleted; err != nil {
			return total, err
		}
	}
}

func (r *Receipts) deleteSettled(
	ctx context.Context, clients []*semel.Client, ids []string, cutoff time.Time,
) (int64, error) {
	for _, client := range clients {
		open, err := client.OpenKeys(ctx, ids)
		if err != nil {
			return 0, err
		}
		ids = slices.DeleteFunc(ids, func(id string) bool { return slices.Contains(open, id) })
	}
	settled, err := json.Marshal(ids)
	if err != nil {
		return 0, err
	}
	result, err := r.DB.ExecContext(ctx, deleteSQL, cutoff, string(settled))
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}
