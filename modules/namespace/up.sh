# shellcheck shell=bash
# Creates or updates the namespace NAMESPACE. It is idempotent, and also runs as the unit's reload.
#
# RULES, HOST_RULES: nftables files for the namespace and for the host.
# ADDRESSES: a file with the host's and the namespace's veth address; blank without egress.
set -euo pipefail

# The first `ip netns add` on a host prepares a directory, and two of them would race.
exec 9>/run/netns.lock
flock 9

# Prints one nftables transaction that replaces the table $1 with the file $2.
replace_table() {
  printf 'table %s\ndelete table %s\n' "$1" "$1"
  cat "$2"
}

has_address() { [[ $(ip "${@:2}") == *" $1/30"* ]]; }

# A killed `ip netns add` leaves a file that is not a namespace.
if ! ip netns exec "$NAMESPACE" ip link show lo >/dev/null 2>&1; then
  if [ -e "/run/netns/$NAMESPACE" ]; then
    ip netns delete "$NAMESPACE"
  fi
  ip netns add "$NAMESPACE"
fi

ip -n "$NAMESPACE" link set lo up
replace_table "inet cowboy" "$RULES" | ip netns exec "$NAMESPACE" nft -f -
replace_table "ip cowboy" "$HOST_RULES" | nft -f -

read -r host inside <"$ADDRESSES"
if [ -z "$host" ]; then
  ip -n "$NAMESPACE" link delete egress 2>/dev/null || true
  exit
fi

if ! has_address "$inside" -n "$NAMESPACE" -brief address ||
  ! has_address "$host" -brief address; then
  ip link delete "$NAMESPACE" 2>/dev/null || true
  ip link add "$NAMESPACE" type veth peer name egress netns "$NAMESPACE"
fi
ip address replace "$host/30" dev "$NAMESPACE"
ip link set "$NAMESPACE" up
ip -n "$NAMESPACE" address replace "$inside/30" dev egress
ip -n "$NAMESPACE" link set egress up
ip -n "$NAMESPACE" route replace default via "$host"
