package semel

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	maxLabels         = 16
	maxLabelNameBytes = 64
	// maxReplacedLabels is how many values the store keeps of a call's labels.
	maxReplacedLabels = 512
)

// reservedLabels are not searched, and retries of a route depend on their values.
var reservedLabels = []string{"method", "path", "request_id", "alias_of"}

// labelledKey is the context key of the request that Label adds to.
type labelledKey struct{}

// Label is like [Claim.Label] for the request that a handler's context belongs to. Outside one, it does nothing. In a
// durable function, call it after a step and not inside, because a retry skips the function of a step that has finished.
// It is stored with the next step.
func Label(ctx context.Context, name, value string) {
	if request, ok := call.Value(ctx, labelledKey{}).(interface{ Label(name, value string) }); ok {
		request.Label(name, value)
	}
}

// A labelSet has a request's labels, and knows which of them the store has.
type labelSet struct {
	mu           sync.Mutex
	labels, sent map[string]string
	// replaced has the values that later ones have replaced, oldest first. Each still wakes a call.
	replaced     []label
	sentReplaced int
}

func (s *labelSet) add(o *owner, name, value string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var why string
	switch name, value = cut(name, maxLabelNameBytes), cut(value, contract.LimitLabelBytes); {
	case name == "" || value == "":
		why = "its name or value is empty"
	case slices.Contains(reservedLabels, name):
		why = "its name is reserved"
	case len(s.labels) >= maxLabels && s.labels[name] == "":
		why = "there are too many"
	case s.labels == nil:
		s.labels, s.sent = map[string]string{name: value}, map[string]string{}
	default:
		old := label{name, s.labels[name]}
		if s.labels[name] = value; old.Value == "" || old.Value == value || slices.Contains(s.replaced, old) {
			break
		}
		if len(s.replaced) < maxReplacedLabels {
			s.replaced = append(s.replaced, old)
		} else {
			why = "it has had too many values for a wake to find all"
		}
	}
	if why != "" {
		o.warn("a label was left out, because "+why, "label", name)
	}
}

func (s *labelSet) all() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.labels)
}

func (s *labelSet) unsent() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	labels := maps.Clone(s.labels)
	maps.DeleteFunc(labels, func(name, value string) bool { return s.sent[name] == value })
	return labels
}

func (s *labelSet) unsentReplaced() []label {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.replaced[s.sentReplaced:])
}

func (s *labelSet) noteSent(of *stepOf) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.sent, of.Labels)
	if count := len(of.ReplacedLabels); count > 0 {
		s.sentReplaced = max(s.sentReplaced, slices.Index(s.replaced, of.ReplacedLabels[count-1])+1)
	}
}
