# shellcheck shell=bash
# Restarts each unit whose secret file changed since the last run.
#
# WATCHED: a file with one "unit path" per line.
# RUNTIME_DIRECTORY: holds each file's last SHA-256, named by the SHA-256 of its line.
# DRAIN: cowboy/drain.sh, if runners finish their turns first.
set -euo pipefail

digest() { sha256sum | cut -d ' ' -f 1; }

restart() {
  if [[ -z ${DRAIN-} || $1 != cowboy-runner-* ]] || ! systemctl --quiet is-active "$1"; then
    systemctl --no-block try-restart "$1"
  elif ! systemctl --quiet is-active "drain-$1"; then
    # In a unit of its own, because other services wait for this one.
    systemd-run --quiet --collect "--unit=drain-$1" "$DRAIN" restart "$1"
  fi
}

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
    restart "$unit"
  fi
  # Written last, so that a killed run repeats the restart.
  printf '%s\n' "$current" >"$stamp"
done <"$WATCHED"
