package contract

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	tenantName    = regexp.MustCompile(fmt.Sprintf(`^[a-z0-9._-]{1,%d}$`, LimitTenantBytes))
	token         = regexp.MustCompile("^ *[0-9A-Za-z!#$%&'*+.^_`|~-]+ *$")
	jsonPointer   = regexp.MustCompile(`^/([^~]|~[01])*$`)
	batchPointer  = regexp.MustCompile(`^/[0-9]+(/|$)`)
	cookiePattern = regexp.MustCompile(`^[^[:^graph:]*;=,]+\*?$`)
)

// An OptionError says which option is wrong. Its Reason names other options in braces, for the caller to respell.
type OptionError struct{ Option, Reason string }

// A validator keeps the first error.
type validator struct {
	*Settings
	err *OptionError
}

// Validate completes the settings, brings them into normal form and checks them.
func (s *Settings) Validate() *OptionError {
	v := &validator{Settings: s}
	v.checkSources()
	s.applyImplied()
	v.checkNames()
	v.checkNumbers()
	v.checkKeys()
	v.checkFingerprint()
	v.checkResponses()
	v.checkKept()
	return v.err
}

func (v *validator) refuse(isWrong bool, option, format string, args ...any) {
	if isWrong && v.err == nil {
		v.err = &OptionError{option, fmt.Sprintf(format, args...)}
	}
}

func (v *validator) choice(option, value string, choices []string) {
	v.refuse(!slices.Contains(choices, value), option, "expected one of %q, not %q", choices, value)
}

func (v *validator) list(option string, items []string, most int, isValid func(string) bool, expected string) []string {
	v.refuse(len(items) > most, option, "expected at most %d entries, not %d", most, len(items))
	for _, item := range items {
		v.refuse(!isValid(item), option, "expected %s, not %q", expected, item)
	}
	return distinct(items)
}

func (v *validator) tokens(option string, items []string, most int, toCase func(string) string) []string {
	items = v.list(option, items, most, token.MatchString, "one name in each entry")
	for i, item := range items {
		items[i] = toCase(strings.TrimSpace(item))
	}
	return distinct(items)
}

func (v *validator) pointers(option string, items ...string) []string {
	return v.list(option, items, LimitPointers, jsonPointer.MatchString, "a JSON pointer such as /data/id")
}

func between[T int | int64 | float64](v *validator, option string, value, least, most T, unit string) {
	v.refuse(value < least || value > most, option, "expected %v to %v%s, not %v", least, most, unit, value)
}

func (v *validator) checkSources() {
	if v.isWebhook() {
		var names []string
		for _, preset := range Presets {
			if names = append(names, preset.Name); preset.Name == *v.Preset {
				v.preset = preset
			}
		}
		v.choice("preset", *v.Preset, names)
	}
	if v.KeyFrom == nil {
		return
	}
	between(v, "key_from", len(v.KeyFrom), 1, LimitKeyParts, " sources")
	for i, source := range v.KeyFrom {
		v.refuse(sourceTexts[source.Kind] == "" || source.Name == "", "key_from", "a source needs a name")
		switch source.Kind {
		case "header":
			v.KeyFrom[i].Name = v.tokens("key_from", []string{source.Name}, 1, lower)[0]
		case "json":
			v.pointers("key_from", source.Name)
			v.refuse(batchPointer.MatchString(source.Name), "key_from",
				"%s points into a batch, whose other items would be lost; handle each with semel.Consume", source.Name)
		}
	}
	v.KeyFrom = distinct(v.KeyFrom)
}

func (v *validator) checkNames() {
	operation := fmt.Sprintf("1 to %d printable ASCII characters", NameOperationBytesMax)
	v.refuse(v.Operation != "" && !IsOperation(v.Operation), "operation", "expected %s, not %q", operation, v.Operation)
	v.refuse(v.Tenant != "" && !tenantName.MatchString(v.Tenant), "tenant", "expected a match of %s", tenantName)
	v.Formerly = v.list("formerly", v.Formerly, LimitFormerOperations, IsOperation, operation)
	v.FingerprintWithout = v.pointers("fingerprint_without", v.FingerprintWithout...)
	v.IgnoreCookies = v.list("ignore_cookies", v.IgnoreCookies, LimitNames, cookiePattern.MatchString,
		"a cookie's name, or its start followed by *")
	v.KeyHeaders = v.tokens("key_headers", v.KeyHeaders, LimitNames, lower)
	v.SubscriberHeaders = v.tokens("subscriber_headers", v.SubscriberHeaders, LimitNames, lower)
	v.CredentialHeaders = v.tokens("credential_headers", v.CredentialHeaders, LimitNames, lower)
	v.KeepHeaders = v.tokens("keep_headers", v.KeepHeaders, LimitNames, lower)
	v.Methods = v.tokens("methods", v.Methods, LimitNames, strings.ToUpper)
	v.FingerprintHeaders = v.tokens("fingerprint_headers", v.FingerprintHeaders, LimitNames, lower)
	v.RecordHeaders = v.tokens("record_headers", v.RecordHeaders, LimitNames, lower)
	v.choice("upgrade", v.Upgrade, ChoiceUpgrade)
	v.choice("key", v.Key, ChoiceKey)
	v.choice("fingerprint", v.Fingerprint, ChoiceFingerprint)
	v.choice("errors", v.Errors, ChoiceErrors)
}

