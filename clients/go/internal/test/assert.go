package test

import (
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
)

// patience bounds every wait. Only a failing test waits this long.
const patience = time.Minute

// Must panics on an error in a test's own setup.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// NoError ends the test if there is an error.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Equal fails the test unless two values are deeply equal.
func Equal[T any](t testing.TB, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// HasCode fails the test unless err has the code. The empty code stands for no error.
func HasCode(t testing.TB, err error, want semel.Code) {
	t.Helper()
	if got := semel.ErrorCode(err); got != want || want == "" && err != nil {
		t.Errorf("got code %q (%v), want %q", got, err, want)
	}
}

// Mentions fails the test unless err's message contains the text.
func Mentions(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

// Eventually waits for a condition.
func Eventually(t testing.TB, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for a condition")
		}
	}
}

// Missing skips a test that lacks a tool, or fails it in CI.
func Missing(t testing.TB, what string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatal("missing " + what)
	}
	t.Skip("missing " + what)
}
