#!/bin/sh
# Shared functions. The scripts run in the Consul and rclone images, in a directory that all steps
# of a Job share.

# A backup contains all tokens. The group can read it, because a later Job may have another user ID.
umask 027

# fail TEXT: exits with an error message, which `kubectl describe pod` also shows.
fail() {
  echo "$*" >&2
  exit 1
}

# last_line TEXT: prints the last line of a command's output, which holds the error message.
last_line() {
  echo "$1" | grep . | tail -n 1
}

# connect: configures the Consul CLI to reach the servers.
connect() {
  # Kubernetes sets this variable if the `consul` Service has an `https` port, which implies TLS.
  if [ -n "${CONSUL_SERVICE_PORT_HTTPS:-}" ]; then
    CONSUL_HTTP_ADDR=${CONSUL_HTTP_ADDR:-https://consul:$CONSUL_SERVICE_PORT_HTTPS}
  else
    CONSUL_HTTP_ADDR=${CONSUL_HTTP_ADDR:-http://consul:8500}
    unset CONSUL_CACERT
  fi
  export CONSUL_HTTP_ADDR
  # Without ACLs there is no token.
  if [ ! -s "${CONSUL_HTTP_TOKEN_FILE:-}" ]; then unset CONSUL_HTTP_TOKEN_FILE; fi
}

# api PATH [OPTION…]: calls the HTTP API, for requests that the CLI does not support. curl reads the
# token from stdin, because its arguments are visible to other processes.
api() {
  path=$1
  shift
  printf 'header = "X-Consul-Token: %s"\n' "$(cat "${CONSUL_HTTP_TOKEN_FILE:-/dev/null}")" |
    curl -fsS -m 10 --retry 3 -K - ${CONSUL_CACERT:+--cacert "$CONSUL_CACERT"} --connect-to "::${CONSUL_HTTP_ADDR#*://}" \
      ${CONSUL_CLIENT_CERT:+--cert "$CONSUL_CLIENT_CERT" --key "$CONSUL_CLIENT_KEY"} "$@" \
      "${CONSUL_HTTP_ADDR%%://*}://${CONSUL_TLS_SERVER_NAME:-consul}$path"
}

# repeat COMMAND…: retries a command for up to 30 s, because Consul may briefly have no leader. Sets
# $output to the output of the last attempt.
repeat() {
  end=$(($(date +%s) + 30))
  until output=$("$@" 2>&1); do
    if [ "$(date +%s)" -ge $end ]; then return 1; fi
    sleep 2
  done
}

# inspect SNAPSHOT: sets $report to a summary of the snapshot. Exits if the file is corrupt.
inspect() {
  report=$(consul snapshot inspect "$1" 2>&1) || fail "The snapshot cannot be read: $(last_line "$report")"
}

# count TYPE: prints the number of objects of a type in the last inspected snapshot.
count() {
  echo "$report" | awk -v type="$1" '$1 == type { count = $2 } END { print count + 0 }'
}

# bucket COMMAND…: runs rclone, and exits with its last message if it fails.
bucket() {
  code=0
  # By default, rclone retries an unreachable server for minutes.
  { output=$(rclone --retries=1 --low-level-retries=3 --contimeout=10s "$@" 2>&1 >&3) || code=$?; } 3>&1
  case "$code $1" in
    "0 "*) return ;;
    "3 lsf") return ;;        # The directory does not exist before the first backup.
    "4 deletefile") return ;; # Another Job has already deleted the file.
  esac
  reason=$(last_line "$output" | sed 's/^[0-9/: ]*[A-Z]* *: *//; s/.*last error was: //; s/\.$//')
  # components/backup-volume sets this variable instead of rclone.conf.
  if [ -n "${RCLONE_CONFIG_BACKUP_REMOTE:-}" ]; then
    echo "$output" | grep -qiE 'no space left|quota exceeded|too big for remaining disk space' ||
      fail "\`rclone $*\` failed: $reason. The backups are on the volume consul-backup."
    fail "\`rclone $*\` failed: $reason. The backups are on the volume consul-backup. If it is full, set a larger \`backup.size\` or" \
      "a smaller \`backup.keep\` with Helm. With kustomize, these are \`storage\` in the PersistentVolumeClaim consul-backup, and KEEP."
  fi
  fail "\`rclone $*\` failed: $reason. Its configuration is rclone.conf in the Secret consul-backup."
}

# backups: prints the names of all backups. `test.sh` names them so that the latest sorts last.
backups() {
  # By default, the `crypt` remote skips names that it cannot decrypt, so a wrong password would
  # look like an empty bucket.
  unknown=
  if ! files=$(export RCLONE_CRYPT_STRICT_NAMES=true && bucket lsf --files-only backup: 2>strict); then
    unknown=yes
    files=$(bucket lsf --files-only backup:) || exit 1
  fi
  # With a wrong password, 1 in 256 names still decrypts, to random bytes.
  if echo "$files" | LC_ALL=C grep -q '[^ -~]'; then unknown=yes; fi
  names=$(echo "$files" | grep '^[0-9]*_.*_.*_.*\.snap$' | sort)
  if [ -n "$unknown" ]; then
    [ -n "$names" ] || fail "rclone cannot decrypt the backups. Correct \`password\` in rclone.conf. If the directory contains other files," \
      "choose an empty one for \`remote\`. $(cat strict)"
    echo "Some files beside the backups have another password, or are not encrypted. They are ignored." >&2
  fi
  echo "$names"
}
