# shellcheck shell=bash
# Restarts each unit whose secret file changed since the last run.
#
# WATCHED: a file with one "unit path" per line.
# RUNTIME_DIRECTORY: holds each file's last SHA-256, named by the SHA-256 of its line.
set -euo pipefail

digest() { sha256sum | cut -d ' ' -f 1; }

while read -r unit file; do
  stamp=$RUNTIME_DIRECTORY/$(printf '%s %s' "$unit" "$file" | digest)
  if [ ! -f "$file" ] || [ ! -s "$file" ]; then
    echo "$file is missing, empty or not a regular file; not restarting $unit" >&2
    touch "$stamp"
    continue
  fi
  current=$(digest <"$file")
  if [ -e "$stamp" ] && [ "$(<"$stamp")" != "$current" ]; then
    echo "$file changed; restarting $unit"
    systemctl --no-block try-restart "$unit"
  fi
  # Written last, so that a killed run repeats the restart.
  printf '%s\n' "$current" >"$stamp"
done <"$WATCHED"
