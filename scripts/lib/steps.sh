# shellcheck shell=bash
# Shared by scripts/test and scripts/test-long: runs steps, and reports their durations, failures and skips.

target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$PWD/$target
export SEMEL_BIN=${SEMEL_BIN:-$target/debug/semel}
# .ci/install puts here what it doesn't install system-wide.
tools=${SEMEL_TOOLS:-$HOME/.cache/semel-tools}
PATH=$tools/venv/bin:$PATH:$tools/conda/bin:$tools/ops/bin:$tools/go/bin:$tools/kubernetes/bin:$tools/debian/usr/bin:/usr/sbin
# Debian's psql is a wrapper in Perl that takes six times as long to start, and the crash tests run it in a loop.
for directory in /usr/lib/postgresql/*/bin; do [[ ! -d $directory ]] || PATH=$directory:$PATH; done
# Suites start hundreds of interpreters, which would each compile the SDK and the test kit.
unset PYTHONDONTWRITEBYTECODE
# Go's compiler, staticcheck and promtool take less CPU time with a larger heap.
export GOGC=${GOGC:-400}

# These cluster tests run alone and take 20 s or more each, so scripts/test leaves them to scripts/test-long.
# shellcheck disable=SC2034
long_cluster_tests=(behind::a_node_that_the_log full::one_full_disk restore::what_was_completed_before
    kills::nothing_acknowledged_is_lost_when_nodes_are_killed_in_turn disks::a_damaged_snapshot
    partitions::a_slow_and_flapping partitions::a_leader_that_hears_but shredding::three_nodes_shred)
# shellcheck disable=SC2034
long_backup_tests='total_loss or several or idle or retention'

# Parts can run in background processes, so their results are files in the directory $results:
#   PART/N.log, PART/steps    the output of each step, and their times
#   PART/ended                written when the part ends
#   started, passed, recalled, failed, skipped    a line for each part or step
results='' chosen=() whole=() workers=() is_worker=0

is_chosen() { [[ " ${chosen[*]} " == *" $1 "* ]]; }

# choose_since QUERY COMMIT "ALL PARTS" OTHER_SCRIPT: adds to `chosen` the parts that the changes since COMMIT can break, and
# to `whole` those for which a sample is not enough. QUERY is a command of scripts/paths.py. Exits if there is nothing to run.
choose_since() {
    local broken name extent path
    broken=$(scripts/paths.py "$1" "$2") || exit 2
    [[ -n $broken ]] || { echo "Nothing has changed since $2." && exit; }
    while read -r name extent path; do
        if [[ " $3 " != *" $name "* ]]; then
            printf '%-12s is left to %s\n' "$name" "$4"
        elif [[ $extent == none ]]; then
            printf '%-12s is left to the whole of scripts/%s\n' "$name" "${0##*/}"
        elif ! is_chosen "$name"; then
            printf '%-12s runs for %s\n' "$name" "$path"
            chosen+=("$name")
            [[ $extent == sample ]] || whole+=("$name")
        fi
    done <<<"$broken"
    ((${#chosen[@]})) || { echo "The changes since $2 need no part of scripts/${0##*/}." && exit; }
}

# hash_inputs: sets `inputs` to a hash of the files that can break this part, or to nothing without Python and Git.
hash_inputs() { inputs=$(has python3 && scripts/paths.py hash "$part"); }

# The first random seed follows the part's files, so that every change tries new seeds and a run can be repeated.
first_seed() { echo "${SEMEL_TEST_SEED:-$((16#0${inputs:0:7} * 100000 + 1))}"; }

# timed FILE LABEL COMMAND…: appends the command's elapsed, user and system seconds to FILE.
timed() {
    local TIMEFORMAT="%0R %0U %0S ${2//%/%%}"
    { time "${@:3}" 2>&3 3>&-; } 3>&2 2>>"$1"
}

# logged FILE COMMAND…: saves the output. A worker does not print it, because it would mix with that of the others.
logged() {
    if ((is_worker)); then ("${@:2}") >"$1" 2>&1; else "${@:2}" 2>&1 | tee "$1"; fi
    return "${PIPESTATUS[0]}"
}

# step COMMAND…: a failure is recorded, and later steps still run. passes.sh replaces this function.
step() { run_step "$@"; }

run_step() {
    local log=$results/$part/$((++step_count)).log verdict=passed
    printf '== %s: %s (after %d s)\n' "$part" "$*" "$SECONDS"
    timed "$results/$part/steps" "  $*" logged "$log" "$@" || verdict=failed
    printf '%s\t%s\n' "$log" "$part: $*" >>"$results/$verdict"
    if [[ $verdict == failed ]]; then echo "== $part: failed, see $log" && return 1; fi
}

# run_part NAME: calls the function part_NAME, unless the part has already been started.
run_part() {
    local part=$1 step_count=0 inputs=''
    mkdir "$results/$part" 2>/dev/null || return 0
    echo "$part" >>"$results/started"
    touch "$results/$part/steps"
    # In a subshell, so that a part which exits early is a failure and does not end its worker.
    (start_part; "part_$part"; touch "$results/$part/complete")
    touch "$results/$part/ended"
}

# What every part does first. A script can redefine it.
start_part() { :; }

# start_worker NICENESS PART…: runs the chosen ones in order in the background. Workers with the same list share it as a queue.
start_worker() {
    # A process group, so that its compilers and servers stop with it.
    set -m
    {
        is_worker=1
        sh -c 'renice -n "$0" -p $PPID' "$1" >/dev/null
        for name in "${@:2}"; do ! is_chosen "$name" || run_part "$name"; done
    } </dev/null &
    workers+=("-$!")
    set +m
    trap 'kill -- "${workers[@]}" 2>/dev/null' EXIT
}

wait_for_workers() {
    wait
    workers=()
}

# after PART…: waits for those of the parts that are chosen. They must come earlier in the queue, or be in another.
after() {
    local name
    for name; do
        while is_chosen "$name" && [[ ! -f $results/$name/ended ]]; do sleep 1; done
    done
}

has() {
    case $1 in
    cargo-*) cargo "${1#cargo-}" --version ;;
    postgresql) scripts/with-postgres --available ;;
    python3) python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' ;;
    python-packages) has python3 && python_packages ;;
    libsqlite3-dev) [[ -f /usr/include/sqlite3.h ]] ;;
    mysql-9) [[ -x $tools/mysql/bin/mysqld ]] ;;
    rabbitmq-4) [[ -x $tools/rabbitmq/bin/rabbitmq-server ]] ;;
    *-open-files) (ulimit -Sn "${1%%-*}") ;;
    tmpfs-mounts) (dir=$(mktemp -d) && trap 'rmdir "$dir"' EXIT && mount -t tmpfs tmpfs "$dir" && umount "$dir") ;;
    root) ((EUID == 0)) ;;
    *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

