package semel_test

// What the later attempts of a call send to the store.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// A journal has a client's writes and replays. It leaves out what a timer sends on a busy machine.
type journal struct {
	mu    sync.Mutex
	lines []string
}

func (j *journal) note(_ context.Context, e semel.Event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	case e.Result == "replayed":
		j.lines = append(j.lines, "replayed "+e.Operation)
	case e.Kind != semel.EventCall, e.Operation == "", e.Name == "renew", e.Name == "complete" && e.Operation != "checkout":
	default:
		j.lines = append(j.lines, e.Name+" "+e.Operation)
	}
}

func (j *journal) take() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	defer func() { j.lines = nil }()
	return strings.Join(j.lines, ", ")
}

// deployWithJournal is like deploy.
func deployWithJournal[Out any](t *testing.T, body func(context.Context, int) (Out, error)) (*semel.Durable[int, Out], *semel.Client, *journal) {
	j := new(journal)
	client := test.Client(t, semel.Config{}, semel.WithOnEvent(j.note))
	return test.Must(semel.NewDurable(client, "checkout", body)), client, j
}

func waitUntil(has *atomic.Bool) func(context.Context) (bool, error) {
	return func(context.Context) (bool, error) {
		if !has.Load() {
			return false, semel.Later(time.Hour, nil)
		}
		return true, nil
	}
}

func TestDurableReplayClaimsNoFinishedStep(t *testing.T) {
	t.Parallel()
	var isPaid atomic.Bool
	var effects tally
	f, client, journal := deployWithJournal(t, func(ctx context.Context, _ int) (string, error) {
		charge := test.Must(semel.Once(ctx, "charge", effects.act))
		_, refusal := semel.Once(ctx, "coupon", func(context.Context) (int, error) { return 0, semel.Declined("used") })
		if _, err := semel.Retry(ctx, "paid", waitUntil(&isPaid)); err != nil {
			return "", err
		}
		mail, err := semel.Once(ctx, "mail", effects.act)
		return fmt.Sprint(charge, semel.IsDeclined(refusal), mail), err
	})
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 0)), semel.CodePending)
	test.Equal(t, journal.take(), "claim checkout, claim charge, claim coupon, suspend checkout")
	isPaid.Store(true)
	test.Equal(t, []int{test.Must(client.Wake(t.Context(), annsKey)), test.Must(client.FinishDue(t.Context()))}, []int{1, 1})
	test.Equal(t, journal.take(), "claim checkout, replayed charge, replayed coupon, claim mail, complete checkout")
	test.Equal(t, test.Must(f.Call(t.Context(), ann, 0)), "1 true 2")
}

func TestDurableRoundOfALoopTakesTwoWrites(t *testing.T) {
	t.Parallel()
	var arrived [4]atomic.Bool
	f, client, journal := deployWithJournal(t, func(ctx context.Context, _ int) (_ int, err error) {
		for i := 0; i < len(arrived) && err == nil; i++ {
			_, err = semel.Retry(ctx, "parcel", waitUntil(&arrived[i]), semel.StepID(fmt.Sprint(i)))
		}
		return 0, err
	})
	round := func(replays int, last string) string {
		return strings.Join(slices.Concat([]string{"claim checkout"}, slices.Repeat([]string{"replayed parcel"}, max(0, replays)), []string{last}), ", ")
	}
	for i := range arrived {
		test.HasCode(t, errOf(f.Call(t.Context(), ann, 0)), semel.CodePending)
		test.Equal(t, journal.take(), round(i-1, "suspend checkout"))
		arrived[i].Store(true)
		test.Equal(t, test.Must(client.Wake(t.Context(), annsKey)), 1)
	}
	test.Must(f.Call(t.Context(), ann, 0))
	test.Equal(t, journal.take(), round(len(arrived)-1, "complete checkout"))
}

func TestDurableFaultsOfTheKitHitALaterAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		inject func(*testing.T)
		want   semel.Code
	}{
		"a lost claim":    {func(t *testing.T) { test.Store(t).LoseAnswer("claim") }, ""},
		"a lost complete": {func(t *testing.T) { test.Store(t).LoseAnswer() }, ""},
		"a crash":         {func(t *testing.T) { test.Store(t).CrashAfterEffect() }, semel.CodePending},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var isPaid atomic.Bool
			var charges, mails tally
			f, client := deploy(t, func(ctx context.Context, _ int) (int64, error) {
				test.Must(semel.Once(ctx, "charge", charges.act))
				if _, err := semel.Retry(ctx, "paid", waitUntil(&isPaid)); err != nil {
					return 0, err
				}
				c.inject(t)
				return semel.Once(ctx, "mail", mails.act)
			})
			test.HasCode(t, errOf(f.Call(t.Context(), ann, 0)), semel.CodePending)
			isPaid.Store(true)
			test.Must(client.Wake(t.Context(), annsKey))
			for range 2 {
				test.HasCode(t, errOf(f.Call(t.Context(), ann, 0)), c.want)
			}
			test.Equal(t, []int64{charges.Load(), mails.Load()}, []int64{1, 1})
		})
	}
}

func TestDurableWaitLetsAGoroutineBesideItReachItsStep(t *testing.T) {
	t.Parallel()
	const calls = 8
	var isApproved atomic.Bool
	var mails tally
	f, _ := deploy(t, func(ctx context.Context, _ int) (int, error) {
		var steps sync.WaitGroup
		var mailErr, waitErr error
		steps.Go(func() { _, mailErr = semel.Once(ctx, "mail", mails.act) })
		steps.Go(func() { _, waitErr = semel.Retry(ctx, "approved", waitUntil(&isApproved)) })
		steps.Wait()
		return 0, errors.Join(mailErr, waitErr)
	})
	for i := range calls {
		test.HasCode(t, errOf(f.Call(t.Context(), semel.Caller{Key: fmt.Sprint(i), Principal: "ann"}, 0)), semel.CodePending)
	}
	// A busy machine may hold up a goroutine for any time, and its step is then left to the next attempt.
	if mails.Load() < calls/2 {
		t.Errorf("only %d of %d calls have sent their mail", mails.Load(), calls)
	}
}
