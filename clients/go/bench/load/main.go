// Command load is the load generator of benches/checkout/run. It sends checkouts with new keys to one route, checks the
// answers and effects, and prints the result as JSON.
package main

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const requestTimeout = time.Minute

// A route is what the callers send their checkouts to.
type route struct {
	*url.URL
	// items is the JSON member that follows the cart's id, if any.
	items string
	// kinds are the effects of one checkout.
	kinds   []string
	replays bool
}

func itemsMember(count int) string {
	if count <= 0 {
		return ""
	}
	items := make([]string, count)
	for at := range items {
		items[at] = fmt.Sprintf(`{"sku":"sku-%06d","quantity":%d}`, at, 1+at%9)
	}
	return `,"items":[` + strings.Join(items, ",") + "]"
}

// A caller has one connection. It uses no http.Client, whose goroutines would take CPU from the servers.
type caller struct {
	route
	conn   net.Conn
	reader *bufio.Reader
}

func (c *caller) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// send returns the body of a 200 response. Any other status is an error.
func (c *caller) send(request string) (body []byte, err error) {
	if c.conn == nil {
		if c.conn, err = net.DialTimeout("tcp", c.route.Host, requestTimeout); err != nil {
			return nil, err
		}
		c.reader = bufio.NewReader(c.conn)
	}
	c.conn.SetDeadline(time.Now().Add(requestTimeout))
	if _, err = io.WriteString(c.conn, request); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return nil, err
	}
	body, err = io.ReadAll(response.Body)
	if response.Close {
		c.close()
	}
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the application answered %s: %s", response.Status, body)
	}
	return body, err
}

// A checkout's key is also the id of its cart.
type checkout struct {
	key      string
	purchase map[string]int
	took     time.Duration
}

func (c *caller) checkOut(key string) (checkout, error) {
	cart, start := fmt.Sprintf(`{"id":%q%s}`, key, c.items), time.Now()
	body, err := c.send(fmt.Sprintf("POST %s HTTP/1.1\r\nHost: %s\r\nIdempotency-Key: %s\r\n"+
		"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", c.route.Path, c.route.Host, key, len(cart), cart))
	done := checkout{key: key, took: time.Since(start)}
	if err == nil {
		err = json.Unmarshal(body, &done.purchase)
	}
	return done, err
}

// shop sends at least one checkout, and more until the end.
func shop(route route, end time.Time) (checkouts []checkout, err error) {
	c := caller{route: route}
	defer c.close()
	for len(checkouts) == 0 || time.Now().Before(end) {
		done, err := c.checkOut(rand.Text())
		if err != nil {
			return nil, err
		}
		checkouts = append(checkouts, done)
	}
	return checkouts, nil
}

func checkReplay(route route, first checkout) error {
	c := caller{route: route}
	defer c.close()
	again, err := c.checkOut(first.key)
	if err == nil && !maps.Equal(again.purchase, first.purchase) {
		err = fmt.Errorf("a repeated key got %v, not a replay of %v", again.purchase, first.purchase)
	}
	return err
}

type result struct {
	Requests  int     `json:"requests"`
	PerSecond float64 `json:"per_second"`
	MedianMs  float64 `json:"median_ms"`
}

func measure(route route, callers int, duration time.Duration, take func() (effects, error)) (result, error) {
	var group errgroup.Group
	byCaller := make([][]checkout, callers)
	start := time.Now()
	for at := range byCaller {
		group.Go(func() (err error) {
			byCaller[at], err = shop(route, start.Add(duration))
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return result{}, err
	}
	elapsed, all := time.Since(start), slices.Concat(byCaller...)
	if route.replays {
		if err := checkReplay(route, all[0]); err != nil {
			return result{}, err
		}
	}
	found, err := take()
	if err != nil {
		return result{}, err
	}
	slices.SortFunc(all, func(a, b checkout) int { return cmp.Compare(a.took, b.took) })
	return result{len(all), float64(len(all)) / elapsed.Seconds(), 1000 * all[len(all)/2].took.Seconds()}, found.check(all, route.kinds)
}

func main() {
	address := flag.String("url", "", "the URL of the checkout")
	callers := flag.Int("callers", 1, "the number of concurrent callers")
	duration := flag.Duration("duration", time.Second, "how long new requests are started")
	replays := flag.Bool("replays", true, "whether a repeated key must replay")
	items := flag.Int("items", 0, "the number of items in a cart")
	kinds := flag.String("effects", "order,charge,mail", "the effects of one checkout")
	flag.Parse()
	target, err := url.ParseRequestURI(*address)
	if err != nil || *callers < 1 || os.Getenv("POSTGRES_URL") == "" || os.Getenv("PROVIDER_URL") == "" {
		log.Fatal("set POSTGRES_URL, PROVIDER_URL, -url, and -callers to at least 1")
	}
	runtime.GOMAXPROCS(1) // Further threads would spin while they look for work.
	measured, err := measure(route{target, itemsMember(*items), strings.Split(*kinds, ","), *replays}, *callers, *duration, takeEffects)
	if err != nil {
		log.Fatal(err)
	}
	json.NewEncoder(os.Stdout).Encode(measured)
}
