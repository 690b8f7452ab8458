#!/bin/sh
# restore.sh: replaces all Consul data with the verified backup. With $KEYS, restores only the KV
# entries with that prefix. With $PREVIEW, only reports what would happen.
set -eu
# shellcheck source=deploy/components/backup/lib.sh
. "${0%/*}/lib.sh"
connect

if [ -n "${KEYS:-}" ]; then
  number=$(grep -c '"key":' keys.json) || fail "The backup $(cat fetched) has no key that begins with \`$KEYS\`."
  echo "The backup $(cat fetched) has $number keys that begin with \`$KEYS\`."
  if [ -n "${PREVIEW:-}" ]; then exit; fi
  repeat consul kv import @keys.json || fail "Not all of these keys are restored: $(last_line "$output")"
  echo "Restored them. All other keys stay as they were."
  exit
fi

minutes=$((($(date +%s) - $(date -r backup.snap +%s)) / 60))
inspect before.snap
now="$(count KVS) keys and $(count ACLToken) ACL tokens"
inspect backup.snap
echo "The backup $(cat fetched) is $((minutes / 60)) h $((minutes % 60)) min old. It has $(count KVS) keys and $(count ACLToken) ACL tokens." \
  "Consul has $now now."
if [ -n "${PREVIEW:-}" ]; then exit; fi

repeat consul operator raft list-peers || fail "Nothing was restored, because no leader responded: $(last_line "$output")"
# Never retry: a snapshot that exceeds the leader's memory would kill the next leader too.
output=$(timeout 600 consul snapshot restore backup.snap 2>&1) || fail "The restore failed: $(last_line "$output"). Consul may have replaced its data" \
  "all the same. The previous data is in the directory \`before-restore\` beside the backups. If writes hang now, see" \
  "docs/recovery.md#a-restore-deadlocks-a-server. If a server has crashed, see docs/backups.md#if-a-restore-is-interrupted."

# The backup also contains the previous servers' catalog entries, which block new servers with the
# same names from registering.
repeat consul operator raft list-peers || fail "The data is restored, but old servers may be in Consul's catalog: $(last_line "$output")"
servers=$output
repeat consul catalog nodes -service=consul -detailed || fail "The data is restored, but old servers may be in Consul's catalog: $(last_line "$output")"
echo "$output" | tail -n +2 | while read -r node id _; do
  case $servers in *"$id"*) continue ;; esac
  output=$(api /v1/catalog/deregister -X PUT -d "{\"Node\": \"$node\"}" 2>&1) ||
    fail "The data is restored, but Consul's catalog still has the old server $node: $output"
done
echo "Restored."

if [ -z "${CONSUL_HTTP_TOKEN_FILE:-}" ]; then exit; fi
# Verify the agents' tokens. components/secure recreates a missing token within a minute.
for _ in $(seq 30); do
  missing=
  for file in "${CONSUL_HTTP_TOKEN_FILE%/*}"/*; do
    if CONSUL_HTTP_TOKEN_FILE=$file consul acl token read -self 2>&1 | grep -q 'ACL not found'; then missing="$missing ${file##*/}"; fi
  done
  if [ -z "$missing" ]; then exit; fi
  sleep 3
done
fail "The data is restored, but the backup lacks the tokens of these Secrets:$missing. Create the tokens in Consul again: docs/security.md#tokens."
