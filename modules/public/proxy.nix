# nginx in front of Synapse, and the web client. Other modules can add locations to either host.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  inherit (config.services) nginx;
  inherit (config.services.matrix-synapse) settings;
  cfg = config.services.corral.public;
  synapse = import ../common/synapse.nix { inherit lib config; };
  bridge = config.services.a2a-bridge;
  inherit (import ../bridge/derived.nix { inherit lib config; }) webhookAddress;
  inherit (import ./derived.nix { inherit lib config options; }) closesFederation ownSynapse;

  # A virtual host that exists already keeps its certificate and its choice of ports.
  withTls =
    site:
    { config, options, ... }:
    {
      config = site // {
        enableACME = lib.mkDefault (
          config.useACMEHost == null && !options.sslCertificate.isDefined
        );
        forceSSL = lib.mkDefault (!config.addSSL && !config.onlySSL);
      };
    };

  prefixes = [
    "/.well-known/matrix/client"
    "/_matrix/client/"
    "/_matrix/media/"
    "/_matrix/static/"
    "/_synapse/client/"
  ]
  ++ lib.optionals cfg.federation.enable [
    "/_matrix/federation/"
    "/_matrix/key/"
  ];

  # nginx picks a location by the normalised path, but forwards the original one, so that is checked
  # too. Synapse rate-limits logins by the first forwarded address, so a client's own header is
  # dropped. Old clients put their token into the URL, so there is no access log.
  forward = prefix: {
    proxyPass = synapse.url;
    recommendedProxySettings = false;
    extraConfig = ''
      if ($request_uri !~ "^${lib.escapeRegex prefix}") { return 404; }
      proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $remote_addr;
      proxy_set_header X-Forwarded-Proto $scheme;
      proxy_http_version 1.1;
      proxy_read_timeout 10m;
      client_max_body_size ${settings.max_upload_size};
      access_log off;
    '';
  };

  unrecognized = {
    return = "404 '${
      builtins.toJSON {
        errcode = "M_UNRECOGNIZED";
        error = "Unrecognized request";
      }
    }'";
    extraConfig = "default_type application/json;";
  };
  # The operator may forward more of their own Synapse, such as `/_matrix` as in the NixOS manual.
  closedPrefixes =
    if ownSynapse then
      lib.optionals closesFederation [
        "/_matrix/federation/"
        "/_matrix/key/"
      ]
    else
      [
        "/_matrix/"
        "/_synapse/"
      ];

  # There, the operator's location replaces ours. Merged, they could repeat a directive.
  yielding = if ownSynapse then lib.mkDefault else lib.id;

  homeserver.locations =
    lib.genAttrs prefixes (prefix: yielding (forward prefix))
    // lib.genAttrs closedPrefixes (_: yielding unrecognized)
    // {
      # The bridge applies each hook's own size limit, and counts what it refuses.
      "/hooks/" = lib.mkIf (bridge.enable && bridge.webhooks != { }) {
        proxyPass = "http://${webhookAddress}";
        recommendedProxySettings = false;
        extraConfig = ''
          proxy_http_version 1.1;
          client_max_body_size 25m;
        '';
      };
      "= /" = lib.mkIf cfg.webClient.enable {
        return = lib.mkDefault "302 https://${cfg.webClient.domain}/";
      };
      "= /.well-known/matrix/server" = lib.mkIf cfg.federation.enable (yielding {
        return = "200 '${builtins.toJSON { "m.server" = "${cfg.domain}:443"; }}'";
        extraConfig = "default_type application/json;";
      });
    };

  clientSettings = lib.recursiveUpdate {
    default_server_config."m.homeserver" = {
      base_url = settings.public_baseurl;
      inherit (settings) server_name;
    };
    disable_custom_urls = true;
    disable_guests = true;
    setting_defaults."UIFeature.registration" = cfg.registration.enable;
  } cfg.webClient.settings;

  webClient = {
    root = cfg.webClient.package;
    locations."= /config.json".alias = pkgs.writeText "config.json" (
      builtins.toJSON clientSettings
    );
    extraConfig = ''
      add_header Cache-Control no-cache;
      add_header Content-Security-Policy "frame-ancestors 'self'";
      add_header X-Content-Type-Options nosniff;
    '';
  };
in
{
  config = lib.mkIf cfg.enable {
    services.nginx = {
      enable = true;
      virtualHosts = lib.mkMerge [
        { ${cfg.domain} = withTls homeserver; }
        (lib.mkIf cfg.webClient.enable { ${cfg.webClient.domain} = withTls webClient; })
      ];
    };

    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall [
      nginx.defaultHTTPListenPort
      nginx.defaultSSLListenPort
    ];
  };
}
