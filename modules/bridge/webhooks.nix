# Webhooks, and the socket on which they wait while the bridge restarts.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ../common/settings-options.nix { inherit lib; }) optionsOf schemas;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  cfg = config.services.a2a-bridge;
  derived = import ./derived.nix { inherit lib config; };

  hook.options = optionsOf schemas.webhook { room.nixType = types.strMatching "[!#@].+"; } // {
    secretFile = mkOption {
      type = optionTypes.secretPath;
      example = "/run/secrets/alerts-token";
      description = ''
        File with the secret or token, at least 16 characters. The bridge gets it as a credential.
      '';
    };
  };

  socket = "${derived.unit}.socket";
in
{
  options.services.a2a-bridge.webhooks = mkOption {
    type = types.attrsOf (types.submodule hook);
    default = { };
    example.alerts = {
      agent = "scout";
      room = "@alice:example.org";
      prompt = "Triage this alert.";
      auth = "bearer";
      secretFile = "/run/secrets/alerts-token";
    };
    description = ''
      Webhooks, which send an HTTP POST to an agent and post its reply. With
      `services.corral.public`, each is at `https://DOMAIN/hooks/NAME`.
    '';
  };

  config = lib.mkIf (cfg.enable && cfg.webhooks != { } && !derived.isSecondWorker) {
    # Forges never retry a delivery.
    systemd.sockets.${derived.unit} = {
      description = "Webhooks of the bridge";
      wantedBy = [ "sockets.target" ];
      listenStreams = [ derived.webhookAddress ];
      socketConfig.FreeBind = true;
    };
    systemd.services.${derived.unit} = {
      requires = [ socket ];
      after = [ socket ];
      # A stop during a switch would close the socket too.
      stopIfChanged = false;
    };
  };
}
