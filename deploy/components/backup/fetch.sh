#!/bin/sh
# fetch.sh: downloads the latest backup, or the one named by $BACKUP. Saves the current state
# alongside the backups, in `before-restore`.
set -eu
# shellcheck source=deploy/components/backup/lib.sh
. "${0%/*}/lib.sh"

names=$(backups)
name=${BACKUP:-$(echo "$names" | tail -n 1)}
if [ -z "$name" ]; then
  found=$(bucket lsf backup: | head -n 5 | tr '\n' ' ')
  fail "There is no backup. The remote \`backup\` in rclone.conf says where backups are. That directory contains: ${found:-nothing}"
fi
found=$(bucket lsf --files-only "backup:$name")
if [ "$found" != "${name##*/}" ]; then
  replaced=$(bucket lsf --files-only backup:before-restore | sed 's|^|before-restore/|')
  printf '%s\n' "$names" "$replaced" | grep . >&2 || true
  fail "There is no backup \`$name\`. Set BACKUP to one of the names above."
fi
bucket copyto "backup:$name" backup.snap
echo "$name" >fetched
if [ -n "${PREVIEW:-}" ]; then
  echo "$names"
  exit
fi
kept=before-restore/$(date -u +%Y-%m-%dT%H-%M-%SZ).snap
bucket copyto before.snap "backup:$kept"
echo "fetched $name, and kept the present state as $kept"
