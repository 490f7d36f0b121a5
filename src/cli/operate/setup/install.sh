#!/bin/sh
# Installs this directory as /etc/semel and starts the node, or updates an installed node.
set -eu
# On some systems, sudo leaves this directory out.
PATH=$PATH:/usr/local/bin
cd -- "$(dirname -- "$0")"
# shellcheck source=src/cli/operate/setup/versions.sh
. ./versions.sh
etc=/etc/semel
units=/etc/systemd/system
status=0

put() {
    for file; do
        if [ "$file" = semel.env ]; then mode=0600; else mode=0640; fi
        install -o root -g semel -m $mode "$file" "$etc/$file.new"
        sync "$etc/$file.new"
    done
    for file; do
        mv "$etc/$file.new" "$etc/$file"
    done
}

recorded() {
    [ ! -e "$etc/installed/$1" ] || cat "$etc/installed/$1"
}

record() {
    install -d -m 0700 $etc/installed $etc/installed/tls
    record_of "$(checksum <"$1")" >"$etc/installed/$1"
}

keep() {
    echo "Kept $etc/$1: $2" >&2
    status=1
}

has_needed_keys() {
    grep '^[[:space:]]*key' $etc/seal.keys | grep -qvxFf seal.keys || return 0
    data=$(sed -n 's/^data_dir *= *"\([^"]*\)".*/\1/p' $etc/semel.toml)
    semel keys check seal.keys --data-dir "${data:-/var/lib/semel}"
}

update() {
    # Its owner has removed it, for example to get the keys from a KMS.
    [ -e "$etc/$1" ] || return 0
    wanted=$(checksum <"$1") found=$(checksum <"$etc/$1") last=$(recorded "$1")
    if [ "$found" = "$wanted" ]; then
        record "$1"
    elif [ "$1" = seal.keys ] && ! has_needed_keys; then
        keep "$1" "the node needs one of its keys. Put that key into the setup directory's $1, and renew again."
    elif is_forced || is_unedited "$found" "$last"; then
        put "$1"
        record "$1"
        echo "Updated $1."
        case $1 in semel.*) echo "To apply it, run on one node at a time: systemctl restart semel" ;; esac
    elif [ "$1" = seal.keys ] || [ "$1" = tokens.toml ]; then
        keep "$1" "it was edited on this host. Make the same change in the setup directory and renew again, or overwrite it: sudo sh $PWD/install --force"
    elif [ "$wanted" != "${last#* }" ]; then
        install -m 0600 "$1" "$etc/$1.setup"
        record "$1"
        echo "Kept $etc/$1, which was edited on this host and may be stale. Compare it with $etc/$1.setup." >&2
    fi
}

# Changes made with `systemctl edit` survive this.
put_units() {
    for unit; do
        install -D -m 0644 "units/$unit" "$units/$unit"
    done
    systemctl daemon-reload
}

# A timer that its owner has disabled stays so.
start_timer() {
    if [ -e "$units/$1.timer" ]; then is_new=false; else is_new=true; fi
    put_units "$1.service" "$1.timer"
    if $is_new; then systemctl enable --quiet --now "$1.timer"; fi
}

start_timers() {
    # The host may still have an older release.
    if grep -qs '"cluster"' $etc/tokens.toml && semel maintain --help >/dev/null 2>&1; then
        start_timer semel-maintain
    fi
    if [ -e $etc/setup/renew ]; then start_timer semel-renew; fi
}

[ "$(id -u)" = 0 ] || fail "run this as root"

set -- tls/node-*-peer.pem
if [ -e "$etc/$1" ] && [ -e $etc/tls/peers-ca.pem ] &&
    check_peer_cas "$(cat $etc/tls/peers-ca.pem)" "$(cat tls/peers-ca.pem)"; then
    if is_newer "$(recorded tokens.toml)" && ! is_forced; then
        fail "this host has newer files than $PWD: use the current setup directory"
    fi
    for name in tls/*-ca.pem; do
        update "$name"
    done
    put tls/node-*
    echo "Updated the certificates."
    for name in seal.keys tokens.toml semel.env semel.toml; do
        update $name
    done
    sync -f $etc
    if systemctl is-active --quiet semel; then systemctl reload semel; fi
    start_timers
    exit $status
fi

for path in "$etc"/seal.keys "$etc"/tokens.toml "$etc"/semel.env "$etc"/tls/*.pem; do
    [ ! -e "$path" ] || cmp -s "$path" "${path#"$etc"/}" || fail "$path belongs to another node or cluster"
done
for path in /var/lib/semel/*; do
    [ ! -e "$path" ] || [ "${path##*/}" = lost+found ] || fail "/var/lib/semel already holds a node's data"
done

if ! systemctl cat semel.service >/dev/null 2>&1; then
    [ -x /usr/local/bin/semel ] || [ -x /usr/bin/semel ] || fail "install the package, or the binary as /usr/local/bin/semel"
    put_units semel.service semel-time-sync.service
fi
getent group semel >/dev/null || groupadd --system semel
getent passwd semel >/dev/null ||
    useradd --system --gid semel --home-dir /var/lib/semel --no-create-home --shell /usr/sbin/nologin semel

install -d -m 0755 $etc $etc/tls
[ ! -e $etc/semel.toml ] || cp -p --backup=numbered $etc/semel.toml $etc/semel.toml.old
for name in seal.keys tokens.toml semel.env semel.toml; do
    record $name
done
# peers-ca.pem comes last, so an interrupted run does not count as an installed node.
put semel.env semel.toml seal.keys tokens.toml tls/*.pem
sync -f $etc
systemctl enable --now semel
start_timers
