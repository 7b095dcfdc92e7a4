# The ledger in this host's PostgreSQL, which systemd restarts after any number of kills.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.a2a-bridge;
  inherit (import ./derived.nix { inherit lib config; }) user;
  inherit (config.systemd.services.postgresql) wants;
  target = "postgresql.target";

  database = import ../common/database.nix {
    inherit lib pkgs;
    name = user;
    owner = user;
    order = lib.mkBefore; # the operator's commands may use the database
  };

  # Priority 75 overrides nixpkgs, and mkForce overrides this.
  restarts.systemd.services.postgresql = {
    unitConfig = {
      # nixpkgs gives up after five starts in ten minutes.
      StartLimitIntervalSec = lib.mkOverride 75 0;
      # The service wants the target, which requires the service. Each failure would queue a start
      # that skips RestartSec, and a switch would wait for those jobs for ever. So the service
      # starts the target only when it is up.
      Wants = lib.mkOverride 75 (toString (lib.remove target wants));
    };
    serviceConfig = {
      ExecStartPost = [
        "-+${config.systemd.package}/bin/systemctl start --no-block --job-mode=fail ${target}"
      ];
      Restart = lib.mkDefault "always";
      RestartSec = lib.mkDefault "1s";
    };
  };
in
{
  config = lib.mkIf (cfg.enable && cfg.database.createLocally) (
    lib.mkMerge [
      database
      restarts
    ]
  );
}
