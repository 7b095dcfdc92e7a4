# API keys that the agent never holds: one Caddy per agent and API adds the key to each request.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  inherit (import ../common/option-types.nix { inherit lib; }) urlParts;
  credentials = import ./credentials.nix { inherit lib; };

  forward =
    { api, unit, ... }:
    let
      url = urlParts api.url;
      scheme = lib.optionalString (lib.toLower api.header == "authorization") "Bearer ";
      # Caddy deletes headers after it has set them.
      others = lib.filter (name: lib.toLower name != lib.toLower api.header) credentials.headers;
    in
    {
      match = lib.singleton {
        path = [ "${url.path}/*" ] ++ lib.optional (url.path != "") url.path;
        # Not TRACE, which echoes the request and the key in it.
        method = lib.splitString " " "GET HEAD POST PUT PATCH DELETE";
      };
      handle = lib.singleton {
        handler = "reverse_proxy";
        upstreams = [ { dial = "${url.host}:${url.port}"; } ];
        flush_interval = "10ms";
        # With its own credential, an agent could store data in somebody else's account.
        headers.request.delete = lib.optionals (!api.forwardCredentials) others;
        headers.request.set = {
          Host = [ url.authority ];
          ${api.header} = [ "${scheme}@KEY@" ];
        };
        transport = {
          protocol = "http";
          tls = lib.optionalAttrs (api.caFile != null) {
            root_ca_pem_files = [ "/run/credentials/${unit}.service/ca" ];
          };
        };
      };
    };

  refuse.handle = lib.singleton {
    handler = "static_response";
    status_code = 403;
    body = "The API proxy does not forward this method or path.\n";
  };

  settings = proxy: {
    admin = {
      disabled = true;
      config.persist = false;
    };
    logging.logs.default = {
      level = "ERROR";
      # This logger prints outgoing headers, which include the key.
      exclude = [ "http.handlers.reverse_proxy" ];
      encoder = {
        format = "filter";
        wrap.format = "json";
        fields.request.filter = "delete";
      };
    };
    apps.http = {
      grace_period = "20s";
      servers.api = {
        listen = [ "unix/${proxy.target}" ];
        automatic_https.disable = true;
        routes = [
          (forward proxy)
          refuse
        ];
      };
    };
  };

  files =
    api: { key = api.keyFile; } // lib.optionalAttrs (api.caFile != null) { ca = "${api.caFile}"; };

  units =
    { api, unit, ... }@proxy:
    {
      ${unit} = {
        description = "API proxy ${api.name} of agent ${proxy.agent}";
        wantedBy = [ "multi-user.target" ];
        after = [ "network.target" ];
        startLimitIntervalSec = 0;
        path = [ cfg.apiProxy.package ];
        environment = {
          HOME = "/tmp";
          KEY_FILE = api.keyFile;
          SETTINGS = pkgs.writeText "${unit}.json" (builtins.toJSON (settings proxy));
        };
        script = builtins.readFile ../common/read-secret.sh + builtins.readFile ./api-proxy.sh;
        serviceConfig = import ./hardening.nix // {
          Type = "notify";
          # The socket's default mode differs between Caddy versions.
          ExecStartPost = "${pkgs.coreutils}/bin/chmod 0660 ${proxy.target}";
          Group = "corral-api";
          LoadCredential = lib.mapAttrsToList (name: file: "${name}:${file}") (files api);
          RuntimeDirectory = unit;
          RuntimeDirectoryMode = "0750";
          Restart = "always";
          RestartSec = "1s";
        };
      };
    };

  # assertions.nix reports a missing URL.
  hasUrl = api: api.url != null;
  proxies = lib.filter (proxy: hasUrl proxy.api) derived.apis;

  runner = agent: {
    "cowboy-runner-${agent}".environment = import ./clients.nix { inherit lib; } (
      lib.filterAttrs (_: hasUrl) cfg.agents.${agent}.apis
    );
  };
in
{
  config = lib.mkIf (cfg.enable && proxies != [ ]) {
    users.groups.corral-api = { };
    systemd.services = lib.mkMerge (
      map units proxies ++ map runner (lib.unique (lib.catAttrs "agent" proxies))
    );
    services.corral.watchedSecrets = lib.listToAttrs (
      map (proxy: lib.nameValuePair proxy.unit (lib.attrValues (files proxy.api))) proxies
    );
  };
}
