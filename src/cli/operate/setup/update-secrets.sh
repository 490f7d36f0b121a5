#!/bin/sh
# Updates the release's Secrets from this directory, and restarts the nodes if they need it.
set -eu
cd -- "$(dirname -- "$0")"
# shellcheck source=src/cli/operate/setup/versions.sh
. ./versions.sh
namespace=NAMESPACE prefix=PREFIX
status=0 restart=false
contents='{{range .data}}{{base64decode .}}{{"\n"}}{{end}}'
record='{{with .metadata.annotations}}{{or (index . "semel-setup") ""}}{{end}}'

live() {
    kubectl -n $namespace get secret "$prefix-$1" --ignore-not-found -o "go-template=$2"
}

update() {
    wanted=$(kubectl create --dry-run=client -f "secrets/$1.yaml" -o "go-template=$contents")
    found=$(live "$1" "$contents")
    last=$(live "$1" "$record")
    wanted=$(printf '%s\n' "$wanted" | checksum)
    sum=$(printf '%s\n' "$found" | checksum)
    if [ -z "$found" ]; then
        kubectl create -f "secrets/$1.yaml"
    elif [ "$sum" = "$wanted" ]; then
        :
    elif is_forced || is_unedited "$sum" "$last"; then
        kubectl replace -f "secrets/$1.yaml"
        case $1 in keys | backup) restart=true ;; esac
    else
        echo "Kept the Secret $prefix-$1: it was edited in Kubernetes. Make the same change in the setup directory and renew again, or overwrite it: sh $PWD/install --force" >&2
        status=1
        return
    fi
    kubectl -n $namespace annotate --overwrite secret "$prefix-$1" "semel-setup=$(record_of "$wanted")" >/dev/null
}

ca=$(live tls '{{index .data "peers-ca.pem" | base64decode}}')
[ -n "$ca" ] || fail "there is no Secret $prefix-tls in $namespace: for a new release, run kubectl create -f $PWD/secrets"
check_peer_cas "$ca" "$(cat ca/peers-ca.pem)" || fail "the Secret $prefix-tls belongs to another cluster: check the kubectl context"
if is_newer "$(live admin "$record")" && ! is_forced; then
    fail "the Secrets are newer than $PWD: use the current setup directory"
fi

kubectl replace -f secrets/tls.yaml
for name in keys admin claim reconcile proxy backup; do
    [ ! -e secrets/$name.yaml ] || update $name
done
# Nodes reload certificates and tokens, but read the keys and the variables only when they start.
if $restart && [ -n "$(kubectl -n $namespace get statefulset $prefix --ignore-not-found -o name)" ]; then
    # Kubernetes would restart the last pod although an earlier one is unready, which can cost the quorum.
    ready=$(kubectl -n $namespace get statefulset $prefix -o 'jsonpath={.status.readyReplicas}')
    if [ "${ready:-0}" != 0 ] && [ "$ready" != "$(kubectl -n $namespace get statefulset $prefix -o 'jsonpath={.spec.replicas}')" ]; then
        echo "The Secrets are updated, but a node is not ready, so none was restarted. Once all are ready, run: kubectl -n $namespace rollout restart statefulset $prefix" >&2
        exit 1
    fi
    kubectl -n $namespace rollout restart statefulset $prefix
    kubectl -n $namespace rollout status statefulset $prefix --timeout=30m
fi
exit $status
