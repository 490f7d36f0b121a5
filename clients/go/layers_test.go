package semel_test

import (
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/semel-db/semel/clients/go/internal/test"
)

// layers lists the module's packages from the bottom up. Each may import only those of earlier lines.
var layers = [][]string{
	{"internal/canonical", "internal/devnode", "internal/jsonvalue", "internal/rows", "internal/slots", "internal/transport", "internal/attempt/protocol"},
	{"internal/attempt", "fingerprint"},
	{"internal/contract"},
	{"internal/call", "internal/stored"},
	{"."},
	{"internal/introspect"}, // Neither durable functions nor Run need it.
	{"internal/receipt", "semelhttp", "semeltest"},
	{"internal/adapter", "internal/httpsuite", "internal/test", "semelsql"},
	{"internal/httpapp"},
}

func TestNoImportRunsUpward(t *testing.T) {
	const module = "github.com/semel-db/semel/clients/go"
	layerOf := func(name string) int {
		name = path.Join(".", strings.TrimPrefix(name, module))
		layer := slices.IndexFunc(layers, func(names []string) bool { return slices.Contains(names, name) })
		if layer < 0 {
			t.Errorf("give %s a layer", name)
		}
		return layer
	}
	for line := range strings.Lines(string(test.Must(exec.Command("go", "list", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...").Output()))) {
		names := strings.Fields(line)
		own := layerOf(names[0])
		for _, imported := range names[1:] {
			if strings.HasPrefix(imported, module) && layerOf(imported) >= own {
				t.Errorf("%s imports %s", names[0], imported)
			}
		}
	}
}
