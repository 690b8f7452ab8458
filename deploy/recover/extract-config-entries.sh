#!/usr/bin/env bash
# extract-config-entries.sh SNAPSHOT: writes each intention and configuration entry of a snapshot to
# a file in the new directory `entries`.
set -euo pipefail
snapshot=${1:?usage: $0 SNAPSHOT}
# shellcheck source=deploy/recover/lib.sh
. "$(dirname "$0")/lib.sh"

# An entry can depend on those of earlier kinds, so the file names sort in this order.
kinds=(
  service-defaults service-resolver service-splitter service-router service-intentions
  ingress-gateway terminating-gateway
)

[ ! -e entries ] || fail "The directory entries already exists. Move it away first."
start_agent 0 -dev -hcl='connect { enabled = false } peering { enabled = false }'
retry consul operator raft list-peers
consul snapshot restore "$snapshot"

mkdir "$work/entries"
number=10000
for kind in "${kinds[@]}"; do
  consul config list -kind="$kind" >"$work/names"
  while read -r name; do
    number=$((number + 1))
    consul config read -kind="$kind" -name="$name" >"$work/entries/$number-$kind.json"
  done <"$work/names"
done
mv "$work/entries" entries
ls entries
