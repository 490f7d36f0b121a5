#!/bin/sh
# Installs and starts the only node on this host, with its timers. Only the first run creates a cluster,
# and a copy of the directory doesn't unless a backup in S3 shows that there has been none.
set -eu
# On some systems, sudo leaves this directory out.
PATH=$PATH:/usr/local/bin
cd -- "$(dirname -- "$0")"

fail() {
    echo "$1" >&2
    exit 1
}

[ "$(id -u)" = 0 ] || fail "run this as root"
[ "$PWD" = /etc/semel/setup ] || fail "move this directory to /etc/semel/setup, where a timer renews its certificates"
set -- node-*/install
[ $# = 1 ] || fail "this directory has several nodes: run 'semel setup --renew --out $PWD' and the commands that it prints"
# A timer runs these scripts as root.
chown -R root:root .
chmod -R go= .

# The directory may be an old copy, whose certificates have expired.
semel setup --renew --out . >/dev/null
sh "$1"
systemctl start semel
if grep -q '"/var/backups/semel' setup.json; then
    [ -d /var/backups/semel ] || fail "mount the backup's volume at /var/backups/semel, and run this again"
    [ "$(stat -c %U /var/backups/semel)" != root ] || chown semel:semel /var/backups/semel
fi

set -- --timeout 60s
if [ -e initialized ]; then
    set -- "$@" --not-after 2000-01-01T00:00:00Z
else
    # Only the first start sets up a backup's directory. Later, an empty one is a disk that is not mounted.
    MARK_THE_BACKUP
fi
sh ./init "$@" >/dev/null || fail "Semel does not serve yet. If this host replaces a lost one, run: sh $PWD/restore
Only if this directory has never had a cluster, create an empty one: sh $PWD/init && sh $PWD/start"
systemctl start semel-maintain.service ||
    fail "Semel is running, but its first message was not sent. See: journalctl -u semel-maintain"
echo "Semel is running. Now copy $PWD to a private place off this host: a restore needs it."
