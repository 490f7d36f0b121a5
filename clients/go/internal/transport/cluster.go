package transport

import (
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// A clusterIdentity is what an answer says about its cluster. A restore keeps the lineage and raises the epoch.
type clusterIdentity struct {
	id, lineage string
	epoch       uint64
}

func identityOf(header http.Header) clusterIdentity {
	identity := clusterIdentity{id: header.Get("Semel-Cluster-Id")}
	lineage, text, _ := strings.Cut(header.Get("Semel-Lineage"), "/")
	if epoch, err := strconv.ParseUint(text, 10, 64); err == nil {
		identity.lineage, identity.epoch = lineage, epoch
	}
	return identity
}

// A clusterPin keeps a client with one cluster, because another does not know the same keys.
type clusterPin struct {
	followRestores bool
	logger         *slog.Logger

	mu     sync.Mutex
	pinned clusterIdentity
	left   []string // one entry for each restore
}

// expectation is the request header with which a node refuses a call whose answer check would reject.
func (p *clusterPin) expectation() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := p.pinned.id
	if p.followRestores && p.pinned.lineage != "" {
		text += "; follow=" + p.pinned.lineage + "/" + strconv.FormatUint(p.pinned.epoch, 10)
		if len(p.left) > 0 {
			text += "; except=" + strings.Join(p.left, "; except=")
		}
	}
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text)
}

// check accepts or rejects an answer. Only a success moves the pin: a node without a quorum may be of a retired cluster.
func (p *clusterPin) check(seen clusterIdentity, success bool) *Error {
	p.mu.Lock()
	defer p.mu.Unlock()
	related := seen.lineage != "" && seen.lineage == p.pinned.lineage
	switch {
	case seen.id == "":
	case p.pinned.id == "", seen.id == p.pinned.id:
		if success && seen.epoch >= p.pinned.epoch {
			p.pinned = seen
		}
	case slices.Contains(p.left, seen.id), p.followRestores && related && seen.epoch < p.pinned.epoch:
		const format = "cluster %q answered, but %q has replaced it; if it has taken over again, restart this process"
		return Unavailable(fmt.Errorf(format, seen.id, p.pinned.id))
	case p.followRestores && related && seen.epoch > p.pinned.epoch:
		if success {
			p.logger.Warn("semel: following a restored cluster", "from", p.pinned.id, "to", seen.id)
			p.left = append(p.left, p.pinned.id)
			p.pinned = seen
		}
	default:
		const format = "cluster %q answered instead of %q; if it was restored on purpose, " +
			"create a new client or set SEMEL_FOLLOW_RESTORES"
		message := fmt.Sprintf(format, seen.id, p.pinned.id)
		return &Error{Code: codeClusterChanged, Message: message, MayHaveApplied: true}
	}
	return nil
}
