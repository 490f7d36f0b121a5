# shellcheck shell=bash disable=SC2154
# For scripts/test-long: records each step that passes, and does not repeat it while its inputs are the same.
# Source it after steps.sh, and call `hash_inputs` at the start of each part.
#
# The inputs are the part's files (scripts/paths.txt), the command, the toolchains and the tests' variables.
# A record is a file that is named after their hash and holds the step's times.

passes=${SEMEL_PASSES:-$tools/passes}
mkdir -p "$passes" || { echo "SEMEL_PASSES must name a directory that you can write to" >&2 && exit 2; }
preparations=() is_prepared=1

sha256() { python3 -c 'import hashlib, sys; print(hashlib.sha256(sys.stdin.buffer.read()).hexdigest())'; }

environment=$({
    rustc --version; go version; node --version; java -version 2>&1; python3 --version
    # These can select tests or change what they do, as PYTEST_ADDOPTS=--collect-only does.
    env | grep -E '^(CI=true$|SEMEL_|DRILL_(OUTAGE_S|RATE)=|PYTEST_|PYTHON|NODE_OPTIONS|GOFLAGS|MAVEN_|MVN_|JAVA_TOOL_|RUST(DOC)?FLAGS|PROPTEST_)' |
        grep -vE '^SEMEL_(BIN|PASSES|TOOLS)=' | sort
    # Another binary than the checkout's own is not described by its files.
    [[ $SEMEL_BIN == "$target/debug/semel" ]] || sha256 <"$SEMEL_BIN"
} 2>/dev/null)

# prepare COMMAND…: builds what the part's later steps need. It runs before the first of them that has no record.
prepare() { preparations+=("$(printf '%q ' "$@")"); }

# definitions WORD…: the code of those words that name shell functions.
definitions() {
    local word
    for word; do [[ $(type -t -- "$word") != function ]] || declare -f -- "$word"; done
}

step() {
    local record command
    record=$passes/$({ echo "$inputs $part $environment"; printf '%q ' "$@"; definitions "$@"; } | sha256)
    if [[ -s $record ]]; then
        echo "== $part: $* has passed with these inputs"
        cat "$record" >>"$results/$part/steps"
        echo "$part: $*" >>"$results/recalled"
        return
    fi
    for command in "${preparations[@]}"; do eval "run_step $command" || is_prepared=0; done
    preparations=()
    run_step "$@" || return
    if ((is_prepared)) && [[ -n $inputs && $inputs == "$(scripts/paths.py hash "$part")" ]]; then
        tail -n 1 "$results/$part/steps" | sed 's/  /  (earlier) /' >"$record"
    else
        echo "== $part: this pass is not recorded, because a build has failed or the part's files have changed"
    fi
}
