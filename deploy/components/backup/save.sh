#!/bin/sh
# save.sh FILE: saves a snapshot of Consul.
set -eu
# shellcheck source=deploy/components/backup/lib.sh
. "${0%/*}/lib.sh"
connect

# The cluster ID is part of the data, so a restore brings it back. It is empty without the service
# mesh. Read it before the snapshot, so that a concurrent restore cannot label the old data with the
# new ID.
find_cluster() { api /v1/connect/ca/roots --no-fail >roots && grep -q -e TrustDomain -e 'Connect must be enabled' roots; }
repeat find_cluster ||
  fail "Consul at $CONSUL_HTTP_ADDR does not say to which cluster it belongs: $(last_line "$output$(cat roots)"). If there is no leader," \
    "\`convene doctor\` says why."
sed -n 's/.*"TrustDomain": *"\([0-9a-f]*\).*/\1/p' roots >cluster

# A slow transfer can break off, so the time for retries starts only after the first attempt.
save() { timeout 300 consul snapshot save "$1"; }
save "$1" >/dev/null 2>&1 || repeat save "$1" ||
  fail "Consul at $CONSUL_HTTP_ADDR saved no snapshot: $(last_line "$output"). If there is no leader, \`convene doctor\` says why. With ACLs," \
    "the Secret consul-management-acl must contain a management token."
inspect "$1"
echo "saved $(count KVS) keys"
