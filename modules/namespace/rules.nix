# nftables rules: `inside` for the namespace, and `host` for forwarding on the host.
{ lib, cfg }:
let
  inherit (cfg.namespace) egress name;
  inherit (import ../egress/derived.nix { inherit lib cfg; }) relays;
  lines = lib.concatMapStrings (rule: "    ${rule}\n");

  allow = entry: "ip daddr ${entry.address} ${entry.protocol} dport ${toString entry.port} accept";
  responses = lib.optional (egress != [ ]) "ct state established,related accept";

  # Only the first packet of a connection is checked, because later ones may have no owner.
  guard =
    relay:
    let
      connect = "oif lo tcp dport ${toString relay.port} tcp flags & (syn | ack) == syn";
    in
    map (user: ''${connect} meta skuid "${user}" accept'') relay.users
    ++ [ "${connect} reject with tcp reset" ];

  output = lib.concatMap guard relays ++ [ "oif lo accept" ] ++ responses ++ map allow egress;
in
{
  inside = ''
    table inet cowboy {
      chain input {
        type filter hook input priority 0; policy drop;
        iif lo accept
    ${lines responses}  }
      chain forward {
        type filter hook forward priority 0; policy drop;
      }
      chain output {
        type filter hook output priority 0; policy drop;
    ${lines output}  }
    }
  '';

  host = lib.optionalString (egress != [ ] && cfg.namespace.restrictForwarding) ''
    table ip cowboy {
      chain forward {
        type filter hook forward priority 0; policy drop;
        iifname "${name}" accept
        oifname "${name}" ct state established,related accept
      }
    }
  '';
}
