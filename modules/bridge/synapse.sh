# shellcheck shell=bash
# Keeps Synapse's COPY of the registration equal to the CURRENT one.
#
# ACTION=copy runs before Synapse starts. Without a current registration, the last copy stays.
# ACTION=restart runs after the registration is written, and restarts Synapse if it differs.
set -euo pipefail
umask 0077

random_token() { head -c 32 /dev/urandom | sha256sum | cut -d ' ' -f 1; }

# Synapse refuses to start without the file. This registration has no URL and no ghosts.
placeholder() {
  printf '{"id": "corral-pending", "sender_localpart": "corral-pending", "url": null, '
  printf '"as_token": "%s", "hs_token": "%s", "namespaces": {}}' "$(random_token)" "$(random_token)"
}

differs() { [ ! -f "$COPY" ] || [ "$(<"$COPY")" != "$wanted" ]; }

if ! wanted=$(cat "$CURRENT"); then
  echo "the bridge has no current registration; see journalctl -u a2a-bridge-registration" >&2
  [ ! -s "$COPY" ] || exit 0
  wanted=$(placeholder)
fi
differs || exit 0

if [ "$ACTION" = restart ]; then
  exec systemctl --no-block try-restart matrix-synapse.service
fi
printf '%s\n' "$wanted" >"$COPY.new"
sync "$COPY.new"
mv "$COPY.new" "$COPY"
