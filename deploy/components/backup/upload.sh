#!/bin/sh
# upload.sh: uploads the verified snapshot, and deletes all but the latest $KEEP backups.
set -eu
# shellcheck source=deploy/components/backup/lib.sh
. "${0%/*}/lib.sh"

# saved NAME: prints a backup's timestamp as a number.
saved() {
  echo "$1" | cut -d _ -f 2 | tr -dc 0-9
}

# delete_old NAMES: deletes all but the last $KEEP of these backups. The oldest goes first, because
# a retention policy may still protect the others.
delete_old() {
  echo "$1" | grep . | sort -ru | tail -n "+$((KEEP + 1))" | sort | while read -r old; do bucket deletefile "backup:$old"; done
}

# delete_partial: deletes what killed uploads have left. A recent file may be another Job's upload.
delete_partial() {
  bucket lsf --files-only --min-age=1h --use-server-modtime backup: |
    grep '^[0-9]*_.*_.*_.*\.snap\.[0-9a-z]*\.partial$' | while read -r file; do bucket deletefile "backup:$file"; done
}

[ "$KEEP" -ge 1 ] || fail "KEEP is the number of backups that are kept, so it must be 1 or more, not \`$KEEP\`."
name=$(cat name)
names=$(backups)
newest=$(echo "$names" | tail -n 1)
# A cluster that lost its data restarts with a new ID and Raft index 0. After a restore, it has the
# old ID and a higher index than the restored backup.
id=${name##*_} newest_id=${newest##*_}
# Without the service mesh, the ID is empty.
if [ "$id" = .snap ]; then id=$newest_id; fi
if [ "$newest_id" = .snap ]; then newest_id=$id; fi
if [ -z "$newest" ]; then
  echo "This is the first backup in this directory."
elif [ "$id" = "$newest_id" ] && [ "${name%%_*}" -lt "${newest%%_*}" ] && [ "$(saved "$name")" -le "$(saved "$newest")" ]; then
  # Another Job took a later snapshot but uploaded it first.
  echo "There is a newer backup: $newest"
  exit
elif [ "$id" != "$newest_id" ] || [ "${name%%_*}" -lt "${newest%%_*}" ]; then
  fail "This backup is refused, since Consul does not have the data of the newest backup, $newest. Restore that one. If you do not want" \
    "its data any more, choose a new directory for the remote \`backup\` in rclone.conf."
fi
# Delete first: if KEEP was lowered because the volume is full, the upload needs the space. A bucket
# that refuses deletions must still get the backup, so only the second attempt fails the Job.
delete_partial || true
delete_old "$names" || true
bucket copyto backup.snap "backup:$name"
echo "uploaded $name"
{ delete_old "$(printf '%s\n' "$names" "$name")" && delete_partial; } ||
  fail "The backup is uploaded, but older files could not be deleted. Allow deletions, or raise \`backup.keep\` (KEEP) to cover the" \
    "bucket's retention period."
