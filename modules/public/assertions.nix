# Assertions of the public host. Each message starts with the option to change.
{ config, lib, ... }:
let
  inherit (config) services;
  cfg = services.corral.public;
  bridge = services.a2a-bridge;
  synapse = import ../common/synapse.nix { inherit lib config; };

  require = assertion: option: text: {
    inherit assertion;
    message = "services.${option}: ${text}";
  };

  reserved = [
    (lib.defaultTo "a2a-bridge" bridge.settings.sender_localpart)
  ]
  ++ lib.mapAttrsToList (name: agent: lib.defaultTo name agent.localpart) bridge.agents;

  userChecks = name: [
    (require (builtins.match "[a-z][a-z0-9._=-]{0,63}" name != null) "corral.public.users.${name}"
      "must be 1 to 64 of a-z, 0-9 and ._=- and begin with a letter"
    )
    (require (!lib.elem name reserved) "corral.public.users.${name}"
      "is the localpart of an agent or of the bridge"
    )
  ];

  # Without a default server, nginx gives requests for unknown names to its first virtual host.
  sites = services.nginx.virtualHosts;
  ours = [ cfg.domain ] ++ lib.optional cfg.webClient.enable cfg.webClient.domain;
  others = lib.attrNames (removeAttrs sites ours);
  takesDefault =
    others != [ ]
    && lib.elem (lib.head (lib.attrNames sites)) ours
    && !lib.any (site: site.default) (lib.attrValues sites);

  webServers = lib.filter (name: services.${name}.enable or false) [
    "caddy"
    "httpd"
    "traefik"
  ];
in
{
  config.warnings = lib.mkIf cfg.enable (
    lib.optional takesDefault (
      "services.nginx.virtualHosts.\"${lib.head others}\".default: set it to true if that site "
      + "should answer requests for other names; they now reach services.corral.public"
    )
    ++ map (
      name:
      "services.${name}: services.corral.public runs nginx, which needs other ports than this "
      + "server; see services.nginx.defaultHTTPListenPort and defaultSSLListenPort"
    ) webServers
  );

  config.assertions = lib.mkIf cfg.enable (
    [
      (require services.matrix-synapse.enable "matrix-synapse.enable"
        "is required by services.corral.public"
      )
      (require (synapse.url != null && synapse.listener.x_forwarded or true)
        "matrix-synapse.settings.listeners"
        "nginx needs a TCP client listener with tls = false and x_forwarded = true"
      )
      (require (!cfg.webClient.enable || cfg.webClient.domain != cfg.domain)
        "corral.public.webClient.domain"
        "must differ from services.corral.public.domain"
      )
      (require (cfg.users == { } || bridge.enable) "corral.public.users"
        "requires the bridge; set services.corral.enable"
      )
    ]
    ++ lib.concatMap userChecks (lib.attrNames cfg.users)
  );
}
