package semelhttp

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// Options configures [New] and [Middleware]. Set Principal or Shared, unless you pass [WithCredentialHeaders] or [WithPreset].
type Options struct {
	// RequireKey rejects a request without a key. Otherwise it passes through unprotected.
	RequireKey bool
	// Methods are the protected methods. By default a key header counts in all but GET, HEAD, OPTIONS, QUERY and TRACE, while
	// RequireKey, [WithKeyFrom] and [WithDuplicateWindow] apply to POST and PATCH.
	Methods []string
	// KeyHeader is the header that carries the key (default Idempotency-Key).
	KeyHeader string
	// Operation names the records. The default is the method and path.
	Operation string

	// Principal returns the id of the authenticated user, who gets keys of their own. If it is nil or returns "", a
	// response is replayed only to a caller with the same credentials, and any other caller gets 422.
	// "" or a placeholder such as "anonymous" stands for a guest, whose 401 frees the key. A known user's 401 is a failure.
	Principal func(*http.Request) string
	// Shared replays a response to any caller who sends the same key and request.
	Shared bool

	// FingerprintHeaders are request headers that must be the same in a retry.
	FingerprintHeaders []string
	// Ignore lists JSON pointers to parts of a JSON body that may differ in a retry.
	Ignore []string
	// RecordHeaders are response headers to replay besides the standard ones. Set-Cookie cannot be one.
	RecordHeaders []string
	// ReleaseStatuses mean that nothing happened, and free the key. List 401, 403 or 429 only if it always comes
	// before any effect, and is never a provider's that the handler relays.
	ReleaseStatuses []int

	// Wait is how long a retry waits for a request in progress, unless it sends "Prefer: wait=N". MaxWait caps N
	// (default 30 s). A negative Wait turns off that of a preset.
	Wait, MaxWait time.Duration
	// Lease, ReplayWindow and EvidenceWindow are as in [semel.Params].
	Lease, ReplayWindow, EvidenceWindow time.Duration

	// MaxBodyBytes bounds the body of a request with a key (default 16 MiB), also decompressed. A larger one gets 413.
	MaxBodyBytes int64
	// MaxBufferedBytes bounds all such bodies together (default 64 MiB). Beyond it a request gets 503.
	MaxBufferedBytes int64
	// MaxResponseBytes bounds a recorded body (default 1 MiB). A larger one is sent, and its retries get 409.
	MaxResponseBytes int

	// Logger receives store failures and indeterminate keys (default [slog.Default]).
	Logger *slog.Logger
}

// check finds the mistakes that need neither the client nor an [Option] to be known.
func (o Options) check() error {
	if o.Shared && o.Principal != nil {
		return errors.New("set either Shared or Principal")
	}
	for _, d := range []time.Duration{o.Lease, o.ReplayWindow, o.EvidenceWindow} {
		if d != 0 && d < call.MinDuration {
			return fmt.Errorf("the lease or window %v is too short; write it with a unit, such as 30*time.Second", d)
		}
	}
	return validate(o.settings())
}

func (o Options) settings() *contract.Settings {
	s := contract.Defaults()
	s.Operation, s.Methods, s.Shared, s.IdentifiesCallers = o.Operation, o.Methods, o.Shared, o.Principal != nil
	s.FingerprintHeaders, s.FingerprintWithout = o.FingerprintHeaders, o.Ignore
	s.RecordHeaders, s.Release = o.RecordHeaders, o.ReleaseStatuses
	s.LeaseS, s.ReplayS, s.EvidenceS = o.Lease.Seconds(), wholeSeconds(o.ReplayWindow), wholeSeconds(o.EvidenceWindow)
	s.BodyBytesMax, s.BufferBytesMax = cmp.Or(o.MaxBodyBytes, s.BodyBytesMax), o.MaxBufferedBytes
	s.OutcomeBytesMax = cmp.Or(o.MaxResponseBytes, s.OutcomeBytesMax)
	if o.RequireKey {
		s.Key = "required"
	}
	if o.KeyHeader != "" {
		s.KeyHeaders = []string{o.KeyHeader}
	}
	if wait := max(0, o.Wait.Seconds()); o.Wait != 0 {
		s.WaitS = &wait
	}
	if o.MaxWait != 0 {
		s.WaitMsMax = max(0, o.MaxWait.Milliseconds())
	}
	return &s
}

func (o Options) stored() stored.Middleware {
	return stored.Middleware{KeyHeader: o.KeyHeader, FingerprintHeaders: o.FingerprintHeaders, Ignore: o.Ignore, Shared: o.Shared}
}

// wholeSeconds rounds up, except for a number that was written without its unit.
func wholeSeconds(d time.Duration) int64 {
	if d.Abs() < call.MinDuration {
		return 0
	}
	return int64(math.Ceil(d.Seconds()))
}

var (
	optionReference = regexp.MustCompile(`\{[a-z]+(_[a-z]+)*\}`)
	// The other options are spelled like key_from as WithKeyFrom.
	fieldNames = map[string]string{
		"operation": "Operation", "principal": "Principal", "methods": "Methods",
		"key_headers": "KeyHeader or WithKeyHeaders", "fingerprint_headers": "FingerprintHeaders",
		"fingerprint_without": "Ignore", "record_headers": "RecordHeaders", "release": "ReleaseStatuses",
		"wait_s": "Wait", "wait_ms_max": "MaxWait", "lease_s": "Lease", "replay_s": "ReplayWindow",
		"evidence_s": "EvidenceWindow", "body_bytes_max": "MaxBodyBytes", "buffer_bytes_max": "MaxBufferedBytes",
		"outcome_bytes_max": "MaxResponseBytes", "keep_request": "Recovery.KeepRequest",
		"keep_headers": "Recovery.KeepHeaders", "key": "WithOptionalKey",
	}
)

// validate names options in its error as this package spells them.
func validate(settings *contract.Settings) error {
	err := settings.Validate()
	if err == nil {
		return nil
	}
	return errors.New(optionReference.ReplaceAllStringFunc("{"+err.Option+"}: "+err.Reason, func(reference string) string {
		option, function := strings.Trim(reference, "{}"), "With"
		for word := range strings.SplitSeq(option, "_") {
			function += strings.ToUpper(word[:1]) + word[1:]
		}
		return cmp.Or(fieldNames[option], function)
	}))
}
