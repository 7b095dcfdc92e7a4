# The providers' credential headers, and whether an operator may have an agent send one.
{ lib }:
let
  providers = lib.attrValues (lib.importJSON ../../python/corral/runner/vendors/providers.json);
  inherit (import ../common/option-types.nix { inherit lib; }) urlParts;

  headers = lib.unique (
    lib.concatMap (provider: [ provider.header ] ++ lib.attrValues provider.otherKeys) providers
  );
  variables = lib.concatMap (
    provider: [ provider.keyVariable ] ++ lib.attrNames provider.otherKeys
  ) providers;

  namesHeader =
    text:
    let
      words = builtins.split "[^a-z0-9-]+" (lib.toLower text);
    in
    lib.any (header: lib.elem (lib.toLower header) words) headers;

  setsCredential =
    options:
    let
      given = options.runner.environment or null;
      environment = lib.optionalAttrs (given != null) given;
    in
    lib.any (name: environment ? ${name}) variables
    || lib.any namesHeader (lib.attrValues environment);

  host = url: lib.toLower (urlParts url).host;
in
{
  inherit headers;
  isGateway = url: url != null && !lib.any (provider: host provider.url == host url) providers;
  # Evaluation cannot read the secret files.
  mayHaveOwn =
    agent:
    agent.environmentFiles != [ ]
    || agent.credentials != { }
    || lib.any setsCredential ([ agent ] ++ lib.attrValues agent.sources);
}
