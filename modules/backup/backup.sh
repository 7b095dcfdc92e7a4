# shellcheck shell=bash
# Writes a backup into DIRECTORY, verifies it, and deletes all but the newest KEEP backups.
# A failed or killed run deletes no backup. Folders with other names are left alone.
# A backup that lacks only unreadable files of a home counts, but the unit fails to report them.
# Such a backup never replaces a complete one.
set -euo pipefail
shopt -s nullglob

cd "$DIRECTORY"
rm -rf .partial .expired
status=0
corral backup .partial || status=$?
[ "$status" -le 1 ] || exit "$status"
if [ "$status" -ne 0 ]; then
  touch .partial/incomplete
  sync .partial
fi
corral restore --check .partial

# Listed before the rename, so that the new backup stays even if the clock was set back.
older=([0-9][0-9][0-9][0-9]-??-??T??-??-??.???Z)
mv -T .partial "$(date -u +%Y-%m-%dT%H-%M-%S.%3NZ)"
sync .

for ((index = 0; index <= ${#older[@]} - KEEP; index++)); do
  [ "$status" -eq 0 ] || [ -e "${older[index]}/incomplete" ] || continue
  mv -T "${older[index]}" .expired
  rm -rf .expired
done
exit "$status"
