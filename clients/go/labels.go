package semel

import (
	"context"
	"maps"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	maxLabels         = 16
	maxLabelNameBytes = 64
)

// reservedLabels are not searched, and retries of a route depend on their values.
var reservedLabels = []string{"method", "path", "request_id", "alias_of"}

// labelledKey is the context key of the claim that Label adds to.
type labelledKey struct{}

// Label is like [Claim.Label] for the request that a handler's context belongs to. Outside one, it does nothing. Call it
// after a step and not inside, because a retry skips the function of a step that has finished. It is stored with the next step.
func Label(ctx context.Context, name, value string) {
	claim, _ := call.Value(ctx, labelledKey{}).(*Claim)
	claim.Label(name, value)
}

// Label adds a label to the outcome, such as an order's number, by which "semel find" finds the request.
//
// An effect may have happened by now, so it never fails. A name is cut to 64 bytes and a value to 256. A label is logged
// and left out if it is empty, if there are 16 already, if its name is method, path, request_id or alias_of, or if semel
// proxy records the outcome. A nil claim and a server before 0.4.0 ignore labels.
func (c *Claim) Label(name, value string) {
	if c == nil || c.client == nil {
		return
	}
	name, value = cut(name, maxLabelNameBytes), cut(value, contract.LimitLabelBytes)
	if why := c.addLabel(name, value); why != "" {
		c.warn("a label was left out, because "+why, "label", name)
	}
}

func (c *Claim) addLabel(name, value string) (whyNot string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.nested:
		return "the proxy in front records the outcome; put the id in the response's Location header instead"
	case c.proof == nil: // The server would refuse the outcome.
	case name == "" || value == "":
		return "its name or value is empty"
	case slices.Contains(reservedLabels, name):
		return "its name is reserved"
	case len(c.labels) >= maxLabels && c.labels[name] == "":
		return "there are too many"
	case c.labels == nil:
		c.labels = map[string]string{name: value}
	default:
		c.labels[name] = value
	}
	return ""
}

func (c *Claim) outcomeLabels() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.labels)
}

// earlyLabels returns the labels that the store does not have yet, if it takes them before the outcome.
func (c *Claim) earlyLabels() map[string]string {
	if !c.takesEarlyLabels {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	labels := maps.Clone(c.labels)
	maps.DeleteFunc(labels, func(name, value string) bool { return c.sentLabels[name] == value })
	return labels
}

func (c *Claim) noteSent(labels map[string]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sentLabels == nil && len(labels) > 0 {
		c.sentLabels = map[string]string{}
	}
	maps.Copy(c.sentLabels, labels)
}

// labelling returns a handler's context. The labels of a step's function belong to its request.
func (c *Claim) labelling(ctx context.Context) context.Context {
	if c.client.stepOf != nil {
		return ctx
	}
	return context.WithValue(ctx, labelledKey{}, c)
}
