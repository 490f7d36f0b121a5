// Package devnode starts throw-away "semel dev" processes, which cannot outlive this one.
package devnode

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	startTimeout   = time.Minute
	maxOutputBytes = 64 << 10
	// The watcher stops the node and removes its data when its input closes, which it does however the test process ends.
	watcher = `trap '' INT TERM HUP QUIT
binary=$1 dir=$2
shift 2
"$binary" dev "$@" --data-dir "$dir" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 2>&1 &
exec >/dev/null 2>&1
read -r _
kill -KILL $!
wait
rm -rf "$dir"`
)

var (
	clientsLine = regexp.MustCompile(`^\s*clients\s+(https?://\S+)`)
	// Shared returns the node of this process.
	Shared = sync.OnceValues(func() (*Node, error) { return Start(Binary()) })
)

// A Node runs until it is stopped, or until this process ends.
type Node struct {
	URL, Dir string
	Stop     func()
}

// Binary returns the name of the server program.
func Binary() string { return cmp.Or(os.Getenv("SEMEL_BIN"), "semel") }

// Start starts a node from the program with this name, with further flags.
func Start(name string, flags ...string) (*Node, error) {
	binary, err := exec.LookPath(name)
	if err != nil {
		return nil, fmt.Errorf("put the semel binary on the PATH, or set SEMEL_BIN to its absolute path: %w", err)
	}
	dir, err := os.MkdirTemp("", "semeltest-")
	if err != nil {
		return nil, err
	}
	command := exec.Command("sh", append([]string{"-c", watcher, "sh", binary, dir}, flags...)...)
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "SEMEL_") })
	lifeline, inErr := command.StdinPipe()
	output, outErr := command.StdoutPipe()
	if err = cmp.Or(inErr, outErr); err == nil {
		err = command.Start()
	}
	if err != nil {
		_ = os.Remove(dir)
		return nil, fmt.Errorf("cannot start the node through sh: %w", err)
	}
	stop := func() { _ = lifeline.Close() }
	defer time.AfterFunc(startTimeout, stop).Stop()
	var log strings.Builder
	for lines := bufio.NewScanner(io.LimitReader(output, maxOutputBytes)); lines.Scan(); {
		if match := clientsLine.FindStringSubmatch(lines.Text()); match != nil {
			go func() {
				_, _ = io.Copy(io.Discard, output)
				stop()
				_ = command.Wait()
			}()
			return &Node{match[1], dir, stop}, nil
		}
		fmt.Fprintln(&log, lines.Text())
	}
	stop()
	_ = command.Wait()
	return nil, fmt.Errorf("%s dev did not start:\n%s", binary, &log)
}
