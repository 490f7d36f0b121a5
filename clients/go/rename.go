package semel

import (
	"slices"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

// Rename holds the settings of [Client.WithRename].
type Rename struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	// Operation is the current name.
	Operation string
	// Formerly lists 1 to 4 earlier names. Keep each for one evidence window after its last use.
	Formerly []string
	// NoReserve only looks the earlier names up. Set it once no running program uses them. The middleware always reserves.
	NoReserve bool
}

// A rename is an entry of a client's immutable list.
type rename struct {
	Rename
	next *rename
}

// WithRename returns a client on which a key that ran under an operation's earlier name does not run again. Its claims
// also reserve the earlier names against programs that still use them. Other operations are not affected; call it once
// for each renamed one. It shares c's connections and settings.
func (c *Client) WithRename(r Rename) (*Client, error) {
	switch {
	case len(r.Formerly) == 0 || len(r.Formerly) > contract.LimitFormerOperations:
		return nil, misconfigured("Formerly must list 1 to %d earlier names", contract.LimitFormerOperations)
	case slices.Contains(r.Formerly, r.Operation):
		return nil, misconfigured("Formerly has the current operation; list only its earlier names")
	case c.Formerly(r.Operation) != nil:
		return nil, misconfigured("%q is already renamed; list all its earlier names in one Rename", r.Operation)
	}
	for _, name := range append([]string{r.Operation}, r.Formerly...) {
		if !contract.IsOperation(name) {
			const format = "an operation must be 1 to %d printable ASCII characters, not %q"
			return nil, misconfigured(format, contract.NameOperationBytesMax, name)
		}
	}
	r.Formerly = slices.Clone(r.Formerly)
	derived := *c
	derived.renames = &rename{r, c.renames}
	return &derived, nil
}

// Formerly returns the earlier names that [Client.WithRename] gave an operation. A nil client has none.
func (c *Client) Formerly(operation string) []string {
	if c == nil {
		return nil
	}
	return slices.Clone(c.renameOf(operation).Formerly)
}

func (c *Client) renameOf(operation string) Rename {
	for r := c.renames; r != nil; r = r.next {
		if r.Operation == operation {
			return r.Rename
		}
	}
	return Rename{}
}

func (c *Client) formerIdentities(p Params) (formerly []contract.Former) {
	r := c.renameOf(p.Operation)
	for _, operation := range r.Formerly {
		name := contract.Name{Operation: operation, Principal: p.Principal, Key: p.Key}
		formerly = append(formerly, contract.Former{Name: name, Reserve: !r.NoReserve})
	}
	return formerly
}
