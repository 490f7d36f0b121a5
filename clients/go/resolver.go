package semel

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	maxQuestionBytes   = 1 << 20
	signatureTolerance = 5 * time.Minute
)

// A Verdict says whether an indeterminate request took effect.
type Verdict string

const (
	// VerdictCompleted completes the key with an outcome.
	VerdictCompleted Verdict = "completed"
	// VerdictNoEffect frees the key. It needs an authoritative look-up by the downstream key. An empty search that could lag
	// is [VerdictUnknown].
	VerdictNoEffect Verdict = "no_effect"
	// VerdictUnknown leaves the key indeterminate, to be asked about again.
	VerdictUnknown Verdict = "unknown"
)

// A Resolution is a resolver's answer. The zero Resolution means unknown.
type Resolution struct {
	Verdict Verdict `json:"verdict"`
	// Evidence says how the verdict is known, for the audit log. It is required unless the verdict is unknown.
	Evidence string `json:"evidence,omitempty"`
	// Outcome is required with VerdictCompleted. For a key of [Run], make it with [JSONOutcome].
	Outcome *Outcome `json:"outcome,omitempty"`
}

type resolverAnswer struct {
	Resolution
	Basis        call.Basis `json:"basis,omitempty"`
	ReceiptFence uint64     `json:"receipt_fence,string,omitempty"`
}

// A Resolver finds out whether an indeterminate request took effect, usually by looking up its downstream key at the
// provider. An error means unknown. [QuestionFromContext] has the kept request, and says whether it may be sent again.
type Resolver func(ctx context.Context, record *Record) (Resolution, error)

// ask calls the resolver and checks its answer. With an error the verdict is unknown.
func (r Resolver) ask(ctx context.Context, question Question) (resolverAnswer, error) {
	ctx, cited := call.CollectCitation(context.WithValue(ctx, questionKey{}, question))
	resolution, err := r(ctx, &question.Record)
	resolution.Evidence = statement(resolution.Evidence)
	switch verdict := resolution.Verdict; {
	case err != nil || verdict == "" || verdict == VerdictUnknown:
	case verdict != VerdictCompleted && verdict != VerdictNoEffect:
		err = invalid("%q is not a verdict", verdict)
	case resolution.Evidence == "":
		err = invalid("the verdict %s needs Evidence", verdict)
	case (verdict == VerdictCompleted) != (resolution.Outcome != nil):
		err = invalid("VerdictCompleted needs an Outcome, and no other verdict can have one")
	case verdict == VerdictNoEffect:
		return resolverAnswer{Resolution: resolution, Basis: cited().Basis}, nil
	case question.wantsReceiptFence:
		return resolverAnswer{Resolution: resolution, ReceiptFence: cited().ReceiptFence}, nil
	default:
		return resolverAnswer{Resolution: resolution}, nil
	}
	return resolverAnswer{Resolution: Resolution{Verdict: VerdictUnknown}}, err
}

// ResolverConfig configures [NewResolverHandler].
type ResolverConfig struct {
	// Secret verifies the Standard Webhooks signature of each request: "whsec_" and base64, or any other text.
	Secret string
	// InsecureUnsigned allows an empty Secret. Anyone who can reach the handler can then read outcomes.
	InsecureUnsigned bool
	// Logger receives the resolver's errors (default [slog.Default]).
	Logger *slog.Logger
}

// NewResolverHandler serves a resolver to "semel reconcile --url" and to the proxy's resolver_url.
func NewResolverHandler(resolver Resolver, config ResolverConfig) (http.Handler, error) {
	secret := transport.TrimSecret(config.Secret)
	key := []byte(secret)
	if encoded, ok := strings.CutPrefix(secret, "whsec_"); ok {
		var err error
		if key, err = base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded, "=")); err != nil {
			return nil, invalid("a resolver secret that starts with whsec_ must continue in base64")
		}
	}
	if len(key) == 0 && !config.InsecureUnsigned {
		return nil, invalid("the resolver's Secret is empty; set it to the reconciler's secret, or set InsecureUnsigned")
	}
	return &resolverHandler{resolver, key, cmp.Or(config.Logger, slog.Default())}, nil
}

type resolverHandler struct {
	resolver Resolver
	key      []byte
	logger   *slog.Logger
}

func (h *resolverHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "use POST", http.StatusMethodNotAllowed)
		return
	}
	receivedAt := time.Now()
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxQuestionBytes))
	if err != nil {
		http.Error(w, "the request body is incomplete or too large", http.StatusBadRequest)
		return
	}
	if len(h.key) > 0 && !h.verify(r.Header, body) {
		http.Error(w, "the signature is missing, wrong or too old; check the secret and clocks", http.StatusUnauthorized)
		return
	}
	question, ok := parseQuestion(body, receivedAt)
	if !ok {
		http.Error(w, "the body is not a request from semel reconcile", http.StatusBadRequest)
		return
	}
	resolution, err := h.resolver.ask(r.Context(), question)
	if err != nil {
		h.logger.Error("semel: the resolver failed", "downstream_key", question.DownstreamKey, "error", err)
		http.Error(w, "the resolver failed; see its log", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(resolution) // A reconciler that gets no answer asks again.
}

func (h *resolverHandler) verify(header http.Header, body []byte) bool {
	timestamp := header.Get("Webhook-Timestamp")
	seconds, err := strconv.ParseInt(timestamp, 10, 64)
	if err != nil || time.Since(time.Unix(seconds, 0)).Abs() > signatureTolerance {
		return false
	}
	mac := hmac.New(sha256.New, h.key)
	mac.Write([]byte(header.Get("Webhook-Id") + "." + timestamp + "."))
	mac.Write(body)
	expected := base64.StdEncoding.AppendEncode([]byte("v1,"), mac.Sum(nil))
	for signature := range strings.FieldsSeq(header.Get("Webhook-Signature")) {
		if hmac.Equal([]byte(signature), expected) {
			return true
		}
	}
	return false
}
