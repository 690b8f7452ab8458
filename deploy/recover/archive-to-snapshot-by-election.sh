#!/usr/bin/env bash
# archive-to-snapshot-by-election.sh ARCHIVE: converts a tar file of a server's `raft` directory to
# saved.snap. It needs no peers.json, with which Consul crashes on a large value.
set -euo pipefail
archive=${1:?usage: $0 ARCHIVE}
# shellcheck source=deploy/recover/lib.sh
. "$(dirname "$0")/lib.sh"

# start_server NUMBER NODE_ID: only server 0 has data, so only it can win the election.
start_server() {
  start_agent "$1" "unix://agent-$1.sock" -server -node-id="$2" -data-dir="data-$1" -retry-join="$address:18400" \
    -hcl='connect { enabled = false } peering { enabled = false } performance { raft_multiplier = 1 }'
}

unpack "$archive"
rm -f data-0/raft/peers.json

# Read the node IDs of the original voters.
start_server 0 ""
ids=$(consul info | grep -o 'Voter ID:[^ ]*' | cut -d: -f2) || fail "The archive lists no voters."
stop_agents

number=0
for id in $ids; do
  start_server "$number" "$id"
  number=$((number + 1))
done

# Consul takes no snapshot directly after a membership change, so delete a KV entry that does not
# exist first.
retry sh -c 'consul kv delete convene/none && consul snapshot save saved.snap'
mv saved.snap "$caller_directory"
consul snapshot inspect "$caller_directory/saved.snap"
