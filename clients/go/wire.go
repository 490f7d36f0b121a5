package semel

// The JSON shapes of the HTTP API that are not part of this package's API.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/stored"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	maxStatementBytes = 1024
	notStoredMessage  = "the operation has completed, but its value was not stored"
)

type claimRequest struct {
	NeedsLevel   int                       `json:"needs_level,omitempty"` // It comes first, or the transport adds its own.
	Record       RecordID                  `json:"record"`
	Fingerprints []fingerprint.Fingerprint `json:"fingerprints"`
	AttemptID    string                    `json:"attempt_id"`
	Staged       bool                      `json:"staged"`
	LeaseMS      uint32                    `json:"lease_ms,omitempty"`
	WaitMS       uint32                    `json:"wait_ms,omitempty"`
	TTLMS        uint32                    `json:"ttl_ms,omitempty"`
	Labels       map[string]string         `json:"labels,omitempty"`
	FirstSentAt  time.Time                 `json:"first_sent_at,omitzero"`
	CreatedAt    time.Time                 `json:"created_at,omitzero"`
	ReplayS      uint32                    `json:"replay_s,omitempty"`
	EvidenceS    uint32                    `json:"evidence_s,omitempty"`
	OnFailure    OnFailure                 `json:"on_failure,omitempty"`
	ResendForS   uint32                    `json:"resend_for_s,omitempty"`
	Service      string                    `json:"service,omitempty"`
	KeptRequest  string                    `json:"kept_request,omitempty"`
	Formerly     []contract.Former         `json:"formerly,omitempty"`
	Within       string                    `json:"within,omitempty"`
	NeverRetake  bool                      `json:"never_retake,omitempty"` // The answer may then name another record.
	IsHashed     bool                      `json:"hashed_principal,omitempty"`
	Steps        bool                      `json:"steps,omitempty"`
	StepOf       *stepOf                   `json:"step_of,omitempty"`
	ItemOf       *itemOf                   `json:"item_of,omitempty"`
	Durable      bool                      `json:"durable,omitempty"`
	Resumes      bool                      `json:"resumes,omitempty"`
	carried

	Supports       []string `json:"supports,omitempty"`
	Keep           bool     `json:"keep,omitempty"`
	Start          bool     `json:"start,omitempty"`
	Context        string   `json:"context,omitempty"`
	SettlesAfterMS int64    `json:"settles_after_ms,omitempty"`

	known []fingerprint.Fingerprint // all of the request's, of which the store may compare only some
}

// IsLongPoll and SetTTL are for [transport.Claim].
func (r *claimRequest) IsLongPoll() bool         { return r.WaitMS > 0 }
func (r *claimRequest) SetTTL(ttl time.Duration) { r.TTLMS = inUnits(ttl, time.Millisecond) }

// addFormerRequest lists what release 0.3.0 may have stored for this request, and reports whether there is any such thing.
func (r *claimRequest) addFormerRequest() bool {
	own := contract.Name{Operation: r.Record.Operation, Principal: r.Record.Principal, Key: r.Record.Key}
	formerly := stored.WithoutZeroFields(own, r.Fingerprints, r.Formerly)
	if formerly != nil {
		r.Formerly = formerly
	}
	return formerly != nil
}

// addFormerFingerprints adds those of earlier releases, if they could change an answer. It reports whether there are any.
func (r *claimRequest) addFormerFingerprints(answer Code, middleware *call.HTTP) bool {
	// A cancellation answers "expired" for a record that does not match.
	if middleware != nil && middleware.InFull != nil && (answer == CodeConflict || answer == CodeExpired) {
		r.Formerly = middleware.InFull()
		return true
	}
	return answer == CodeConflict && r.addFormerRequest()
}

// stepOf names the attempt of a request that a claim is a step of.
type stepOf struct {
	Record         RecordID          `json:"record"`
	Fence          uint64            `json:"fence,string"`
	Optional       bool              `json:"optional,omitempty"`
	Labels         map[string]string `json:"labels,omitempty"`
	ReplacedLabels []label           `json:"replaced_labels,omitempty"`
	Link           *link             `json:"link,omitempty"`
	Each           bool              `json:"each,omitempty"`
	FinishedAfter  *string           `json:"finished_after,omitempty"`
}

// itemOf names the attempt of a step that a claim is an item of.
type itemOf struct {
	Record RecordID `json:"record"`
	Fence  uint64   `json:"fence,string"`
	Limit  int      `json:"limit"`
}

type label struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// A link makes a step stand for a call inside its request.
type link struct {
	Call   RecordID `json:"call,omitzero"`
	Inside RecordID `json:"inside,omitzero"`
}

// waiting says until when a call waits, and has the data of its [Later].
type waiting struct {
	Until time.Time `json:"until"`
	Data  string    `json:"data"`
}

