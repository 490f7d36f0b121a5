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

// snippetHeader completes the manual's examples that are not whole programs.
const snippetHeader = `package main
import ("context"; "iter"; "net/http"; "time")
import semel "github.com/semel-db/semel/clients/go"
import "github.com/semel-db/semel/clients/go/semelhttp"
import _ "github.com/semel-db/semel/clients/go/semelsql"
import _ "github.com/semel-db/semel/clients/go/semeltest"
`

// optionalHeader completes those that need the optional modules.
const optionalHeader = `package shop
import ("github.com/gin-gonic/gin"; "github.com/labstack/echo/v4")
import semel "github.com/semel-db/semel/clients/go"
import "github.com/semel-db/semel/clients/go/semelecho"
import "github.com/semel-db/semel/clients/go/semelgin"
import _ "github.com/semel-db/semel/clients/go/semelgorm"
import "github.com/semel-db/semel/clients/go/semelhttp"
import _ "github.com/semel-db/semel/clients/go/semelotel"
import _ "github.com/semel-db/semel/clients/go/semelpgx"
`

// refundsTest runs the manual's route with a provider that times out, and prints its answers.
const refundsTest = `package main
import ("context"; "encoding/json"; "fmt"; "net/http/httptest"; "testing")
import semel "github.com/semel-db/semel/clients/go"
func TestRefunds(t *testing.T) {
	client, _ := semel.New(semel.Config{})
	defer client.Close()
	route := refunds(client, func(context.Context, *semel.Claim) (string, error) { return "", context.DeadlineExceeded })
	for range 2 {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
		r.SetPathValue("order", "7")
		route(w, r)
		var problem struct{ Code, Detail string }
		json.Unmarshal(w.Body.Bytes(), &problem)
		fmt.Printf("%d %s: %s\n", w.Code, problem.Code, problem.Detail)
	}
}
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
	pages := read("README.md") + read("../../docs/sdks/go.md")
	blocks := map[string][]string{}
	for _, match := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(pages, -1) {
		switch {
		case strings.HasPrefix(match[2], "package main"):
			match[1] = "program"
		case strings.Contains(match[2], "semelgin.New"):
			match[1] = "optional"
		}
		blocks[match[1]] = append(blocks[match[1]], match[2])
	}

	// A module proxy on disk that has this module alone, so any dependency would fail the install.
	proxy := t.TempDir()
	version := publish(t, proxy, "clients/go")

	for name, install := range map[string]string{
		"zip":      "go get " + version.String(),
		"checkout": strings.ReplaceAll(blocks["sh"][0], "/path/to/semel", `"$CHECKOUT"`),
	} {
		project := t.TempDir()
		write(filepath.Join(project, "main.go"), blocks["program"][0])
		write(filepath.Join(project, "snippets.go"), snippetHeader+strings.Join(blocks["go"], "\n"))
		write(filepath.Join(project, "refunds_test.go"), refundsTest)
		shell := exec.Command("sh", "-ec", "go mod init shop\n"+install+"\ngo run .\ngo test -vet=off -c\n./shop.test")
		shell.Dir, shell.Stderr = project, t.Output()
		shell.Env = append(shell.Environ(), "GOPROXY=file://"+proxy, "GOSUMDB=off", "GOFLAGS=-modcacherw",
			"GOMODCACHE="+t.TempDir(), "CHECKOUT="+test.Root(), "SEMEL_ENDPOINT="+test.Store(t).Endpoint, "SEMEL_TENANT="+name)
		output, err := shell.Output()
		test.NoError(t, err)
		test.Equal(t, string(output), blocks["text"][0]+strings.Repeat(blocks["text"][1], 2)+"PASS\n")
	}

	project, install := t.TempDir(), blocks["sh"][0]
	for _, name := range []string{"semelgin", "semelecho", "semelgorm", "semelotel", "semelpgx"} {
		install += strings.ReplaceAll(blocks["sh"][0], "clients/go", "clients/go/"+name)
	}
	write(filepath.Join(project, "snippets.go"), optionalHeader+strings.Join(blocks["optional"], "\n"))
	install = strings.ReplaceAll(install, "/path/to/semel", `"$CHECKOUT"`)
	shell := exec.Command("sh", "-ec", "go mod init shop\ngo mod edit -go=1.24\n"+install+"go build -mod=mod .")
	shell.Dir, shell.Stderr, shell.Env = project, t.Output(), append(os.Environ(), "CHECKOUT="+test.Root())
	test.NoError(t, shell.Run())
	test.Equal(t, regexp.MustCompile(`(?m)^go .*`).FindString(string(test.Must(os.ReadFile(filepath.Join(project, "go.mod"))))), "go 1.24")
}
