package semel

// Leaves out the items of Each that have finished or have been read before.

import (
	"cmp"
	"encoding/hex"

	"github.com/semel-db/semel/clients/go/internal/rows"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// An itemRow is an item as the application has given it.
type itemRow[T any] struct {
	value  T
	id     string
	suffix string // of its key
	hash   itemHash
	isLazy bool
	// isRetried means that this pass has tried it before.
	isRetried bool
}

// An itemHash is 128 bits of the hash that ends an item's key.
type itemHash [16]byte

func hashOfItem(key string) (hash itemHash) {
	_, _ = hex.Decode(hash[:], []byte(key[max(0, len(key)-2*len(hash)):]))
	return hash
}

const (
	// unreadItem marks a finished item that this pass has not read.
	unreadItem = iota
	// incomparableItem marks one that cannot be compared in full, so that any other with its id counts as different.
	incomparableItem
	minItemDigest
)

// An itemSource belongs to the function's own goroutine.
type itemSource[T any] struct {
	step  *lane
	id    func(T) string
	reach rows.Reach
	// known has the digest of each item that was read or has finished, or else one of the marks above.
	known map[itemHash]uint64
	// first is the pass's first item until it has been checked, with its deep digest.
	first       *itemRow[T]
	firstDigest rows.Digest
	hasFirst    bool

	// conflict is the first id that two different items have had.
	conflict string
	// err has ended the source early. [Later] is a pause.
	err error
}

// unlessKnown returns nil for an item that need not run. isRunning says whether Apply has this very pointer, map or slice.
func (s *itemSource[T]) unlessKnown(value T, isRunning func(*itemRow[T]) bool) *itemRow[T] {
	row := &itemRow[T]{value: value, id: s.id(value)}
	if row.id == "" {
		s.err = misconfigured("an item of the step %q has an empty id; give each its own", s.step.name)
		return nil
	}
	row.suffix = stored.StepSuffix([]string{row.id})
	row.hash = hashOfItem(row.suffix)
	earlier, isKnown := s.known[row.hash]
	digest := earlier
	if !isKnown || !isRunning(row) {
		found := rows.Of(value, s.reach)
		if digest, row.isLazy = max(found.Sum, minItemDigest), rows.IsLazy(value); found.IsPartial {
			digest = incomparableItem
		}
	}
	if earlier == unreadItem {
		s.known[row.hash] = digest
	} else if digest != earlier || digest == incomparableItem {
		s.step.owner.warn("an item is skipped, because another one has its id", "id", row.id)
		s.conflict = cmp.Or(s.conflict, row.id)
	}
	if isKnown {
		return nil
	}
	if !s.hasFirst && s.reach == rows.Own {
		s.first, s.firstDigest, s.hasFirst = row, rows.Of(value, rows.Deep), true
	}
	return row
}

// check refuses items that a later read has changed. Running items may change what they share, so only the values of the
// first item are compared, before any has started.
func (s *itemSource[T]) check(read []*itemRow[T]) (isIntact bool) {
	for _, row := range read {
		if row.isLazy || s.id(row.value) != row.id || row == s.first && rows.Of(row.value, rows.Deep) != s.firstDigest {
			const format = "reading the next item of the step %q changes the item %q, as with a reused pointer or slice, or an item " +
				"that has an iterator; yield a copy of each item, or set Limit to 1"
			s.err = misconfigured(format, s.step.name, row.id)
			return false
		}
		s.first = nil
	}
	return true
}
