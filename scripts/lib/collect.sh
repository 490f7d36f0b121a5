# shellcheck shell=bash disable=SC2154
# For scripts/test: checks that the programs and tests of the long suites still compile or load, without running them.
# These functions check types where they can, because a build takes several times as long.
# tests/kit/test_collect.py fails if a suite is neither run nor collected.

# collect_python DIRECTORY…: each in its own process, because the suites have modules of the same names.
collect_python() {
    local directory status=0
    for directory; do python3 -m pytest --quiet --quiet --collect-only "$directory" || status=1; done
    return $status
}

# collect_go MODULE ARGUMENT…: the arguments are build flags, followed by packages or by the files of one package.
collect_go() {
    # This module has the library that the checker uses.
    go -C clients/go/internal/integration build -o "$target/go-types" "$PWD/scripts/lib/types.go" &&
        (cd "$1" && CGO_ENABLED=0 "$target/go-types" "${@:2}")
}

# collect_java DIRECTORY…: compiles the sources of each with the libraries of semel-spring-tests and the SDK's sources.
# It writes nothing into the SDK's modules, whose classes the conformance suites are running.
collect_java() (
    work=$(mktemp -d) && trap 'rm -rf "$work"' EXIT
    # With the phase `compile`, Maven resolves the SDK's modules without their jars. The last module's class path remains.
    mvn --batch-mode --quiet --file clients/java --activate-profiles long --projects semel-spring-tests --also-make \
        -Dmaven.main.skip -Dmaven.resources.skip -Dmdep.excludeGroupIds=dev.semel -Dmdep.outputFile="$work/libraries" \
        compile org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath || exit
    for directory; do
        find "$directory" -name '*.java' >"$work/sources" &&
            javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -proc:none -implicit:none -d "$work" -cp "$(<"$work/libraries")" \
                -sourcepath "$(printf '%s:' clients/java/semel-*/src/main/java)$work" "@$work/sources" || exit
    done
)

tsc() { clients/typescript/node_modules/.bin/tsc --noEmit --incremental false "$@"; }

# collect_typescript PROJECT: checks it with its own libraries. The optional ones are large binaries without types.
collect_typescript() {
    [[ $1/node_modules/.package-lock.json -nt $1/package-lock.json ]] ||
        npm ci --prefix "$1" --omit=optional --ignore-scripts --prefer-offline --loglevel=error || return
    rm -rf "$1/node_modules/semel" && ln -s "$PWD/clients/typescript" "$1/node_modules/semel" && tsc --project "$1"
}

# collect_typescript_files FILE…: checks copies in the SDK's folder, where they find the SDK and its libraries.
collect_typescript_files() (
    work=$(mkdir -p clients/typescript/build && mktemp -d clients/typescript/build/programs.XXXXXX) && trap 'rm -rf "$work"' EXIT
    cp "$@" "$work" &&
        tsc --ignoreConfig --skipLibCheck --module nodenext --typeRoots clients/typescript/node_modules/@types --types node "$work"/*
)

# collect_javascript FILE…: they have no types, so a bundler checks their syntax and the names that they import from the SDK.
collect_javascript() {
    clients/typescript/test/orms/node_modules/.bin/esbuild "$@" --bundle --platform=node --format=esm --packages=external \
        --alias:semel=./clients/typescript/dist/esm --log-level=error --outdir="$target/bundles"
}

# collect_rust PROJECT: for one outside the workspace. It starts from the versions that Semel is tested with.
collect_rust() { cp Cargo.lock "$1" && cargo check --all-targets --manifest-path "$1/Cargo.toml" --target-dir "$target"; }
