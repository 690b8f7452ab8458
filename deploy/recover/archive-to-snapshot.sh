#!/usr/bin/env bash
# archive-to-snapshot.sh ARCHIVE: converts a tar file of a server's `raft` directory to saved.snap.
set -euo pipefail
archive=${1:?usage: $0 ARCHIVE}
# shellcheck source=deploy/recover/lib.sh
. "$(dirname "$0")/lib.sh"

unpack "$archive"
archived=(data-0/raft/snapshots/*)

# With a peers.json, Consul replays the whole log and writes a snapshot. Without peers.info, it
# would delete that file instead.
touch data-0/raft/peers.info
echo '[{"id": "00000000-0000-0000-0000-000000000000", "address": "127.0.0.1:1"}]' >data-0/raft/peers.json

# During the replay, Consul 1.22 drops intentions unless an API responds at CONSUL_HTTP_ADDR. That
# request has only been tested over TCP. This agent gets no data.
CONSUL_HTTP_ADDR=$address:18500
start_agent 0 "$CONSUL_HTTP_ADDR" -dev

# This agent exits right after the replay, because the first one has its gossip port.
replay() {
  consul agent "${local_flags[@]}" -server -data-dir=data-0 -serf-lan-port=18400 -server-port=18301 >log 2>&1 || true
}
# Without wal-meta.db, the first start only creates that file, and fails because the segment exists.
if lacks_wal_meta; then replay; fi
if [ -e data-0/raft/peers.json ]; then replay; fi
if [ -e data-0/raft/peers.json ]; then
  check_ports log
  fail "Consul could not replay the log: $(grep ^panic log || tail -n 1 log)"
fi
is_ours 0 || fail "The first agent exited during the replay. Run this script again."

# The times of the archived snapshots come from another clock, so they can be later than the new one's.
newest=
for snapshot in data-0/raft/snapshots/*; do
  if [[ " ${archived[*]} " != *" $snapshot "* ]]; then newest=$snapshot; fi
done
[ -d "$newest" ] || fail "Consul wrote no snapshot: $(tail -n 1 log)"

# Pack it as `consul snapshot save` does. Consul rejects the padding of tar's default block size.
(
  cd "$newest"
  sha256sum meta.json state.bin >SHA256SUMS
  tar -czb 1 -f - meta.json state.bin SHA256SUMS
) >saved.snap
mv saved.snap "$caller_directory"
consul snapshot inspect "$caller_directory/saved.snap"
