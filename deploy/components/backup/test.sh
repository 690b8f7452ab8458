#!/bin/sh
# test.sh: restores the snapshot into a temporary, empty Consul, to verify that the backup is
# complete and readable by this Consul version.
#
# The test has neither the address nor the token of the real servers. Its agent makes no outbound
# connections: with the service mesh or peering enabled, it would use credentials from the snapshot,
# for example to log in to Vault. Its API listens on a Unix socket, so it cannot be mistaken for
# another agent's.
set -eu
# shellcheck source=deploy/components/backup/lib.sh
. "${0%/*}/lib.sh"
unset CONSUL_HTTP_TOKEN CONSUL_HTTP_TOKEN_FILE CONSUL_CACERT
export CONSUL_HTTP_ADDR="unix://$PWD/test.sock"

# A file with valid checksums but corrupt content would crash even a real leader. `inspect` detects
# such files.
inspect backup.snap

# GOGC=50 halves Consul's memory use. BoltDB needs less disk space than the default log store.
GOGC=50 consul agent -server -bootstrap -node=test -data-dir="$PWD/test" -bind="${TEST_ADDRESS:-127.0.0.1}" -log-level=warn -hcl="
  addresses { http = \"unix://$PWD/test.sock\" }
  ports { server = 18300, serf_lan = 18301, serf_wan = -1, dns = -1, grpc = -1, grpc_tls = -1 }
  performance { raft_multiplier = 1 }
  raft_logstore { backend = \"boltdb\" }
  connect { enabled = false }
  peering { enabled = false }
  disable_update_check = true" >agent.log 2>&1 &
agent=$!
# Use SIGKILL: on a graceful shutdown the agent deletes its socket, which could race with `rm` and
# fail the backup.
trap 'kill -KILL $agent 2>/dev/null || true; wait $agent 2>/dev/null || true; rm -rf test test.sock' EXIT

# The agent rejects restores for the few seconds until it becomes the leader.
version=$(consul version | head -n 1)
echo "testing the snapshot with $version"
tries=0
end=$(($(date +%s) + 300))
until output=$(timeout 300 consul snapshot restore backup.snap 2>&1); do
  kill -0 $agent 2>/dev/null || fail "$version cannot restore the snapshot: $(grep -m 1 panic agent.log || tail -n 1 agent.log)"
  tries=$((tries + 1))
  if [ $tries = 60 ] || [ "$(date +%s)" -ge $end ]; then
    fail "$version cannot restore the snapshot: $(last_line "${output:-It did not answer within 5 min.}") Its log ends with: $(tail -n 1 agent.log)"
  fi
  sleep 1
done

if [ -n "${KEYS:-}" ]; then consul kv export "$KEYS" >keys.json; fi # for restore.sh

# The name holds what an operator needs to choose a backup. A snapshot ID ends with its timestamp in
# milliseconds, by the leader's clock.
id=$(echo "$report" | awk '$1 == "ID" { print $2 }')
index=$(echo "$report" | awk '$1 == "Index" && NF == 2 { print $2 }')
printf '%012d_%s_%d-keys_%s.snap' "$index" "$(date -u -d "@$((${id##*-} / 1000))" +%Y-%m-%dT%H-%MZ)" "$(count KVS)" "$(cat cluster)" >name
echo "$version can restore the snapshot"
