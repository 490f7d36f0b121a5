package receipt

import (
	"context"
	"testing"
)

func TestNestedHandlerFindsTheOuterOne(t *testing.T) {
	outer, inner := &Guard{pool: "orders"}, &Guard{pool: "billing"}
	ctx, leave := enter(context.Background(), outer)
	nest := func(how string, ctx context.Context) {
		ctx, leave := enter(ctx, inner)
		defer leave()
		if Running(ctx, "orders") != outer || Running(ctx, "billing") != inner {
			t.Errorf("%s: a handler is not found", how)
		}
	}

	nest("on its goroutine, without its context", context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		nest("on another goroutine, with its context", ctx)
	}()
	<-done

	if Running(context.Background(), "orders") != outer || Running(ctx, "billing") != nil {
		t.Error("the outer handler is not the innermost again")
	}
	leave()
	if Running(ctx, "orders") != nil {
		t.Error("a handler that has ended is found")
	}
}
