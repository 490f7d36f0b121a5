package semel

import (
	"slices"

	"github.com/semel-db/semel/clients/go/internal/rows"
)

// A reuseCheck keeps an import from applying rows that a later read has changed. Each would get the values of the last.
type reuseCheck[T any] struct {
	// reach is deep for as long as no row with references is applied beside the reading.
	reach rows.Reach
	// last ended the last batch. It has its digest from after it was applied.
	last *importRow[T]
	// intact counts the reads in a row that have left the row before them alone.
	intact int
}

// intactReads show that a source yields new rows. One is too few, because the first row may be special.
const intactReads = 2

func (c *reuseCheck[T]) noteRead(isIntact bool) {
	if c.intact++; !isIntact {
		c.intact = 0
	}
}

func (c *reuseCheck[T]) hasChanged(row *importRow[T]) bool {
	return row.digest.CanChange && rows.Of(row.value, c.reach) != row.digest
}

func (c *reuseCheck[T]) read(row *importRow[T]) {
	if last := c.last; last != nil && last.id != row.id {
		c.last = nil
		c.noteRead(!c.hasChanged(last))
	}
	row.digest = rows.Of(row.value, c.reach)
}

// check comes before a batch is claimed.
func (c *reuseCheck[T]) check(batch []*importRow[T]) error {
	if i := slices.IndexFunc(batch, c.hasChanged); i >= 0 {
		const format = "reading further rows has changed the row %q, as with a reused pointer or slice, or csv's ReuseRecord; " +
			"yield a copy of each row, or set BatchSize to 1"
		return misconfigured(format, batch[i].id)
	}
	for i := 1; i < len(batch); i++ {
		if batch[i].id != batch[i-1].id {
			c.noteRead(true)
		}
	}
	return nil
}

// started lets a batch end before the next row is read, if that read could change it. Batches that should run side by side
// wait only until the source has shown that it yields new rows.
func (c *reuseCheck[T]) started(batch []*importRow[T], concurrency int, wait func()) {
	canChange := slices.ContainsFunc(batch, func(row *importRow[T]) bool { return row.digest.CanChange })
	switch {
	case !canChange:
	case c.intact >= intactReads && concurrency > 1:
		c.reach, c.last = rows.Own, nil
	default:
		wait()
		if concurrency > 1 {
			c.last = batch[len(batch)-1]
			c.last.digest = rows.Of(c.last.value, c.reach)
		}
	}
}
