#!/bin/sh
# Issues new certificates, and installs them and any changed keys, tokens and settings on this host.
set -eu
# On some systems, sudo leaves this directory out.
PATH=$PATH:/usr/local/bin
cd -- "$(dirname -- "$0")"
semel setup --renew --out . >/dev/null
for node in node-*; do
    if [ -e "/etc/semel/tls/$node-peer.pem" ]; then
        exec sh "$node/install"
    fi
done
echo "none of this directory's nodes is installed on this host" >&2
exit 1
