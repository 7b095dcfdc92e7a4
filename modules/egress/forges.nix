# The hosts that a project's token opens to the agent's runner. Its sandboxes get none of them.
{ lib }:
let
  label = "[a-z0-9][a-z0-9-]*";
  webRoot = "(https?)://(${label}([.]${label})*)(:([1-9][0-9]{0,4}))?(/[^?#@]*)?";

  # GitHub redirects to these for the logs of checks, for uploads and for Git LFS.
  githubStorage = [
    "*.githubusercontent.com"
    "*.blob.core.windows.net"
    "github-cloud.s3.amazonaws.com"
    "github-production-user-asset-6210df.s3.amazonaws.com"
  ];

  # A forge's other hosts. Most servers have their API, logs and uploads at their own address.
  othersOf =
    kind: name: host:
    if host == "github.com" then
      [
        "api.github.com"
        "lfs.github.com"
      ]
      ++ githubStorage
    else if host == "gitlab.com" then
      [
        "cdn.artifacts.gitlab-static.net"
        "storage.googleapis.com"
      ]
    else if lib.hasSuffix ".ghe.com" name then
      [ "*.${name}" ] ++ githubStorage
    else
      lib.optional (kind == "github") "media.${host}"; # with subdomain isolation
in
rec {
  # The project's `forge_url`, which is GitHub's by default. Another kind of forge has no default.
  urlOf =
    project:
    if lib.defaultTo "" project.forge_url != "" then
      project.forge_url
    else if lib.defaultTo "github" project.forge == "github" then
      "https://github.com"
    else
      null;

  # The project's forge, or null if it has no valid address. `host` has the form of `allowedHosts`.
  locate =
    project:
    let
      parts = builtins.match webRoot (lib.toLower (toString (urlOf project)));
      name = lib.elemAt parts 1;
      schemePort = if lib.head parts == "https" then "443" else "80";
      port = lib.toInt (lib.defaultTo schemePort (lib.elemAt parts 4));
      host = if port == 443 then name else "${name}:${toString port}";
      isLocal = name == "localhost" || name == "127.0.0.1";
    in
    if parts == null || port > 65535 then
      null
    else
      {
        inherit host isLocal port;
        # Nothing asks a proxy for the loopback interface, so a local forge gets a relay.
        proxied = lib.optionals (!isLocal) ([ host ] ++ othersOf project.forge name host);
      };
}
