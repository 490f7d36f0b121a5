// Checks the types of Go packages and their tests: `types [BUILD FLAG…] PACKAGE…`.
// Unlike go vet, it compiles none of their dependencies.
package main

import (
	"log"
	"os"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	config := packages.Config{Mode: packages.LoadAllSyntax &^ packages.NeedTypesInfo, Tests: true}
	var patterns []string
	for _, argument := range os.Args[1:] {
		if strings.HasPrefix(argument, "-") {
			config.BuildFlags = append(config.BuildFlags, argument)
		} else {
			patterns = append(patterns, argument)
		}
	}
	loaded, err := packages.Load(&config, patterns...)
	if err != nil {
		log.Fatal(err)
	}
	if len(loaded) == 0 {
		log.Fatalf("no package matches %s", patterns)
	}
	if packages.PrintErrors(loaded) > 0 {
		os.Exit(1)
	}
}
