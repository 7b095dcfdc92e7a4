# Agents on ordinary Matrix accounts. Each assertion's message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.a2a-bridge;
  inherit (import ./derived.nix { inherit lib config; }) accountServers hasAccounts;

  at = path: "services.a2a-bridge.${path}";
  require = assertion: path: text: {
    inherit assertion;
    message = "${at path}: ${text}";
  };

  senders = lib.defaultTo [ ] cfg.settings.allowed_senders;
  accounts = lib.remove null (lib.catAttrs "account" (lib.attrValues cfg.agents));

  agentChecks =
    name: agent:
    let
      option = "agents.${name}.account";
      secrets = lib.remove null [
        agent.accountPasswordFile
        agent.accountTokenFile
      ];
    in
    if agent.account == null then
      [
        (require (!hasAccounts) option "is required; give every agent an account, or none of them")
        (require (hasAccounts || secrets == [ ]) option "is required with a password or token file")
      ]
    else
      [
        (require (lib.length secrets == 1) option
          "needs either accountPasswordFile or accountTokenFile"
        )
        (require (lib.count (one: one == agent.account) accounts == 1) option
          "belongs to another agent too; each needs its own"
        )
        (require (senders ++ agent.allowed_senders != [ ]) "settings.allowed_senders"
          "name the people who may use ${agent.account}; otherwise anybody could"
        )
        (require (!lib.elem agent.account (senders ++ agent.allowed_senders)) option
          "is among the allowed senders; create a second account for the agent, and allow your own"
        )
      ];

  unused = "is not used with accounts, because the bridge is then no appservice";
  servers = lib.unique (accountServers ++ lib.remove null [ cfg.homeserver.domain ]);
  modeChecks = [
    (require (lib.length servers == 1) "agents"
      "all accounts must be on one server, which is homeserver.domain if that is set"
    )
    (require (cfg.asTokenFile == null) "asTokenFile" unused)
    (require (cfg.hsTokenFile == null) "hsTokenFile" unused)
    (require (!config.services.corral.public.enable) "agents"
      "cannot have accounts with services.corral.public, whose agents are ghosts"
    )
  ];
in
{
  config = lib.mkIf cfg.enable {
    assertions =
      lib.concatLists (lib.mapAttrsToList agentChecks cfg.agents)
      ++ lib.optionals hasAccounts modeChecks;

    # The direct chats are then encrypted, and somebody else's server cannot read them.
    services.a2a-bridge.encryption.enable = lib.mkIf hasAccounts (lib.mkDefault true);
  };
}
