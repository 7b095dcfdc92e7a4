# nftables rules: `inside` for the namespace, and `host` for forwarding on the host.
{ lib, cfg }:
let
  inherit (cfg.namespace) egress name;
  inherit (import ../egress/derived.nix { inherit lib cfg; }) guarded hasAllowances;
  lines = lib.concatMapStrings (rule: "    ${rule}\n");

  allow = entry: "ip daddr ${entry.address} ${entry.protocol} dport ${toString entry.port} accept";
  responses = lib.optional (egress != [ ]) "ct state established,related accept";

  # Only the first packet of a connection is checked, because later ones may have no owner.
  connects = "tcp flags & (syn | ack) == syn";

  # Only the relay's own address is accepted: another agent could listen on [::1] at that port.
  guard =
    relay:
    let
      match = "tcp dport ${toString relay.port} ${connects}";
    in
    map (user: ''ip daddr 127.0.0.1 ${match} meta skuid "${user}" accept'') relay.users
    ++ [ "oif lo ${match} goto deny" ];

  output =
    lib.concatMap guard guarded
    ++ [ "oif lo accept" ]
    ++ responses
    ++ map allow egress
    ++ lib.optional (egress != [ ]) "${connects} goto deny";

  # `corral doctor` lists this set.
  deny = lib.optionalString hasAllowances ''
    table inet cowboy {
      set denied {
        typeof meta skuid . ip daddr . tcp dport; flags dynamic, timeout; timeout 24h; size 1024;
      }
      chain deny {
        update @denied { meta skuid . ip daddr . tcp dport }
        reject with tcp reset
      }
    }
  '';
in
{
  inside = ''
    ${deny}table inet cowboy {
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
