package semel

// Calls that read records without claiming them.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"slices"
)

const (
	listPageSize       = 500
	maxOpenKeysPerCall = 1000
)

// Get reads a record without claiming it. A key without a record is an error with [CodeNotFound].
func (c *Client) Get(ctx context.Context, id RecordID) (*Record, error) {
	return get[Record](ctx, c, getRequest{Record: id})
}

// GetDetails is like [Client.Get], and also says how the record recovers.
func (c *Client) GetDetails(ctx context.Context, id RecordID) (*RecordDetails, error) {
	return get[RecordDetails](ctx, c, getRequest{Record: id})
}

// KeptRequest returns what [Recovery.KeepRequest] stored for an open key, or nil. It needs the read_outcomes permission.
func (c *Client) KeptRequest(ctx context.Context, id RecordID) (json.RawMessage, error) {
	record, err := get[recordAnswer](ctx, c, getRequest{Record: id, WithOutcome: true})
	if err != nil {
		return nil, err
	}
	return record.request(), nil
}

func get[T any](ctx context.Context, c *Client, request getRequest) (*T, error) {
	request.Record.Tenant = cmp.Or(request.Record.Tenant, c.tenant)
	var record T
	if err := c.call(ctx, "get", request, &record); err != nil {
		return nil, err
	}
	return &record, nil
}

// List iterates over records, fetching pages as needed. An error ends the sequence.
func (c *Client) List(ctx context.Context, params ListParams) iter.Seq2[*Record, error] {
	return list[Record](ctx, c, listQuery{ListParams: params})
}

// ListDetails is like [Client.List], and also says how each record recovers. It can filter by up to 16 services, where ""
// stands for no service and a trailing * matches any suffix.
func (c *Client) ListDetails(ctx context.Context, params ListParams, services ...string) iter.Seq2[*RecordDetails, error] {
	return list[RecordDetails](ctx, c, listQuery{ListParams: params, Services: services})
}

type listQuery struct {
	ListParams
	Services []string `json:"services,omitempty"`
}

func list[T any](ctx context.Context, c *Client, query listQuery) iter.Seq2[*T, error] {
	query.Tenant = cmp.Or(query.Tenant, c.tenant)
	return func(yield func(*T, error) bool) {
		request := struct {
			listQuery
			PageSize int    `json:"page_size"`
			Cursor   string `json:"cursor,omitempty"`
		}{listQuery: query, PageSize: listPageSize}
		for {
			var page struct {
				Records []*T   `json:"records"`
				Cursor  string `json:"cursor"`
			}
			if err := c.call(ctx, "list", request, &page); err != nil {
				yield(nil, err)
				return
			}
			for _, record := range page.Records {
				if !yield(record, nil) {
					return
				}
			}
			if request.Cursor = page.Cursor; page.Cursor == "" {
				return
			}
		}
	}
}

// OpenKeys returns those of the downstream keys that may be in progress or indeterminate. That is all of them during
// the quarantine after a restore, and for a tenant that may share its receipt table with another. It needs the
// reconcile or cluster permission.
func (c *Client) OpenKeys(ctx context.Context, downstreamKeys []string) (open []string, err error) {
	for keys := range slices.Chunk(downstreamKeys, maxOpenKeysPerCall) {
		var answer struct {
			Open []string `json:"open"`
		}
		switch err := c.call(ctx, "open-keys", map[string]any{"downstream_keys": keys}, &answer); {
		case err != nil:
			return nil, err
		case answer.Open == nil:
			return nil, unavailable(errors.New("the answer has no list of open keys"))
		}
		open = append(open, answer.Open...)
	}
	return open, nil
}
