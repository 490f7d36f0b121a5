package semel_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

var annsKey = semel.KeyParams{Operation: "checkout", Key: ann.Key, Principal: ann.Principal}

func heldAs(err error) string {
	failure := new(semel.Error)
	errors.As(err, &failure)
	return failure.Held()
}

func TestDurableCallWaitsUntilItIsWoken(t *testing.T) {
	t.Parallel()
	var isPaid atomic.Bool
	f, client := deploy(t, func(ctx context.Context, _ int) (string, error) {
		semel.Label(ctx, "payment", "pi_1")
		return semel.Retry(ctx, "paid", func(context.Context) (string, error) {
			if !isPaid.Load() {
				return "", semel.Later(time.Hour, map[string]string{"redirect": "/3ds"})
			}
			return "paid", nil
		})
	})
	_, err := f.Result(t.Context(), ann, 0)
	status, headers, _ := semel.HTTPAnswer(err)
	test.Equal(t, []any{semel.ErrorCode(err), status, headers["semel-error"]}, []any{semel.CodeNotFound, 404, "not_found"})

	_, first := f.Call(t.Context(), ann, 0)
	_, retried := f.Call(t.Context(), ann, 0) // A wait with a new label looks once more at once.
	_, asked := f.Result(t.Context(), ann, 0)
	for _, err := range []error{first, retried, asked} {
		var pending *semel.Error
		var response struct{ Data map[string]string }
		status, _, body := semel.HTTPAnswer(err)
		test.NoError(t, json.Unmarshal(body, &response))
		data, _ := semel.PendingData[map[string]string](err)
		test.Equal(t, errors.As(err, &pending) && pending.Accepted() && !pending.WaitsUntil().IsZero(), true)
		test.Equal(t, []any{status, data["redirect"], response.Data["redirect"]}, []any{503, "/3ds", "/3ds"})
	}
	call := test.Must(client.Status(t.Context(), annsKey)).Call
	test.Equal(t, []any{call.Activity, string(call.Data), call.Steps[0].Name}, []any{semel.ActivityWaiting, `{"redirect":"/3ds"}`, "paid"})
	test.Equal(t, time.Until(call.WaitsUntil) > time.Minute, true)

	isPaid.Store(true)
	client.StartWorker()
	test.Equal(t, test.Must(client.WakeByLabel(t.Context(), "payment", "pi_2")), 0)
	test.Equal(t, test.Must(client.WakeByLabel(t.Context(), "payment", "pi_1")), 1)
	test.Equal(t, test.Must(f.Result(t.Context(), ann, time.Minute)), "paid")
	test.Equal(t, test.Must(client.Status(t.Context(), annsKey)).Call, nil)
}

func TestDurableEveryValueOfALabelWakesItsCall(t *testing.T) {
	t.Parallel()
	f, client := deploy(t, func(ctx context.Context, _ int) (int, error) {
		for _, parcel := range []string{"a", "b", "c"} {
			semel.Label(ctx, "parcel", parcel)
		}
		return semel.Retry(ctx, "arrived", func(context.Context) (int, error) { return 0, semel.Later(time.Hour, nil) })
	})
	_, err := f.Call(t.Context(), ann, 0)
	test.HasCode(t, err, semel.CodePending)
	for parcel, calls := range map[string]int{"a": 1, "b": 1, "c": 1, "d": 0} {
		test.Equal(t, test.Must(client.WakeByLabel(t.Context(), "parcel", parcel)), calls)
	}
}

func TestDurableMistakeInACheckIsRefusedBeforeTheEffect(t *testing.T) {
	var charges tally
	find := func(context.Context, string) (semel.Finding[int64], error) { return semel.NotFound[int64](), nil }
	findText := func(context.Context, string) (semel.Finding[string], error) { return semel.Found(""), nil }
	once := func(check semel.StepOption) func(context.Context) (int64, error) {
		return func(ctx context.Context) (int64, error) { return semel.Once(ctx, "charge", charges.act, check) }
	}
	mistakes := map[string]func(context.Context) (int64, error){
		"finds a int64":    once(semel.Check(findText, time.Minute)),
		"needs a function": once(semel.Check[int64](nil, time.Minute)),
		"5*time.Minute":    once(semel.Check(find, 300)),
		"28 days":          once(semel.Check(find, 1000*time.Hour)),
		"never has an unknown outcome": func(ctx context.Context) (int64, error) {
			return semel.Retry(ctx, "price", charges.act, semel.Check(find, time.Minute))
		},
		"outside a step": func(context.Context) (int64, error) { return 0, semel.Later(time.Minute, nil) },
		"16 KiB":         func(context.Context) (int64, error) { return 0, semel.Later(0, strings.Repeat("x", 16<<10)) },
	}
	f, _ := deploy(t, func(ctx context.Context, mistake string) (int64, error) { return mistakes[mistake](ctx) })
	for mistake := range mistakes {
		_, err := f.Call(t.Context(), ann, mistake)
		test.Mentions(t, err, mistake)
	}
	test.Equal(t, charges.Load(), 0)
}

func TestDurableCallInsideACallIsNeverForgotten(t *testing.T) {
	type calling = func(context.Context) (int64, error)
	// The last two hide from the SDK where the call is made.
	for name, around := range map[string]func(context.Context, calling) (int64, error){
		"directly":  func(ctx context.Context, pay calling) (int64, error) { return pay(ctx) },
		"in a step": func(ctx context.Context, pay calling) (int64, error) { return semel.Retry(ctx, "pay", pay) },
		"in a step, with the outer context": func(ctx context.Context, pay calling) (int64, error) {
			return semel.Retry(ctx, "pay", func(context.Context) (int64, error) { return pay(ctx) })
		},
		"beside a step that only the first attempt runs": func(ctx context.Context, pay calling) (int64, error) {
			started, paid, ended := make(chan bool, 2), make(chan struct{}), make(chan error)
			go func() {
				_, err := semel.Retry(ctx, "price", func(context.Context) (int, error) { started <- true; <-paid; return 0, nil })
				started <- true
				ended <- err
			}()
			<-started
			charge, err := pay(ctx)
			close(paid)
			return charge, errors.Join(err, <-ended)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var sends, parcels, attempts tally
			client := test.Client(t, semel.Config{})
			payment := test.Must(semel.NewDurable(client, "payment", func(ctx context.Context, _ int) (int64, error) {
				return semel.Resend(ctx, "charge", time.Hour, func(context.Context, string) (int64, error) {
					if sends.Add(1) == 1 {
						return 0, io.EOF
					}
					return 7, nil
				})
			}))
			f := test.Must(semel.NewDurable(client, "checkout", func(ctx context.Context, _ int) (int64, error) {
				charge, err := around(ctx, func(ctx context.Context) (int64, error) { return payment.Call(ctx, ann, 0) })
				if err == nil {
					_, err = semel.Once(ctx, "ship", parcels.act)
				}
				if err == nil && attempts.Add(1) == 1 {
					err = io.EOF
				}
				return charge, err
			}))
			_, err := f.Call(t.Context(), ann, 0)
			test.HasCode(t, err, semel.CodePending)
			_, err = client.Cancel(t.Context(), annsKey, "")
			test.HasCode(t, err, semel.CodeTooLate)
			client.StartWorker()
			charge, err := f.Result(t.Context(), ann, time.Minute)
			test.Equal(t, []any{charge, err, sends.Load(), parcels.Load()}, []any{int64(7), nil, int64(2), int64(1)})
		})
	}
}
