# shellcheck shell=sh
# Tells an installed file that is merely old from one that somebody has edited.
# A record says what was installed last: the length of the history at that time, and the checksum.

fail() {
    echo "$1; nothing was changed" >&2
    exit 1
}

# Of standard input, without comments and blank lines.
checksum() {
    LC_ALL=C grep -v '^[[:space:]]*\(#.*\)\{0,1\}$' | sha256 | cut -d ' ' -f 1
}

sha256() {
    if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi
}

# record_of CHECKSUM
record_of() {
    echo "$(grep -c '' history) $1"
}

# is_newer RECORD: whether it comes from a later `semel setup --renew` than this directory.
is_newer() {
    [ -n "$1" ] && [ "${1% *}" -gt "$(grep -c '' history)" ]
}

# is_unedited CHECKSUM RECORD
is_unedited() {
    if [ -n "$2" ]; then [ "$1" = "${2#* }" ]; else grep -q "^$1 " history; fi
}

# has_issuer BUNDLE OTHER: whether BUNDLE has the first certificate of OTHER, which is the CA that issues.
has_issuer() {
    issuer=$(printf '%s\n' "$2" | sed -n '/-BEGIN CERTIFICATE-/,/-END CERTIFICATE-/{p;/-END /q;}' | tr -d ' \r\n')
    [ -n "$issuer" ] && printf '%s\n' "$1" | tr -d ' \r\n' | grep -qF -- "$issuer"
}

# check_peer_cas OLD NEW: nodes with either bundle must accept each other. Returns false for another cluster's bundle.
check_peer_cas() {
    if has_issuer "$1" "$2" && has_issuer "$2" "$1"; then return 0; fi
    if has_issuer "$1" "$2" || has_issuer "$2" "$1"; then
        fail "a step of replacing the peers' CA was not installed here: see docs/operations/certificates.md#replace-a-ca"
    fi
    return 1
}

case ${1-} in
'') force=false ;;
--force) force=true ;;
*) fail "the only option is --force, which overwrites edits" ;;
esac

is_forced() {
    "$force"
}