func (v *validator) checkNumbers() {
	between(v, "lease_s", v.LeaseS, 0, LimitLeaseS, " seconds")
	between(v, "evidence_s", v.EvidenceS, 0, LimitWindowS, " seconds")
	between(v, "replay_s", v.ReplayS, 0, LimitWindowS, " seconds")
	between(v, "wait_s", *v.WaitS, 0, LimitWaitMs/1000, " seconds")
	between(v, "wait_ms_max", v.WaitMsMax, 0, LimitWaitMs, " milliseconds")
	between(v, "expired_status", v.ExpiredStatus, 400, 499, "")
	between(v, "body_bytes_max", v.BodyBytesMax, 0, LimitBodyBytes, " bytes")
	between(v, "outcome_bytes_max", v.OutcomeBytesMax, 0, LimitOutcomeBytes, " bytes")
	v.refuse(v.BodyBytesMax > v.BufferBytesMax, "body_bytes_max", "must not exceed {buffer_bytes_max}")
	v.refuse(v.EvidenceS != 0 && v.EvidenceS < v.ReplayS, "evidence_s", "must not be shorter than {replay_s}")
}

func (v *validator) checkKeys() {
	v.refuse(v.isWebhook() && len(v.sources) == 0, "key_from", "this preset needs the place of the event's id")
	v.refuse(len(v.KeyHeaders)+len(v.sources) == 0, "key_headers", "is empty; name a header, or set {key_from}")
	v.refuse(len(v.SubscriberHeaders) > 0 && !v.isWebhook(), "subscriber_headers", "needs {preset}; set both, or remove it")
	v.refuse(slices.Contains(v.Formerly, v.Operation), "formerly", "has the current operation; list only its earlier names")
	if v.DuplicateWindow != nil {
		between(v, "duplicate_window", *v.DuplicateWindow, 1, LimitWindowS, " seconds")
		v.refuse(v.Fingerprint == "none" || v.isWebhook(), "duplicate_window",
			"compares the content of requests; remove it, or {fingerprint} and {preset}")
		v.refuse(len(v.KeyFrom) > 1, "duplicate_window",
			"would take requests that differ in any part of the key for duplicates; use one source")
	}
}

func (v *validator) checkFingerprint() {
	const keyAlone = `has no effect where the key alone counts; set {fingerprint} to "request"`
	v.refuse(v.Fingerprint == "none" && len(v.FingerprintHeaders) > 0, "fingerprint_headers", keyAlone)
	v.refuse(v.Fingerprint == "none" && len(v.FingerprintWithout) > 0, "fingerprint_without", keyAlone)
	v.refuse(len(v.FingerprintWithout)+len(v.uncounted("json")) > LimitPointers, "fingerprint_without",
		"takes at most %d pointers, including that of {key_from}", LimitPointers)
	const oneCaller = "has no effect where all callers share their keys; remove it"
	v.refuse(!v.bindsCredentials(v.Scope) && len(v.CredentialHeaders) > 0, "credential_headers", oneCaller)
	v.refuse(!v.bindsCredentials(v.Scope) && len(v.IgnoreCookies) > 0, "ignore_cookies", oneCaller)
}

func (v *validator) checkResponses() {
	var listed []int
	statuses := func(option string, list []int) []int {
		for _, status := range list {
			between(v, option, status, 300, 599, "")
			v.refuse(slices.Contains(listed, status), option, "%d is in another status list too; remove one", status)
		}
		listed = append(listed, list...)
		return distinct(list)
	}
	v.Release = statuses("release", v.Release)
	v.RecordStatuses = statuses("record_statuses", v.RecordStatuses)
	v.InFlightStatuses = statuses("in_flight_statuses", v.InFlightStatuses)
	for _, name := range v.RecordHeaders {
		v.refuse(!isRecordable(name), "record_headers", "%s cannot be listed; remove it", name)
	}
}

func (v *validator) checkKept() {
	for _, name := range v.KeepHeaders {
		v.refuse(IsCredential(name) || isAddedCredential(name) || slices.Contains(v.CredentialHeaders, name),
			"keep_headers", "%s is a credential, which is never kept; remove it", name)
	}
	const notKept = "needs {keep_request}; set both, or remove it"
	v.refuse(len(v.KeepHeaders) > 0 && !v.KeepRequest, "keep_headers", notKept)
	v.refuse(v.KeepAnonymous && !v.KeepRequest, "keep_anonymous", notKept)
	v.refuse(v.KeepRequest && !v.IdentifiesCallers && !v.KeepAnonymous, "keep_request",
		"keeps only the requests of known callers; set {principal} or {keep_anonymous}")
}
