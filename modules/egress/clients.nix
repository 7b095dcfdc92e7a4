# The environment that directs an agent's runs to its API proxies.
{ lib }:
apis:
let
  providers = lib.importJSON ../../python/corral/runner/vendors/providers.json;
  dummyKey = "corral-dummy-key";

  variables = lib.mapAttrsToList (_: api: {
    # Nix omits an attribute whose name is null.
    ${api.baseUrlVariable} = api.baseUrl;
    ${api.keyVariable} = dummyKey;
  }) apis;

  # Codex has no variable for the base URL alone.
  codex = lib.optional (apis ? openai) {
    CODEX_CONFIG = builtins.toJSON {
      model_provider = "proxy";
      model_providers.proxy = {
        name = "proxy";
        base_url = apis.openai.baseUrl;
        env_key = apis.openai.keyVariable;
      };
    };
  };

  # opencode's base URLs include the API version. Its own provider, the default, is unreachable.
  known = builtins.intersectAttrs providers apis;
  opencode = lib.optional (known != { }) {
    OPENCODE_CONFIG_CONTENT = lib.mkDefault (
      builtins.toJSON {
        disabled_providers = [ "opencode" ];
        provider = lib.mapAttrs' (name: api: {
          inherit (providers.${name}.opencode) name;
          value.options = {
            apiKey = dummyKey;
            baseURL = api.baseUrl + providers.${name}.opencode.path;
          };
        }) known;
      }
    );
  };
in
lib.mkMerge (variables ++ codex ++ opencode)
