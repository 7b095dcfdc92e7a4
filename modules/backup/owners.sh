# shellcheck shell=bash
# Gives each directory in the arguments to OWNER, if it belongs to root and holds nothing yet.
set -euo pipefail

for directory in "$@"; do
  [ -d "$directory" ] && [ -O "$directory" ] && [ -G "$directory" ] || continue
  cd -P "$directory"
  # OWNER may own a parent directory, and could link to any directory of root's.
  [ "$PWD" = "$(realpath --no-symlinks "$directory")" ] || continue
  content=$(ls -A --ignore=lost+found)
  if [ -z "$content" ]; then
    chmod 0700 .
    chown "$OWNER:" .
  fi
done