# Installs what the Python tests need into a virtual environment, unless it is there.
python_packages() {
    local stamp=$tools/venv/requirements.txt file options=()
    local files=(tests/requirements-test.txt {clients,examples,tests}/*/requirements-test.txt)
    if cat "${files[@]}" | cmp -s - "$stamp"; then return; fi
    for file in "${files[@]}"; do options+=(--requirement "$file"); done
    [[ -x $tools/venv/bin/pip ]] || python3 -m venv "$tools/venv" || return
    hash -r
    "$tools/venv/bin/pip" install --quiet --disable-pip-version-check "${options[@]}" && cat "${files[@]}" >"$stamp"
}

# remedy TOOL: how to get what `has` did not find.
remedy() {
    case $1 in
    cargo-fmt | cargo-clippy) echo "run \`rustup component add rustfmt clippy\`" ;;
    git | go | mvn | node | npm | python3)
        echo "install it yourself: .ci/install expects Git, Go, Maven, Node and Python 3.15 or later" ;;
    root | tmpfs-mounts) echo "run the tests as root, with the right to mount" ;;
    *-open-files) echo "raise the hard limit of open files (\`ulimit -Hn\`)" ;;
    *) echo "on Debian run \`${installer:-.ci/install}\`; elsewhere, that script names the packages" ;;
    esac
}

# needs WHAT TOOL…: true if every tool is installed. Otherwise WHAT is recorded as skipped.
needs() {
    local what=$1 tool missing=
    shift
    for tool; do has "$tool" || missing+=" $tool"; done
    [[ -z $missing ]] && return
    echo "$what: needs$missing" >>"$results/skipped"
    return 1
}

# Lists the skips, and then the missing tools, grouped by how to get them.
print_skips() {
    local tool
    sed 's/^/SKIPPED /' "$results/skipped"
    for tool in $(sed 's/.*: needs //' "$results/skipped" | tr ' ' '\n' | sort -u); do
        printf '%s\t%s\n' "$tool" "$(remedy "$tool")"
    done | awk -F '\t' '{ tools[$2] = tools[$2] " " $1 } END { for (how in tools) print "MISSING" tools[how] ": " how }'
}

with_databases() { scripts/with-postgres scripts/with-mysql "$@"; }

# The storage tests and the generated handlers sync thousands of times, which takes minutes on a slow disk.
memory_dir() {
    local free_kib
    free_kib=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
    if ((${free_kib:-0} > 4 << 20)); then echo /dev/shm; else echo "${TMPDIR:-/tmp}"; fi
}

in_memory() { TMPDIR=$(memory_dir) "$@"; }

build_rust() { cargo build --workspace --locked --bins --examples --tests; }

# build_drivers SDK: builds the programs that the conformance suites start, as the SDK's `check` also does.
build_drivers() {
    case $1 in
    typescript) (cd clients/typescript && node build.js --if-stale && node_modules/.bin/tsc --noCheck) ;;
    go) go -C clients/go test -c -vet=off -o bin/driver . &&
        go -C clients/go/internal/integration build -o ../../bin/handlers ./handlers ;;
    java) mvn --batch-mode --quiet --file clients/java -DskipTests package ;;
    esac
}

# One optimized build serves seeds and planted bugs: a planted bug is inactive unless it is chosen.
simulate() { cargo run --profile simulation --locked --package semel-simulation --features planted -- "$@"; }

print_times() {
    local name
    printf '\n== finished after %d s; the logs are in %s\n elapsed      CPU\n' "$SECONDS" "$results"
    while read -r name; do
        awk -v name="$name" '{ elapsed += $1; cpu += $2 + $3 } END { print elapsed + 0, cpu + 0, 0, name }' "$results/$name/steps"
        cat "$results/$name/steps"
    done <"$results/started" |
        awk '{ times = sprintf("%6d s %6d s", $1, $2 + $3); sub(/^[0-9]+ [0-9]+ [0-9]+/, ""); printf "%s %.110s\n", times, $0 }'
}

print_failures() {
    local log name
    while IFS=$'\t' read -r log name; do
        if [[ -s $log ]]; then printf '\n== output of %s\n%s\n' "$name" "$(<"$log")"; fi
    done <"$results/failed"
    awk -F '\t' '{ print "FAILED " $2 }' "$results/failed"
}

fail() { printf '/dev/null\t%s\n' "$1" >>"$results/failed"; }

count() { awk 'END { print NR }' "$results/$1"; }

# How a run of several parts runs them. A script can redefine it to use workers.
run_all() {
    local name
    for name; do run_part "$name"; done
}

# run_parts "ALL PARTS" [CHOSEN…]: runs the chosen parts, or else all, and prints the summary.
run_parts() {
    local all name
    read -ra all <<<"$1"
    shift
    for name; do
        if [[ " ${all[*]} " != *" $name "* ]]; then
            [[ $name == -* ]] || echo "there is no part '$name'" >&2
            echo "usage: $0 ${usage:-[PART…]}, where a part is one of: ${all[*]}" >&2
            exit 2
        fi
    done
    mkdir -p "$target/test-logs" && results=$(mktemp -d "$target/test-logs/XXXXXX") || exit
    echo "== the logs are in $results"
    touch "$results"/{started,passed,recalled,failed,skipped}
    (($#)) || set -- "${all[@]}"
    chosen=("$@")
    if (($# == 1)); then run_part "$1"; else run_all "$@"; fi
    wait_for_workers

    for name; do [[ -f $results/$name/complete ]] || fail "$name: did not run to its end"; done
    if [[ ${CI:-} == true && -s $results/skipped ]]; then fail "nothing may be skipped when CI=true"; fi
    print_times
    print_skips
    print_failures
    if [[ -s $results/recalled ]]; then echo "steps that had passed earlier, and whose times are from then: $(count recalled)"; fi
    echo "steps: $(count passed) passed, $(count failed) failed, $(count skipped) skipped"
    [[ ! -s $results/failed ]]
}
