package transport

import (
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxEndpoints = 32
	// forwardingPeriod is how long followers may forward calls after a node was unreachable. That node may be the
	// leader, at an address that only its peers can reach.
	forwardingPeriod = time.Minute
)

// nodes chooses the node to call: the leader if it is known and reachable, and otherwise each endpoint in turn.
type nodes struct {
	allowPlaintext bool

	mu           sync.Mutex
	endpoints    []string
	next         int
	leader       string
	forwardUntil time.Time
}

func newNodes(list, defaultScheme string, allowPlaintext bool) (*nodes, error) {
	n := &nodes{allowPlaintext: allowPlaintext}
	for text := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		endpoint, err := n.parse(text, defaultScheme)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(n.endpoints, endpoint) {
			n.endpoints = append(n.endpoints, endpoint)
		}
	}
	if len(n.endpoints) == 0 || len(n.endpoints) > maxEndpoints {
		return nil, invalid("give 1 to %d endpoints (SEMEL_ENDPOINT), such as http://127.0.0.1:7171", maxEndpoints)
	}
	return n, nil
}

func (n *nodes) parse(text, defaultScheme string) (string, error) {
	if strings.Contains(text, "@") {
		return "", invalid("an endpoint cannot contain credentials; use Token (SEMEL_TOKEN)")
	}
	if !strings.Contains(text, "://") {
		text = defaultScheme + "://" + text
	}
	u, err := url.Parse(strings.ToLower(strings.TrimRight(text, "/")))
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.Path+u.RawQuery != "" {
		return "", invalid("the endpoint %q is not of the form http://HOST:PORT or https://HOST:PORT", text)
	}
	loopback := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	if u.Scheme == "http" && !loopback && !n.allowPlaintext {
		return "", invalid("refusing to send the token to %s unencrypted; use https:// or set InsecurePlaintext", u.Host)
	}
	return u.Scheme + "://" + u.Host, nil
}

// pick returns the endpoint to call, and whether a follower there should forward instead of naming the leader.
func (n *nodes) pick() (endpoint string, forward bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if endpoint = n.leader; endpoint == "" {
		endpoint = n.endpoints[n.next]
	}
	return endpoint, time.Now().Before(n.forwardUntil)
}

func (n *nodes) areSeveral() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.endpoints) > 1 || n.leader != "" && n.leader != n.endpoints[0]
}

// leave moves on from a node, once however many calls saw it fail.
func (n *nodes) leave(endpoint string, unreachable bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.leader == endpoint {
		n.leader = ""
	}
	if n.endpoints[n.next] == endpoint {
		n.next = (n.next + 1) % len(n.endpoints)
	}
	if unreachable {
		n.forwardUntil = time.Now().Add(forwardingPeriod)
	}
}

// follow moves to the leader that a node named, unless that would change the scheme or expose the token.
func (n *nodes) follow(from, address string) {
	scheme, _, _ := strings.Cut(from, ":")
	leader, err := n.parse(address, scheme)
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil || leader == from || !strings.HasPrefix(leader, scheme+":") {
		n.forwardUntil = time.Now().Add(forwardingPeriod)
		return
	}
	n.leader = leader
}
