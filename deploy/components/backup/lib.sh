#!/bin/sh
# Functions for the other scripts. They run in Consul's image and in rclone's, in a directory that all steps of a Job share.

# fail TEXT: ends this step. `kubectl describe pod` shows the text too.
fail() {
  echo "$*" >&2
  exit 1
}

# last_line TEXT: prints the last line of a command's output, which says what failed.
last_line() {
  echo "$1" | grep . | tail -n 1
}

# connect: tells Consul's command how to reach the servers.
connect() {
  # With TLS, the Service `consul` has a port with the name `https`. Kubernetes sets this variable.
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

# api PATH [OPTION…]: sends a request to Consul, for what Consul's command cannot do. curl reads the token from stdin, since other processes
# can see its arguments.
api() {
  path=$1
  shift
  printf 'header = "X-Consul-Token: %s"\n' "$(cat "${CONSUL_HTTP_TOKEN_FILE:-/dev/null}")" |
    curl -fsS -m 10 --retry 3 -K - ${CONSUL_CACERT:+--cacert "$CONSUL_CACERT"} --connect-to "::${CONSUL_HTTP_ADDR#*://}" \
      ${CONSUL_CLIENT_CERT:+--cert "$CONSUL_CLIENT_CERT" --key "$CONSUL_CLIENT_KEY"} "$@" \
      "${CONSUL_HTTP_ADDR%%://*}://${CONSUL_TLS_SERVER_NAME:-consul}$path"
}

# repeat COMMAND…: repeats a command until it succeeds, for up to 30 s, since Consul may have no leader for a moment. $output is what the
# command printed last.
repeat() {
  end=$(($(date +%s) + 30))
  until output=$("$@" 2>&1); do
    if [ "$(date +%s)" -ge $end ]; then return 1; fi
    sleep 2
  done
}

# inspect SNAPSHOT: sets $report to what is in the snapshot. Ends this step if the file is damaged.
inspect() {
  report=$(consul snapshot inspect "$1" 2>&1) || fail "The snapshot cannot be read: $(last_line "$report")"
}

# count TYPE: prints how many objects of a type the last snapshot has that was inspected.
count() {
  echo "$report" | awk -v type="$1" '$1 == type { count = $2 } END { print count + 0 }'
}

# bucket COMMAND…: runs rclone. If it fails, ends this step with rclone's last message.
bucket() {
  code=0
  # By default, rclone would try for minutes to reach a server that does not answer.
  { output=$(rclone --retries=1 --low-level-retries=3 --contimeout=10s "$@" 2>&1 >&3) || code=$?; } 3>&1
  case "$code $1" in
    "0 "*) return ;;
    "3 lsf") return ;;        # There is no directory, which is normal before the first backup.
    "4 deletefile") return ;; # There is no such file any more: another Job has deleted it.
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

# backups: prints the names of all backups. `test.sh` chooses the names so that the newest backup is the last one.
backups() {
  # By default, the remote `crypt` skips names that it cannot decrypt. So with a wrong password, there would seem to be no backups.
  unknown=
  if ! files=$(export RCLONE_CRYPT_STRICT_NAMES=true && bucket lsf --files-only backup: 2>strict); then
    unknown=yes
    files=$(bucket lsf --files-only backup:) || exit 1
  fi
  # To a wrong password, one name of 256 looks right, and becomes random bytes.
  if echo "$files" | LC_ALL=C grep -q '[^ -~]'; then unknown=yes; fi
  names=$(echo "$files" | grep '^[0-9]*_.*_.*_.*\.snap$' | sort)
  if [ -n "$unknown" ]; then
    [ -n "$names" ] || fail "rclone cannot decrypt the backups. Correct \`password\` in rclone.conf. If the directory contains other files," \
      "choose an empty one for \`remote\`. $(cat strict)"
    echo "Some files beside the backups have another password, or are not encrypted. They are ignored." >&2
  fi
  echo "$names"
}
