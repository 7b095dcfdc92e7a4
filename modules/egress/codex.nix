# Directs Codex to an API proxy; it has no variable for the base URL alone. Two programs are called
# `codex-acp`: the one from npm reads CODEX_CONFIG, and Zed's, which nixpkgs has, reads arguments.
{ lib }:
api:
let
  provider = {
    name = "proxy";
    base_url = api.baseUrl;
    env_key = api.keyVariable;
  };
in
{
  environment.CODEX_CONFIG = builtins.toJSON {
    model_provider = "proxy";
    model_providers.proxy = provider;
  };
  arguments = [
    "--config=model_provider=proxy"
  ]
  ++ lib.mapAttrsToList (key: value: "--config=model_providers.proxy.${key}=${value}") provider;
}
