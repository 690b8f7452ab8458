#!/bin/sh
# Runs in the data directory of a server without convene, alongside its agent. Writes a snapshot of
# the whole log to the directory raft.snapshot. $0 is the content of peers.json. `convene rescue`
# prints this script in single quotes, with the comments removed.
set -e
rm -rf raft.copy raft.snapshot; mkdir -p raft.copy/made
# The first agent, in dev mode, serves the HTTP API on behalf of the second. Its random name shows
# that no other program responds on that port. Neither agent dials the cluster: the first has no
# data, and the second has a new node ID, which is not a voter in peers.json.
node=helper-$(cat /proc/sys/kernel/random/uuid)
is_up() { consul members 2>/dev/null | grep -q "^$node "; }
unset CONSUL_HTTP_SSL CONSUL_HTTP_TOKEN CONSUL_HTTP_TOKEN_FILE CONSUL_CACERT
unset CONSUL_CAPATH CONSUL_CLIENT_CERT CONSUL_CLIENT_KEY
export CONSUL_HTTP_ADDR=127.0.0.1:18500
set -- -bind=127.0.0.1 -serf-lan-port=18301 -log-level=error \
  -hcl="disable_update_check=true ports{dns=-1 grpc=-1 grpc_tls=-1 serf_wan=-1}"
consul agent -dev -node="$node" -http-port=18500 -server-port=18300 "$@" >/dev/null &
# shellcheck disable=SC2064 # The PID has to be expanded now.
trap "kill -KILL $! || true; wait; rm -rf raft.copy" EXIT
# Without -L, a symlinked raft would be copied as a link, and the live data would be recovered.
cp -RL raft raft.copy
for _ in $(seq 30); do is_up && break; kill -0 $! || break; sleep 1; done
# Exit code 69 means that the cause is not the data but, for example, a missing license or a
# port that is in use.
is_up || exit 69
peers=raft.copy/raft/peers
touch $peers.info
echo "$0" >$peers.json
# Consul before 1.20 would ignore a WAL.
[ -e raft.copy/raft/raft.db ] || set -- "$@" -hcl="raft_logstore{backend=\"wal\"}"
# The second agent recovers the copy, and then exits because the first holds its gossip port.
consul agent -server -data-dir=raft.copy -server-port=18302 "$@" \
  >raft.copy/log 2>&1 || true
[ ! -e $peers.json ] ||
  { grep ^panic raft.copy/log || tail -n 1 raft.copy/log; exit 1; }
# If the first agent has exited in the meantime, entries may be missing.
is_up
# shellcheck disable=SC2012 # Consul chooses these names.
new=$(ls -dt raft.copy/raft/snapshots/* | head -n 1)
touch "$new/for-recovery"
# The agent may run as a different user, and must be able to delete the snapshot.
chown -R "$(stat -Lc %u:%g raft)" "$new" 2>/dev/null || true
mv "$new" raft.copy/made
mv raft.copy/made raft.snapshot