// openCall is what an answer says about a call that has not finished.
type openCall struct {
	Activity     Activity     `json:"activity"`
	Accepted     bool         `json:"accepted"`
	Held         string       `json:"held"`
	Waiting      waiting      `json:"waiting"`
	RetryAfterMS uint32       `json:"retry_after_ms"`
	StepItems    *[]stepItems `json:"step_items"` // A pointer keeps [Error] comparable.
}

// stepItems says how far the steps of one name have come with their items.
type stepItems struct {
	Step           string
	Done, Declined int
}

// itemCounts are those of a step with items.
type itemCounts struct {
	Done, Declined, Open int
	// Accepted means that an operator has continued the call since the step asked for a person.
	Accepted bool
	// Finished is a page of keys, and Cursor is nil on the last one.
	Finished []string
	Cursor   *string
}

// checkTerms say what the check of a step may conclude.
type checkTerms struct {
	SettlesInMS json.Number `json:"settles_in_ms"`
	MaySend     bool        `json:"may_send"`
}

// carried is what a write tells the store about the steps before it.
type carried struct {
	After   *ownerRequest `json:"after,omitempty"`
	Reads   []*stepRead   `json:"reads,omitempty"`
	Reached []RecordID    `json:"reached,omitempty"`
}

// A stepReplay is a finished step in the grant of its call.
type stepReplay struct {
	Record  RecordID `json:"record"`
	Outcome *Outcome `json:"outcome"`
}

// A stepRead is the result or the wait of a retry step that has run without a claim.
type stepRead struct {
	Record       RecordID                  `json:"record"`
	Fingerprints []fingerprint.Fingerprint `json:"fingerprints"`
	Outcome      *Outcome                  `json:"outcome,omitempty"`
	LaterMS      *int64                    `json:"later_ms,omitempty"`
}

type claimAnswer struct {
	openCall
	Answer        string      `json:"answer"`
	Fence         uint64      `json:"fence,string"`
	Attempt       int         `json:"attempt"`
	OnFailure     OnFailure   `json:"on_failure"`
	Recovering    bool        `json:"recovering"`
	LeaseMS       uint32      `json:"lease_ms"`
	DownstreamKey string      `json:"downstream_key"`
	Checkpoint    *Checkpoint `json:"checkpoint"`
	Outcome       *Outcome    `json:"outcome"`
	Stale         bool        `json:"stale"`
	NotStored     bool        `json:"not_stored"`
	CompletedAt   time.Time   `json:"completed_at"`
	Since         time.Time   `json:"since"`
	Reason        string      `json:"reason"`
	Record        RecordID    `json:"record"`
	Nested        bool        `json:"nested"`
	Proof         string      `json:"proof"`
	EarlierSteps  []RecordID  `json:"earlier_steps"`
	Step          RecordID    `json:"step"`

	TakesReads   bool         `json:"takes_reads"`
	TakesReached bool         `json:"takes_reached"`
	Results      []stepReplay `json:"results"`
	OpenReads    []RecordID   `json:"open_reads"`

	FeatureLevel int         `json:"feature_level"`
	Order        []RecordID  `json:"order"`
	BegunSteps   []RecordID  `json:"begun_steps"`
	MayLackSteps bool        `json:"may_lack_steps"`
	Items        itemCounts  `json:"items"`
	KeptRequest  string      `json:"kept_request"`
	Context      string      `json:"context"`
	Traceparent  string      `json:"traceparent"`
	Check        *checkTerms `json:"check"`

	WantsReceiptFence bool `json:"wants_receipt_fence"`

	isKeyless bool // no store has answered; see doKeyless
}

// proof returns nil for a nested grant, which has none.
func (a *claimAnswer) proof(request claimRequest) *grantProof {
	if a.Proof == "" {
		return nil
	}
	// The handler gets the fingerprints too, and the caller owns the labels.
	request.Fingerprints, request.Labels, request.KeptRequest = slices.Clone(request.Fingerprints), maps.Clone(request.Labels), ""
	return &grantProof{Claim: request, Proof: a.Proof}
}

// record returns the record that answered, which every later call must name.
func (a *claimAnswer) record(request claimRequest) RecordID { return cmp.Or(a.Record, request.Record) }

