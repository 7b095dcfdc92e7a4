# Options for an agent's network access: allowed host names, host services and API proxies.
{ lib, pkgs, ... }:
let
  inherit (lib) mkOption types;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  providers = lib.importJSON ../../python/corral/runner/vendors/providers.json;
  credentials = import ./credentials.nix { inherit lib; };
  headerName = types.strMatching "[A-Za-z0-9-]+";
  variable = types.nullOr (types.strMatching "[A-Za-z_][A-Za-z0-9_]*");

  # A hash keeps the port stable when other agents are added or removed.
  port =
    key:
    mkOption {
      type = types.ints.between 1024 65535;
      default =
        let
          hash = builtins.substring 0 6 (builtins.hashString "sha256" key);
        in
        21000 + lib.mod (builtins.fromTOML "n = 0x${hash}").n 8000;
      defaultText = lib.literalMD "a port from 21000 to 28999, derived from the name";
      example = 20001;
      description = "Loopback port of the proxy. Set it only to resolve a conflict.";
    };

  api =
    agent: agentOptions:
    { name, config, ... }:
    let
      inherit (optionTypes.urlParts config.url) path;
      known = providers.${name} or { };
      byProvider =
        key: type: fallback: example: description:
        mkOption {
          inherit type example description;
          default = known.${key} or fallback;
          defaultText = lib.literalMD "the provider's, else `${builtins.toJSON fallback}`";
        };
    in
    {
      options = {
        name = optionTypes.checkedName name;
        url = byProvider "url" (types.nullOr optionTypes.httpsUrl) null "https://llm.example/v1" ''
          Base URL of the API. The proxy refuses paths outside it.
        '';
        keyFile = mkOption {
          type = optionTypes.secretPath;
          example = "/run/secrets/anthropic-key";
          description = "File with the API key. Keep it readable by root only.";
        };
        header = byProvider "header" headerName "Authorization" "Api-Key" ''
          Request header for the key. In `Authorization`, the key is sent as a bearer token.
        '';
        forwardCredentials = mkOption {
          type = types.bool;
          default = credentials.isGateway config.url && credentials.mayHaveOwn agentOptions;
          defaultText = lib.literalMD ''
            true if `url` is no provider's, and the agent has secret files or a credential in
            `runner.environment`
          '';
          example = true;
          description = ''
            Whether to forward the agent's own `Authorization`, `X-Api-Key` and `X-Goog-Api-Key`,
            for a gateway that needs one beside `header`. A key in the URL is always forwarded.
          '';
        };
        baseUrlVariable = byProvider "baseUrlVariable" variable null "OPENAI_BASE_URL" ''
          Environment variable that gives `baseUrl` to runs.
        '';
        keyVariable = byProvider "keyVariable" variable null "OPENAI_API_KEY" ''
          Environment variable that gives a dummy key to runs.
        '';
        caFile = mkOption {
          type = types.nullOr types.path;
          default = null;
          example = "/etc/ssl/company-ca.pem";
          description = "CA certificates that verify the API server. Unset: the system's.";
        };
        port = port "${agent}/${name}";
        baseUrl = mkOption {
          type = types.str;
          readOnly = true;
          default = "http://127.0.0.1:${toString config.port}${path}";
          defaultText = lib.literalMD "`http://127.0.0.1:<port>` and the path of `url`";
          description = "URL at which the agent reaches this API.";
        };
      };
    };

  agent =
    { name, config, ... }:
    {
      options = {
        egress = {
          allowedHosts = mkOption {
            type = types.listOf optionTypes.hostPattern;
            default = [ ];
            example = [
              "packages.example.org"
              "*.cdn.example.org"
              "cache.example.org:8443"
            ];
            description = ''
              Host names that runs may reach through `HTTPS_PROXY`, on port 443 unless another is
              given. `*.` matches subdomains at any depth. `corral doctor` lists denied requests.
            '';
          };
          askableHosts = mkOption {
            type = types.listOf optionTypes.hostPattern;
            default = [ ];
            example = [ "*.readthedocs.io" ];
            description = ''
              With `isolate`, the host names that a person can allow for one conversation. Whoever
              controls such a name's DNS can point it at a private address, including this host's.
            '';
          };
          port = port name;
        };
        hostServices = mkOption {
          type = types.listOf types.str;
          default = [ ];
          example = [ "ollama" ];
          description = "Entries of `services.cowboy.hostServices` that runs may reach.";
        };
        apis = mkOption {
          type = types.attrsOf (types.submodule (api name config));
          default = { };
          example.anthropic.keyFile = "/run/secrets/anthropic-key";
          description = ''
            APIs that runs call through a reverse proxy, which adds the key. Runs get only a base
            URL and a dummy key. The providers `anthropic`, `gemini` and `openai` need only
            `keyFile`.
          '';
        };
      };
    };

  hostService =
    { name, ... }:
    {
      options = {
        name = optionTypes.checkedName name;
        address = mkOption {
          type = optionTypes.ipv4Address;
          default = "127.0.0.1";
          example = "192.0.2.30";
          description = "Address at which the host reaches the service.";
        };
        port = mkOption {
          type = types.ints.between 1 65535;
          example = 11434;
          description = "TCP port of the service. Agents reach it at `127.0.0.1` on the same port.";
        };
      };
    };
in
{
  options.services.cowboy = {
    agents = mkOption { type = types.attrsOf (types.submodule agent); };
    hostServices = mkOption {
      type = types.attrsOf (types.submodule hostService);
      default = { };
      example.ollama.port = 11434;
      description = "TCP services outside the namespace that agents can list in `hostServices`.";
    };
    egressProxy.package = lib.mkPackageOption pkgs "tinyproxy" { };
    apiProxy.package = lib.mkPackageOption pkgs "caddy" { };
  };
}
