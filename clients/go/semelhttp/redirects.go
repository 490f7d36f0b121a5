package semelhttp

import (
	"context"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

// claimOrFollow is like claimAt. After a conflict, it looks whether the client has only followed a redirect.
func (x *exchange) claimOrFollow(ctx context.Context) (*contract.Answer, *problem) {
	key := x.key
	answer, p := x.claimAt(ctx, x.head, key)
	for range contract.LimitRedirects {
		if answer == nil || answer.Kind != string(semel.CodeConflict) {
			break
		}
		id := x.claimed
		id.Key = key
		record, err := x.client.Get(ctx, id)
		if code := semel.ErrorCode(err); code == semel.CodeNotFound || code == "forbidden" {
			break
		} else if err != nil {
			return x.storeAnswer(semel.Result[semel.Outcome]{}, err), nil
		}
		first := record.Labels["path"]
		relation := x.head.RelationTo(first)
		if relation == contract.Slashes {
			return x.claimAt(ctx, x.head.At(first), key)
		}
		if relation == "" || x.scope.Operation == "" || record.State != semel.StateCompleted {
			break
		}
		earlier, refusal := x.claimAt(ctx, x.head.At(first), key)
		if earlier == nil {
			return nil, refusal
		}
		target := contract.RedirectTarget(earlier.Outcome, first)
		if target == "" {
			break
		}
		if key = contract.RedirectedKey(key); target == x.head.FoldedPath() {
			answer, p = x.claimAt(ctx, x.head, key)
		}
	}
	return answer, p
}
