package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/semel-db/semel/clients/go/internal/test"
)

// referenceHeader completes the examples in docs/reference/go.md, and imports the optional modules.
const referenceHeader = `package shop
import ("context"; "encoding/json"; "fmt"; "iter"; "net/http"; "os"; "os/signal"; "time")
import ("github.com/gin-gonic/gin"; "github.com/labstack/echo/v4")
import semel "github.com/semel-db/semel/clients/go"
import "github.com/semel-db/semel/clients/go/semelecho"
import "github.com/semel-db/semel/clients/go/semelgin"
import _ "github.com/semel-db/semel/clients/go/semelgorm"
import "github.com/semel-db/semel/clients/go/semelhttp"
import _ "github.com/semel-db/semel/clients/go/semelotel"
import _ "github.com/semel-db/semel/clients/go/semelpgx"
import "github.com/semel-db/semel/clients/go/semelsql"
func send(context.Context, string) error { return nil }
`

func TestPackage(t *testing.T) {
	if os.Getenv("SEMEL_TEST_PACKAGE") == "" {
		t.Skip("check-package runs this test")
	}
	source := filepath.Join(test.Root(), "clients/go")
	read := func(name string) string { return string(test.Must(os.ReadFile(filepath.Join(source, name)))) }
	write := func(path, text string) {
		test.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		test.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	}
	// The tests in tests/docs/start follow the route and the checkout.
	example := func(pattern string) string {
		return regexp.MustCompile("(?s)" + pattern).FindStringSubmatch(read("README.md"))[1]
	}
	fromCheckout := example("(go mod edit .*?)```")
	program := example("<!-- test: function welcome/main.go -->\n```go\n(.*?)```")
	printed := example(`\$ go run ./welcome\n(.*?)\$ `) + example(`\$ go run ./welcome\n.*?\$ go run ./welcome\n(.*?)`+"```")

	// A module proxy on disk that has this module alone, so any dependency would fail the install.
	proxy := t.TempDir()
	version := publish(t, proxy, "clients/go")

	for name, install := range map[string]string{
		"zip":      "go get " + version.String(),
		"checkout": fromCheckout,
	} {
		project := t.TempDir()
		write(filepath.Join(project, "main.go"), program)
		shell := exec.Command("sh", "-ec", "go mod init shop\n"+install+"\ngo run .\ngo run .")
		shell.Dir, shell.Stderr = project, t.Output()
		shell.Env = append(shell.Environ(), "GOPROXY=file://"+proxy, "GOSUMDB=off", "GOFLAGS=-modcacherw",
			"GOMODCACHE="+t.TempDir(), "REPO="+test.Root(), "SEMEL_ENDPOINT="+test.Store(t).Endpoint, "SEMEL_TENANT="+name)
		output, err := shell.Output()
		test.NoError(t, err)
		test.Equal(t, string(output), printed)
	}

	project, install := t.TempDir(), fromCheckout
	for _, name := range []string{"semelgin", "semelecho", "semelgorm", "semelotel", "semelpgx"} {
		install += strings.ReplaceAll(fromCheckout, "clients/go", "clients/go/"+name)
	}
	snippets := referenceHeader
	for _, block := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read("../../docs/reference/go.md"), -1) {
		snippets += block[1]
	}
	write(filepath.Join(project, "snippets.go"), snippets)
	shell := exec.Command("sh", "-ec", "go mod init shop\ngo mod edit -go=1.27\n"+install+"go build -mod=mod .")
	shell.Dir, shell.Stderr, shell.Env = project, t.Output(), append(os.Environ(), "REPO="+test.Root())
	test.NoError(t, shell.Run())
	test.Equal(t, regexp.MustCompile(`(?m)^go .*`).FindString(string(test.Must(os.ReadFile(filepath.Join(project, "go.mod"))))), "go 1.27")
}
