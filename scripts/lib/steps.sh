# shellcheck shell=bash
# Shared by scripts/test and scripts/test-long: runs steps, and reports their durations, failures and skips.

target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$PWD/$target
export SEMEL_BIN=${SEMEL_BIN:-$target/debug/semel}
# .ci/install puts here what it doesn't install system-wide.
tools=${SEMEL_TOOLS:-$HOME/.cache/semel-tools}
PATH=$tools/venv/bin:$PATH:$tools/conda/bin:$tools/ops/bin:$tools/go/bin:$tools/kubernetes/bin:$tools/debian/usr/bin:/usr/sbin
passed=0 failed=() skipped=() durations=() early=()

# These cluster tests run alone and take 20 s or more each, so scripts/test leaves them to scripts/test-long.
# shellcheck disable=SC2034
long_cluster_tests=(behind::a_node_that_the_log full::one_full_disk restore::what_was_completed_before
    kills::nothing_acknowledged_is_lost_when_nodes_are_killed_in_turn members::a_member_is_added_promoted
    members::a_member_with_yesterdays_disk disks::a_damaged_snapshot partitions::a_slow_and_flapping
    partitions::a_leader_that_hears_but members::a_member_whose_disk_is_gone shredding::three_nodes_shred)

# step COMMAND…: a failure is recorded, and later steps still run.
step() {
    local started=$SECONDS
    printf '\n== %s (after %d s)\n' "$*" "$SECONDS"
    if "$@"; then passed=$((passed + 1)); else failed+=("$*"); fi
    durations+=("$(printf '%5d s  %.110s' $((SECONDS - started)) "$*")")
}

# start_early FUNCTION [NICENESS]: runs it in the background, by default with the CPU time that other steps leave.
start_early() {
    mkdir -p "$target"
    # A process group of its own, so that its compilers stop with it.
    set -m
    { sh -c 'renice -n "$0" -p $PPID' "${2:-19}" >/dev/null; "$1"; } </dev/null >"$target/$1.log" 2>&1 &
    early[$!]=$1
    set +m
    trap 'for pid in "${!early[@]}"; do kill -- "-$pid"; done 2>/dev/null' EXIT
}

# finish FUNCTION: gives its output and status if it was started early, and otherwise runs it.
finish() {
    local pid status
    for pid in "${!early[@]}"; do
        [[ ${early[pid]} == "$1" ]] || continue
        wait "$pid"
        status=$?
        unset 'early[pid]'
        cat "$target/$1.log"
        return "$status"
    done
    "$1"
}

has() {
    case $1 in
    cargo-*) cargo "${1#cargo-}" --version ;;
    postgresql) scripts/with-postgres --available ;;
    python3) python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ;;
    python-packages) has python3 && python_packages ;;
    japicmp) [[ -f $tools/java/japicmp.jar ]] ;;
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
        echo "install it yourself: .ci/install expects Git, Go, Maven, Node and Python 3.11 or later" ;;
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
    skipped+=("$what: needs$missing")
    return 1
}

# skips_of FILE: adopts the skips that another run wrote to its SKIPS_FILE.
skips_of() {
    local line
    [[ -f $1 ]] || return 0
    while read -r line; do skipped+=("$line"); done <"$1"
    rm "$1"
}

# Lists the skips, and then the missing tools, grouped by how to get them.
print_skips() {
    local tool
    printf 'SKIPPED %s\n' "${skipped[@]}"
    for tool in $(printf '%s\n' "${skipped[@]##*: needs }" | tr ' ' '\n' | sort -u); do
        printf '%s\t%s\n' "$tool" "$(remedy "$tool")"
    done | awk -F '\t' '{ tools[$2] = tools[$2] " " $1 } END { for (how in tools) print "MISSING" tools[how] ": " how }'
}

with_databases() { scripts/with-postgres scripts/with-mysql "$@"; }

# One optimized build serves seeds and planted bugs: a planted bug is inactive unless it is chosen.
simulate() { cargo run --profile simulation --locked --package semel-simulation --features planted -- "$@"; }

# run_parts "ALL PARTS" [CHOSEN…]: calls the function part_NAME for each, then prints the summary.
run_parts() {
    local all=$1 part
    shift
    for part; do
        if [[ " $all " != *" $part "* ]]; then
            echo "usage: $0 [PART…], where a part is one of: $all" >&2
            exit 2
        fi
    done
    local chosen=${*:-$all}
    for part in $chosen; do "part_$part"; done

    printf '\n== finished after %d s\n' "$SECONDS"
    if ((${#durations[@]})); then printf '%s\n' "${durations[@]}"; fi
    if ((${#skipped[@]})); then
        print_skips
        if [[ -n ${SKIPS_FILE:-} ]]; then printf '%s\n' "${skipped[@]}" >"$SKIPS_FILE"; fi
        if [[ ${CI:-} == true ]]; then failed+=("nothing may be skipped when CI=true"); fi
    fi
    if ((${#failed[@]})); then printf 'FAILED %s\n' "${failed[@]}"; fi
    echo "steps: $passed passed, ${#failed[@]} failed, ${#skipped[@]} skipped"
    ((${#failed[@]} == 0))
}
