package contract

import (
	"cmp"
	"slices"
)

// Settings are the options, under the names of the proxy's configuration. Start from [Defaults], and call
// [Settings.Validate] before any other method.
type Settings struct {
	// Scope has the fixed values. IdentifiesCallers reports that a function gives each request its principal instead.
	Scope
	IdentifiesCallers, Shared, HashPrincipal bool

	Formerly []string
	Upgrade  string
	Preset   *string

	Key                                    string
	Methods, KeyHeaders, SubscriberHeaders []string
	KeyFrom                                []Source
	DuplicateWindow                        *int64

	Fingerprint                            string
	FingerprintHeaders, FingerprintWithout []string
	CredentialHeaders, IgnoreCookies       []string

	Release, RecordStatuses, InFlightStatuses []int
	RecordHeaders                             []string

	LeaseS                        float64
	WaitS                         *float64
	ReplayS, EvidenceS, WaitMsMax int64

	KeepRequest, KeepAnonymous bool
	KeepHeaders                []string

	Errors, ProblemBase string
	ExpiredStatus       int

	BodyBytesMax, BufferBytesMax int64
	OutcomeBytesMax              int

	preset  Preset
	sources []Source // every place besides the key headers that may hold the key
	spreads bool     // a key header counts in every unsafe method, because Methods was not given

	countsLogins bool // a listed login header counts for users and webhooks too; set only to find the records of 0.6.0
}

// Defaults returns the defaults that depend on no other option.
func Defaults() Settings {
	return Settings{
		HashPrincipal:   true,
		Upgrade:         ChoiceUpgrade[0],
		WaitMsMax:       DefaultWaitMsMax,
		Errors:          ChoiceErrors[0],
		ProblemBase:     DefaultProblemBase,
		ExpiredStatus:   DefaultExpiredStatus,
		BodyBytesMax:    DefaultBodyBytesMax,
		OutcomeBytesMax: DefaultOutcomeBytesMax,
	}
}

// applyImplied fills in the other defaults.
func (s *Settings) applyImplied() {
	var waitS float64
	if s.isWebhook() {
		s.Key, s.Fingerprint, waitS = cmp.Or(s.Key, s.preset.Key), cmp.Or(s.Fingerprint, "none"), DefaultWebhookWaitS
		s.ReplayS = cmp.Or(s.ReplayS, min(DefaultWebhookReplayS, cmp.Or(s.EvidenceS, LimitWindowS)))
	}
	s.Key, s.Fingerprint = cmp.Or(s.Key, ChoiceKey[0]), cmp.Or(s.Fingerprint, ChoiceFingerprint[0])
	s.WaitS = cmp.Or(s.WaitS, &waitS)
	s.BufferBytesMax = cmp.Or(s.BufferBytesMax, max(DefaultBufferBytesMax, s.BodyBytesMax))
	if s.SubscriberHeaders == nil {
		s.SubscriberHeaders = s.preset.SubscriberHeaders
	}
	if len(s.Methods) == 0 {
		s.Methods, s.spreads = DefaultMethods, true
	}
	if s.sources = s.KeyFrom; s.KeyFrom == nil {
		s.sources = slices.Concat(recipes(s.preset.KeyFrom)...)
	}
	if s.KeyHeaders == nil && len(s.sources) == 0 {
		s.KeyHeaders = DefaultKeyHeaders
	}
}

// NamesCallers reports whether the settings say what tells a route's callers apart, which only the user knows. A webhook's
// keys are scoped by their subscriber.
func (s *Settings) NamesCallers() bool {
	return s.IdentifiesCallers || s.Principal != "" || s.Shared || len(s.CredentialHeaders) > 0 || s.isWebhook()
}

func (s *Settings) isWebhook() bool { return s.Preset != nil }

// uncounted returns the names of this kind that the fingerprint leaves out, because a duplicate has another key there.
func (s *Settings) uncounted(kind string) (names []string) {
	for _, source := range s.KeyFrom {
		if s.DuplicateWindow != nil && source.Kind == kind {
			names = append(names, source.Name)
		}
	}
	return names
}

// AlsoFormerly returns the settings with further former operations.
func (s *Settings) AlsoFormerly(operations []string) *Settings {
	if len(operations) == 0 {
		return s
	}
	extended := *s
	extended.Formerly = distinct(slices.Concat(s.Formerly, operations))
	return &extended
}