// result interprets any answer but "new".
func (a *claimAnswer) result(request claimRequest) (Result[Outcome], error) {
	err := &Error{Code: Code(a.Answer), RetryAfter: millis(a.RetryAfterMS), Since: a.Since, Reason: a.Reason}
	err.record, err.held, err.step = a.record(request), a.Held, a.Step
	switch err.Code {
	case "completed":
		if a.Outcome != nil && a.Outcome.isRefusal() && (a.NotStored || a.Outcome.Headers[notStoredHeader] != "") {
			return Result[Outcome]{Value: refusalOutcome("null"), Replayed: true, CompletedAt: a.CompletedAt}, nil
		}
		if a.Outcome != nil && !a.NotStored && a.Outcome.Headers[notStoredHeader] == "" {
			return Result[Outcome]{Value: *a.Outcome, Replayed: true, Stale: a.Stale, CompletedAt: a.CompletedAt}, nil
		}
		err.Code, err.Message = CodeNotStored, notStoredMessage
	case CodeConflict:
		err.Message = call.Conflict
	case CodeInProgress:
		err.Message = "another attempt with this key is in progress, or the next one has to wait; retry later"
	case CodeIndeterminate:
		if slices.Contains(call.PathHolds, a.Held) {
			err.Message = fmt.Sprintf("the request is held as %s: %s", a.Held, a.Reason)
			if a.Held == "diverged" {
				err.Message += "; restore its steps, and put new ones behind semel.Added"
			}
			break
		}
		if a.Step.Operation != "" {
			err.Message = contract.HeldStepText(a.Step.Operation)
			break
		}
		err.Message = fmt.Sprintf("an earlier attempt has an unknown outcome (%q), so the key is held", a.Reason)
		if err.record.Operation != request.Record.Operation {
			err.Message += fmt.Sprintf(", under the operation %q", err.record.Operation)
		}
		if a.Held != "" {
			err.Message += "; " + cmp.Or(contract.HeldText(a.Held), a.Held)
		}
		err.Message += "; " + findHeld
	case CodeExpired:
		err.Message = "the key has expired, so it is neither replayed nor run again"
		if a.Reason == reasonCancelled {
			err.Message = contract.ProblemCancelled.Detail
		}
	default:
		return Result[Outcome]{}, unavailable(fmt.Errorf("unexpected answer %q to a claim", a.Answer))
	}
	return Result[Outcome]{}, err
}

// An ownerRequest is any call that carries a fence.
type ownerRequest struct {
	Record   RecordID          `json:"record"`
	Fence    uint64            `json:"fence,string"`
	LeaseMS  uint32            `json:"lease_ms,omitempty"`
	Outcome  *Outcome          `json:"outcome,omitempty"`
	Evidence string            `json:"evidence,omitempty"`
	Reason   string            `json:"reason,omitempty"`
	InFlight bool              `json:"in_flight,omitempty"`
	Ended    bool              `json:"ended,omitempty"`
	Fenced   bool              `json:"fenced,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	carried
	*grantProof

	ReplacedLabels []label `json:"replaced_labels,omitempty"`
	ReceiptFence   uint64  `json:"receipt_fence,string,omitempty"`
	Checked        bool    `json:"checked,omitempty"`
	NeedsPerson    bool    `json:"needs_person,omitempty"`
	LaterMS        *int64  `json:"later_ms,omitempty"`
	RetryAfterMS   int64   `json:"retry_after_ms,omitempty"`
	WaitData       string  `json:"data,omitempty"`
	Ending         string  `json:"ending,omitempty"`
}

// grantProof lets an outcome be recorded although a restore has lost its claim.
type grantProof struct {
	Claim claimRequest `json:"claim"`
	Proof string       `json:"proof"`
}

type ownerAnswer struct {
	transport.OwnerAnswer
	openCall
}

type getRequest struct {
	Record      RecordID `json:"record"`
	WithOutcome bool     `json:"with_outcome,omitempty"`
}

// A recordAnswer is the answer to get or investigate.
type recordAnswer struct {
	RecordDetails
	AttemptID     string    `json:"attempt_id"`
	KeptRequest   string    `json:"kept_request"`
	Investigation *struct{} `json:"investigation"`
	OwnerMayActMS uint32    `json:"owner_may_act_ms"`
	Lapses        int       `json:"lapses"`

	WantsReceiptFence bool `json:"wants_receipt_fence"`
}

func (a *recordAnswer) request() json.RawMessage {
	if a.KeptRequest == "" {
		return nil
	}
	return json.RawMessage(a.KeptRequest)
}

type dueRequest struct {
	Tenant     string   `json:"tenant,omitempty"`
	Service    string   `json:"service,omitempty"`
	Operations []string `json:"operations"`
	Limit      int      `json:"limit"`
	Before     string   `json:"before,omitempty"`
	WaitMS     int64    `json:"wait_ms,omitempty"`
	Supports   []string `json:"supports,omitempty"`
}

type dueAnswer struct {
	Records []recordAnswer `json:"records"`
	Time    string         `json:"time"`
}

type policyAnswer struct {
	Policy struct {
		EvidenceS uint32 `json:"evidence_s"`
	} `json:"policy"`
}

func millis(ms uint32) time.Duration { return time.Duration(ms) * time.Millisecond }

// inUnits rounds up, because the API reads zero as "use the default".
func inUnits(d, unit time.Duration) uint32 {
	if d <= 0 {
		return 0
	}
	return uint32(min((d-1)/unit+1, math.MaxUint32))
}

// statement fits an error's text into a reason or evidence, so that the server does not reject the call.
func statement(text string) string { return cut(text, maxStatementBytes) }

func cut(text string, maxBytes int) string {
	return strings.TrimSpace(strings.ToValidUTF8(text[:min(len(text), maxBytes)], ""))
}

func newUUID() string { return uuid.NewV4().String() }
