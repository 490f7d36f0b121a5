// Command load is the load generator of benches/routes/run. It sends checkouts with new keys to one route, checks the
// answers, and prints the result as JSON.
package main

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	effectsPerCheckout = 3
	requestTimeout     = time.Minute
	cart               = `{"item":"tea"}`
	unprotectedRoute   = "plain"
)

// A caller has one connection. It uses no http.Client, whose goroutines would take CPU from the servers.
type caller struct {
	address string
	conn    net.Conn
	reader  *bufio.Reader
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
		if c.conn, err = net.DialTimeout("tcp", c.address, requestTimeout); err != nil {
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
	if response.Close { // Tomcat closes a connection after 100 requests.
		c.close()
	}
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the application answered %s: %s", response.Status, body)
	}
	return body, err
}

func (c *caller) checkout(route, key string) ([]byte, error) {
	return c.send(fmt.Sprintf("POST /%s HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer a\r\nIdempotency-Key: %s\r\n"+
		"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", route, c.address, key, len(cart), cart))
}

func countEffects(address string) (int, error) {
	c := caller{address: address}
	defer c.close()
	body, err := c.send("GET /effects HTTP/1.1\r\nHost: " + address + "\r\n\r\n")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(body))
}

// shop sends at least one checkout, and more until the end. It returns their times. If asked to, it repeats the last.
func shop(address, route string, end time.Time, repeat bool) (times []time.Duration, err error) {
	c := caller{address: address}
	defer c.close()
	var key string
	var body []byte
	for len(times) == 0 || time.Now().Before(end) {
		key = rand.Text()
		start := time.Now()
		if body, err = c.checkout(route, key); err != nil {
			return nil, err
		}
		times = append(times, time.Since(start))
	}
	if !repeat {
		return times, nil
	}
	replay, err := c.checkout(route, key)
	if err == nil && !bytes.Equal(replay, body) {
		err = fmt.Errorf("a repeated key got %s, not a replay of %s", replay, body)
	}
	return times, err
}

type result struct {
	Requests  int     `json:"requests"`
	PerSecond float64 `json:"per_second"`
	MedianMs  float64 `json:"median_ms"`
}

func measure(address, route string, callers int, duration time.Duration) (result, error) {
	before, err := countEffects(address)
	if err != nil {
		return result{}, err
	}
	var group errgroup.Group
	byCaller := make([][]time.Duration, callers)
	start := time.Now()
	for at := range byCaller {
		group.Go(func() (err error) {
			byCaller[at], err = shop(address, route, start.Add(duration), at == 0 && route != unprotectedRoute)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return result{}, err
	}
	elapsed := time.Since(start)
	after, err := countEffects(address)
	if err != nil {
		return result{}, err
	}
	times := slices.Concat(byCaller...)
	if after-before != effectsPerCheckout*len(times) {
		return result{}, fmt.Errorf("%d checkouts had %d effects, not %d each", len(times), after-before, effectsPerCheckout)
	}
	slices.Sort(times)
	return result{len(times), float64(len(times)) / elapsed.Seconds(), 1000 * times[len(times)/2].Seconds()}, nil
}

func main() {
	address := flag.String("address", "", "the application's host and port")
	route := flag.String("route", unprotectedRoute, "the path, without its slash")
	callers := flag.Int("callers", 1, "the number of concurrent callers")
	duration := flag.Duration("duration", time.Second, "how long new requests are started")
	flag.Parse()
	if *address == "" || *callers < 1 {
		log.Fatal("set -address, and -callers to at least 1")
	}
	runtime.GOMAXPROCS(1) // Further threads would spin while they look for work.
	measured, err := measure(*address, *route, *callers, *duration)
	if err != nil {
		log.Fatal(err)
	}
	json.NewEncoder(os.Stdout).Encode(measured)
}
