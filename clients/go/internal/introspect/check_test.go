package introspect

import (
	"net/http"
	"testing"
)

func TestCheckNoticesARenamedField(t *testing.T) {
	for reader, paths := range positions {
		if positions[reader] = []string{"renamed"}; CheckHTTP() == nil {
			t.Error("the check passes without the fields of", reader)
		}
		positions[reader] = paths
	}
	if err := CheckHTTP(); err != nil {
		t.Fatal(err)
	}
}

func TestOriginSeesThroughADeepStack(t *testing.T) {
	var seen probe
	var descend func(int)
	descend = func(depth int) {
		if seen.WriteHeader(http.StatusInternalServerError); depth > 0 {
			descend(depth - 1)
		}
	}
	defer func() {
		if descend(200); recover() == nil || !seen.panicking {
			t.Error("the panic went unnoticed")
		}
	}()
	panic("a bug")
}
