# shellcheck shell=bash
# Adds the localparts in BRIDGE_CONFIG to the list in BRIDGE_FORMER_GHOSTS_FILE. A removed agent's
# ghost stays in the registration, because the homeserver would otherwise hide its rooms.
set -euo pipefail

ghosts=$BRIDGE_FORMER_GHOSTS_FILE
known=("$BRIDGE_CONFIG")
[ ! -e "$ghosts" ] || known+=("$ghosts")
rm -f "$ghosts.new"
jq --slurp '[.[0].agents | to_entries[] | .value.localpart // .key]
  + .[0].former_ghosts + .[1] | unique' "${known[@]}" >"$ghosts.new"
sync "$ghosts.new"
mv -f "$ghosts.new" "$ghosts"
