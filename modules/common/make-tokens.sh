# shellcheck shell=bash
# Generates missing tokens. No token appears in an argument or an environment.
#
# TOKENS: names of the files to generate in STATE_DIRECTORY.
set -euo pipefail
umask 0377

# Writes 244 random bits, atomically and durably.
make_token() {
  local first second
  read -r first </proc/sys/kernel/random/uuid
  read -r second </proc/sys/kernel/random/uuid
  rm -f "$1.new"
  printf '%s\n' "$first$second" >"$1.new"
  sync "$1.new"
  mv "$1.new" "$1"
  sync "$STATE_DIRECTORY"
}

for token in $TOKENS; do
  if [ ! -e "$STATE_DIRECTORY/$token" ]; then
    make_token "$STATE_DIRECTORY/$token"
  fi
done
