package semel

// The input and the context of a call as stored data. See FORMAT.md.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

const (
	maxContextBytes = 8 << 10
	// zonesMember follows the members of an input that is a struct.
	zonesMember = `,"$go":`
)

// keepInput refuses an input that would not come back from its JSON.
func keepInput[In any](input In) (kept string, digest fingerprint.Fingerprint, err error) {
	text, err := jsonvalue.Marshal(&input)
	if len(text) > contract.LimitKeptRequestBytes {
		const format = "the input takes %d bytes as JSON, and the limit is %d; pass an id in place of the data"
		message := fmt.Sprintf(format, len(text), contract.LimitKeptRequestBytes)
		return "", digest, &Error{Code: CodeInvalidArgument, Message: message, answer: "arguments_too_large"}
	}
	if err == nil {
		err = jsonvalue.CheckWhole(&input)
	}
	var zones string
	if err == nil {
		given := input
		zones = jsonvalue.Zones(&given)
		input, digest, err = restoreInput[In](text)
		err = cmp.Or(err, jsonvalue.Erased(given, input))
	}
	if err == nil {
		err = checkEncodesAs(&input, text)
	}
	if err != nil {
		answer := "misconfigured"
		if errors.Is(err, jsonvalue.ErrNotUTF8) {
			answer = "invalid_input"
		}
		message := "cannot store the input; pass ids and plain data: " + err.Error()
		return "", digest, &Error{Code: CodeInvalidArgument, Message: message, answer: answer}
	}
	if zones != "" && jsonvalue.TakesNote(reflect.TypeFor[In]()) && len(text) > len("{}") {
		if noted := fmt.Sprintf("%s%s%q}", text[:len(text)-1], zonesMember, zones); len(noted) <= contract.LimitKeptRequestBytes {
			return noted, digest, nil
		}
	}
	return string(text), digest, nil
}

func checkEncodesAs(value any, text []byte) error {
	again, err := jsonvalue.Marshal(value)
	if err != nil || isSameJSON(text, again) {
		return err
	}
	what := "it"
	var before, after map[string]json.RawMessage
	if json.Unmarshal(text, &before) == nil && json.Unmarshal(again, &after) == nil {
		for name, member := range before {
			if !isSameJSON(member, after[name]) {
				what = fmt.Sprintf("its member %q", name)
				break
			}
		}
	}
	return fmt.Errorf(`%s changes on its way through JSON, as a large integer in an "any" does`, what)
}

func isSameJSON(a, b []byte) bool {
	first, firstErr := fingerprint.JSON(a)
	if bytes.Equal(a, b) {
		return firstErr == nil
	}
	second, secondErr := fingerprint.JSON(b)
	return cmp.Or(firstErr, secondErr) == nil && first == second
}

// restoreInput also fingerprints what it has decoded, so the digest shows whether the type has dropped a value.
func restoreInput[In any](text []byte) (input In, digest fingerprint.Fingerprint, err error) {
	if err = jsonvalue.Decode(text, nil, &input); err == nil {
		text, err = jsonvalue.Marshal(&input)
	}
	if err != nil {
		return input, digest, err
	}
	if filled := jsonvalue.WithoutZeroFields(&input, text); filled != nil {
		text = filled
	}
	body, err := fingerprint.JSON(text)
	return input, fingerprint.Fingerprint{Scheme: stored.InputScheme, Digest: body.Digest}, err
}

// inputOf returns the input of the call's first attempt. A caller's own stands in if this code cannot read that, since
// it has the same fingerprint.
func inputOf[In any](l *lane) (input In, err error) {
	for _, kept := range []string{l.grant.KeptRequest, l.claim.KeptRequest} {
		input, fits := readInput[In](l.claim, kept)
		if !fits {
			continue
		}
		var note struct {
			Zones string `json:"$go"`
		}
		if strings.Contains(kept, zonesMember) && jsonvalue.TakesNote(reflect.TypeFor[In]()) && json.Unmarshal([]byte(kept), &note) == nil {
			if err := jsonvalue.RestoreZones(&input, note.Zones); err != nil {
				return input, misconfigured("cannot restore the stored input: %v", err)
			}
		}
		return input, nil
	}
	return input, misconfigured("the stored input does not fit %T; keep its fields while calls are open", input)
}

// readInput reports whether a kept input has the claim's fingerprint after it is decoded.
func readInput[In any](claim claimRequest, kept string) (input In, fits bool) {
	if kept != "" && kept == claim.KeptRequest && !strings.Contains(kept, zonesMember) { // The fingerprint was made from this text.
		err := jsonvalue.Decode([]byte(kept), nil, &input)
		return input, err == nil
	}
	input, digest, err := restoreInput[In]([]byte(kept))
	return input, err == nil && slices.Contains(claim.Fingerprints, digest)
}

// WithCallContext carries values of a caller's context, such as a tenant or a language, to every attempt at a durable
// function. Capture returns them when a call starts, as up to 8 KiB of JSON, or returns the zero value if there are none.
// Restore adds them to the context of each attempt.
//
// The first caller's values count. They are encrypted like the input, and are no part of its fingerprint. Only a client
// with this option continues such a call.
func WithCallContext[T any](capture func(context.Context) T, restore func(context.Context, T) (context.Context, error)) Option {
	hook := &contextHook{}
	if capture == nil || restore == nil || jsonvalue.CheckStepResult(reflect.TypeFor[T]()) != nil {
		return func(s *settings) { s.callContext = hook }
	}
	hook.capture = func(ctx context.Context) (string, error) {
		value := capture(ctx)
		if reflect.ValueOf(&value).Elem().IsZero() {
			return "", nil
		}
		text, err := jsonvalue.Marshal(&value)
		if err == nil {
			err = jsonvalue.CheckWhole(&value)
		}
		if err == nil {
			_, err = readContext[T](string(text))
		}
		if err != nil || len(text) > maxContextBytes {
			return "", &Error{Code: CodeMisconfigured, Message: "the context of a call must be JSON of up to 8 KiB; capture only ids", Err: err}
		}
		return string(text), nil
	}
	hook.restore = func(ctx context.Context, text string) (context.Context, error) {
		value, err := readContext[T](text)
		if err != nil {
			return nil, misconfigured("the stored context does not fit %T; keep its fields while calls are open", value)
		}
		return restore(ctx, value)
	}
	return func(s *settings) { s.callContext = hook }
}

// readContext fails if the type would change or drop a stored value.
func readContext[T any](text string) (value T, err error) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.DisallowUnknownFields()
	decoder.UseNumber()
	err = decoder.Decode(&value)
	return value, err
}

func (h *contextHook) around(ctx context.Context, text string) (context.Context, error) {
	if h == nil || text == "" {
		return ctx, nil
	}
	return h.restore(ctx, text)
}
