package integration

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/semel-db/semel/clients/go/internal/test"
	"golang.org/x/mod/module"
	modzip "golang.org/x/mod/zip"
)

// publish adds the module in a directory of the checkout to a proxy on disk, under the version of the next release.
func publish(t *testing.T, proxy, directory string) module.Version {
	t.Helper()
	version := module.Version{
		Path:    "github.com/semel-db/semel/" + directory,
		Version: "v" + outputOf(t, exec.Command(filepath.Join(test.Root(), "scripts/version.py"))),
	}
	clean := t.TempDir()
	test.NoError(t, os.CopyFS(clean, os.DirFS(filepath.Join(test.Root(), directory))))
	test.NoError(t, os.RemoveAll(filepath.Join(clean, "bin")))
	var archive bytes.Buffer
	test.NoError(t, modzip.CreateFromDir(&archive, version, clean))

	files := test.Must(zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len())))
	for _, name := range []string{"LICENSE-APACHE", "LICENSE-MIT"} {
		text, err := fs.ReadFile(files, version.String()+"/"+name)
		if err != nil || !bytes.Equal(text, test.Must(os.ReadFile(filepath.Join(test.Root(), name)))) {
			t.Errorf("%s needs a copy of the repository's %s", directory, name)
		}
	}

	versions := filepath.Join(proxy, version.Path, "@v")
	test.NoError(t, os.MkdirAll(versions, 0o755))
	for name, data := range map[string][]byte{
		"list":                    []byte(version.Version),
		version.Version + ".info": []byte(`{"Version":"` + version.Version + `"}`),
		version.Version + ".mod":  test.Must(os.ReadFile(filepath.Join(clean, "go.mod"))),
		version.Version + ".zip":  archive.Bytes(),
	} {
		test.NoError(t, os.WriteFile(filepath.Join(versions, name), data, 0o644))
	}
	return version
}

func outputOf(t *testing.T, command *exec.Cmd) string {
	t.Helper()
	command.Stderr = t.Output()
	output, err := command.Output()
	test.NoError(t, err)
	return strings.TrimSpace(string(output))
}

func TestPackagedAdaptersNeedNoReplace(t *testing.T) {
	if os.Getenv("SEMEL_TEST_PACKAGE") == "" {
		t.Skip("check-package runs this test")
	}
	// The install uses a separate module cache, because Go would keep these zips as the real release.
	// The usual cache serves it the frameworks, so it asks no server for Semel's modules.
	proxy, cache := t.TempDir(), t.TempDir()
	frameworks := filepath.Join(outputOf(t, exec.Command("go", "env", "GOMODCACHE")), "cache/download")
	client := publish(t, proxy, "clients/go")
	manifests := test.Must(fs.Glob(os.DirFS(test.Root()), "clients/go/semel*/go.mod"))
	if len(manifests) == 0 {
		t.Fatal("found no adapter")
	}
	for _, manifest := range manifests {
		directory := filepath.Dir(manifest)
		t.Run(filepath.Base(directory), func(t *testing.T) {
			outputOf(t, exec.Command("go", "-C", filepath.Join(test.Root(), directory), "mod", "download"))
			adapter := publish(t, proxy, directory)
			// Listing resolves every import. check-long compiles the adapters.
			const script = `go mod init shop; go get "$1"; go list -deps "$1" >/dev/null; go list -m "$2"`
			shell := exec.Command("sh", "-ec", script, "sh", adapter.Path, client.Path)
			shell.Dir = t.TempDir()
			shell.Env = append(shell.Environ(), "GOPROXY=file://"+proxy+",file://"+frameworks, "GOSUMDB=off",
				"GOFLAGS=-modcacherw", "GOMODCACHE="+cache)
			test.Equal(t, outputOf(t, shell), client.Path+" "+client.Version)
		})
	}
}
