# The file from which `corral doctor` learns the agents' allowances.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };

  inventory = {
    list_denied = [
      "${pkgs.iproute2}/bin/ip"
      "netns"
      "exec"
      cfg.namespace.name
      "${pkgs.nftables}/bin/nft"
    ]
    ++ lib.splitString " " "--json list set inet cowboy denied";
    options = lib.listToAttrs (
      map (relay: lib.nameValuePair "127.0.0.1:${toString relay.port}" relay.option) derived.guarded
    );
    services = map (service: { inherit (service) address name port; }) (
      lib.filter (service: service.users != [ ]) derived.hostServices
    );
    key_files = lib.unique (map (proxy: proxy.api.keyFile) derived.apis);
  };
in
{
  config = lib.mkIf (cfg.enable && derived.hasAllowances) {
    environment.etc."cowboy/allowances.json".text = builtins.toJSON inventory + "\n";
  };
}
