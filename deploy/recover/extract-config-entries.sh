#!/usr/bin/env bash
# extract-config-entries.sh SNAPSHOT: writes each intention and configuration entry of a snapshot to
# a file in the new directory `entries`. Exits with 1 if any entry is missing there.
set -euo pipefail
snapshot=${1:?usage: $0 SNAPSHOT}
# shellcheck source=deploy/recover/lib.sh
. "$(dirname "$0")/lib.sh"

# An entry can depend on those of earlier kinds, so the file names sort in this order.
kinds=(
  proxy-defaults mesh sameness-group jwt-provider
  service-defaults service-resolver service-splitter service-router service-intentions
  ingress-gateway terminating-gateway exported-services
  inline-certificate file-system-certificate api-gateway http-route tcp-route
  control-plane-request-limit rate-limit
)

[ ! -e "$caller_directory/entries" ] || fail "The directory entries already exists. Move it away first."
load_snapshot "$snapshot"
total=$(consul snapshot inspect "$(caller_path "$snapshot")" | awk '$1 == "ConfigEntry" { count = $2 } END { print count + 0 }')

mkdir entries
rank=10 extracted=0
for kind in "${kinds[@]}"; do
  # This fails for a kind that this Consul does not have. The count reveals any other failure.
  consul config list -kind="$kind" >names 2>/dev/null || true
  while IFS= read -r name; do
    consul config read -kind="$kind" -name="$name" >entry || continue
    extracted=$((extracted + 1))
    # Consul returns the metadata of `consul intention create -meta`, but rejects it in a write.
    if [ "$kind" = service-intentions ] && grep -q '^ *"LegacyMeta": {$' entry; then
      sed '/^ *"LegacyMeta": {$/,/^ *}/d' entry >without-meta
      mv without-meta entry
      echo "Dropped LegacyMeta from the intentions of $name, because Consul would reject it." >&2
    fi
    # A resolver can refer to a subset that another resolver defines.
    if grep -q '"ServiceSubset"' entry; then order=$((rank + 1)); else order=$rank; fi
    mv entry "entries/$order-$kind-$extracted.json"
    # Consul generates a second entry for each API gateway.
    if [ "$kind" = api-gateway ]; then total=$((total - 1)); fi
  done <names
  rank=$((rank + 2))
done
mv entries "$caller_directory"
ls "$caller_directory/entries"
[ $extracted = "$total" ] || fail "Extracted $extracted of the snapshot's $total entries, so $((total - extracted)) are missing." \
  "This script does not know their kind, or they are in another namespace or partition."
