# Webhooks, and the socket on which they wait while the bridge restarts.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ../common/settings-options.nix { inherit lib; }) setting count time;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  cfg = config.services.a2a-bridge;
  derived = import ./derived.nix { inherit lib config; };

  required =
    type: example: description:
    mkOption { inherit type example description; };

  hook.options = {
    agent = required types.str "scout" "The agent that gets each delivery.";
    room = required (types.strMatching "[!#@].+") "#ops:example.org" ''
      Id or alias of a room that the agent has joined, or a user id for their direct chat.
    '';
    prompt = required types.str "Triage this alert." "The request that precedes each payload.";
    auth = required (types.enum [
      "standard"
      "github"
      "gitea"
      "bearer"
    ]) "bearer" "How the sender proves that it knows the secret.";
    secretFile = required optionTypes.secretPath "/run/secrets/alerts-token" ''
      File with the secret or token, at least 16 characters. The bridge gets it as a credential.
    '';
    events = setting (types.listOf types.str) [ "issues.opened" ] ''
      Event types that run. `*` is a wildcard. Unset: all but `ping`.
    '';
    approver = setting types.str "@alice:example.org" ''
      The user who answers the agent's questions. Unset: they are denied.
    '';
    isolated = setting types.bool false ''
      Whether each delivery gets a new conversation instead of the room's. Unset: true.
    '';
    quiet = setting types.bool true "Whether to post nothing if there is nothing to report.";
    body_max_bytes = count 65536 "Largest payload.";
    rate_per_min = time 10 "Rate limit of accepted deliveries. 0: no limit.";
    burst = count 10 "Burst size of that rate limit.";
    deduplicate_s = time 60 "How long the same body is a redelivery, unless its id can be trusted.";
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
