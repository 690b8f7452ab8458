#!/usr/bin/env bash
# archive-to-snapshot.sh ARCHIVE: converts a tar file of a server's `raft` directory to saved.snap.
set -euo pipefail
archive=${1:?usage: $0 ARCHIVE}
# shellcheck source=deploy/recover/lib.sh
. "$(dirname "$0")/lib.sh"

tar xf "$archive" -C "$work"

# With a peers.json, Consul replays the whole log and writes a snapshot. Without peers.info, it
# would delete that file instead.
touch "$work/raft/peers.info"
echo '[{"id": "00000000-0000-0000-0000-000000000000", "address": "127.0.0.1:1"}]' >"$work/raft/peers.json"

# During the replay, Consul drops intentions unless an API responds at CONSUL_HTTP_ADDR.
start_agent 0 -dev

# This agent exits right after the replay, because the first one has its gossip port.
consul agent "${local_flags[@]}" -server -data-dir="$work" -serf-lan-port=18400 -server-port=18301 \
  >"$work/log" 2>&1 || true
if [ -e "$work/raft/peers.json" ]; then
  fail "Consul could not replay the log: $(grep ^panic "$work/log" || tail -n 1 "$work/log")"
fi
consul members >/dev/null || fail "The first agent exited during the replay. Run this script again."

newest=
for snapshot in "$work"/raft/snapshots/*; do
  if [[ $snapshot -nt $newest ]]; then newest=$snapshot; fi
done

# Pack it as `consul snapshot save` does. Consul rejects the padding of tar's default block size.
(
  cd "$newest"
  sha256sum meta.json state.bin >SHA256SUMS
  tar -czb 1 -f - meta.json state.bin SHA256SUMS
) >saved.snap
consul snapshot inspect saved.snap
