#!/bin/sh
# Runs in the data directory of a server without convene, alongside its agent. Writes a snapshot of
# the whole log to the directory raft.snapshot. $0 is the content of peers.json. `convene rescue`
# prints this script in single quotes, with the comments removed.
set -e
# After a dropped connection, an earlier run of this script keeps the ports and the copy. End it
# with its agents, but nothing that works in another directory. SIGKILL skips its trap, which would
# delete the new copy. A process has closed its ports once all of its threads are zombies.
ours="sh -c .*node=helper-|cp -RL raft raft.copy"
ours="$ours|consul agent .*-bind=127.0.0.1 -serf-lan-port=18301 -log-level=error"
killed=/dev/null again=
# shellcheck disable=SC2086,SC3013 # `killed` is a list of globs, and every sh in use has -ef.
for try in $(seq 31); do
  for p in /proc/[0-9]*; do
    [ $p/cwd -ef . ] && [ ! $p -ef /proc/self ] && [ $p != /proc/$PPID ] &&
      tr "\0\n" "  " <$p/cmdline | grep -qE "^[^ ]*($ours)" &&
      kill -KILL ${p#/proc/} && killed="$killed $p/task/*/status" && again=yes
  done 2>/dev/null
  [ "$again" ] || grep -qs "^State:.[^Z]" $killed || break
  [ $try != 31 ] || { echo "an earlier run of this script does not end"; exit 69; }
  again=; sleep 1
done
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
# Snapshots are named TERM-INDEX-TIME. File times cannot tell the new one from those just copied.
new=$(for d in raft.copy/raft/snapshots/*[0-9]; do
  [ -e "${d#raft.copy/}" ] || echo "$d"; done | sort -t- -k3n | tail -n 1)
[ -d "$new" ] || { echo "Consul wrote no snapshot"; exit 1; }
touch "$new/for-recovery"
# The agent may run as a different user, and must be able to delete the snapshot.
chown -R "$(stat -Lc %u:%g raft)" "$new" 2>/dev/null || true
mv "$new" raft.copy/made
mv raft.copy/made raft.snapshot
