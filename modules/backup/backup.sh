# shellcheck shell=bash
# Writes a backup into DIRECTORY, verifies it, and deletes all but the newest KEEP backups.
# A failed or killed run deletes no backup. Folders with other names are left alone.
# A backup that lacks only unreadable files of a home counts, but the unit fails to report them.
# The last complete backup then stays too.
set -euo pipefail
shopt -s nullglob

cd "$DIRECTORY"
rm -rf .partial .expired
status=0
corral backup .partial || status=$?
[ "$status" -le 1 ] || exit "$status"
corral restore --check .partial

# Listed before the rename, so that the new backup stays even if the clock was set back.
older=([0-9][0-9][0-9][0-9]-??-??T??-??-??.???Z)
# While backups are incomplete, .complete names the one before the first of them.
complete=
if [ "$status" -ne 0 ]; then
  [ -s .complete ] || echo "${older[*]: -1}" >.complete
  sync .complete
  complete=$(cat .complete)
fi
mv -T .partial "$(date -u +%Y-%m-%dT%H-%M-%S.%3NZ)"
[ "$status" -ne 0 ] || rm -f .complete
sync .

for ((index = 0; index <= ${#older[@]} - KEEP; index++)); do
  [ "${older[index]}" != "$complete" ] || continue
  mv -T "${older[index]}" .expired
  rm -rf .expired
done
exit "$status"
