package receipt

// Finds the handler that a statement belongs to when the statement was sent to the pool, not to the transaction.

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

type scopeKey = call.TransactionKey

// A scope lasts for one call of a handler.
type scope struct {
	guard *Guard
	outer *scope
	ended atomic.Bool
}

// IsOpen is for [call.InTransaction].
func (s *scope) IsOpen() bool { return !s.ended.Load() }

var (
	scopes     sync.Map // from a goroutine's id to its innermost *scope
	openScopes atomic.Int64
)

// enter ties a guard to the context and the goroutine, until leave is called.
func enter(ctx context.Context, guard *Guard) (_ context.Context, leave func()) {
	own, id := &scope{guard: guard}, introspect.GoroutineID()
	previous, nested := scopes.Swap(id, own)
	// The same as innermost, which would walk the stack again.
	if own.outer, _ = previous.(*scope); !nested {
		own.outer, _ = ctx.Value(scopeKey{}).(*scope)
	}
	openScopes.Add(1)
	return context.WithValue(ctx, scopeKey{}, own), func() {
		own.ended.Store(true)
		if openScopes.Add(-1); nested {
			scopes.Store(id, previous)
		} else {
			scopes.Delete(id)
		}
	}
}

func innermost(ctx context.Context) *scope {
	if openScopes.Load() == 0 {
		return nil
	}
	if own, ok := scopes.Load(introspect.GoroutineID()); ok {
		return own.(*scope)
	}
	own, _ := ctx.Value(scopeKey{}).(*scope)
	return own
}

// Running returns the guard of the innermost handler that has a transaction of the pool, and that runs on this goroutine
// or gave out this context. Otherwise it returns nil.
func Running(ctx context.Context, pool any) *Guard {
	for s := innermost(ctx); s != nil; s = s.outer {
		if !s.ended.Load() && s.guard.pool == pool {
			return s.guard
		}
	}
	return nil
}
