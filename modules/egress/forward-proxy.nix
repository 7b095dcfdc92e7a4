# Egress by host name: one tinyproxy per agent, which tunnels only to that agent's allowed hosts.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  each = f: lib.mkMerge (map f derived.proxies);

  # Only the target of a CONNECT request has the form host:port, so plain HTTP never matches.
  pattern =
    host:
    let
      escaped = lib.replaceStrings [ "." "*" ] [ "[.]" "[a-z0-9][a-z0-9.-]*" ] (lib.toLower host);
    in
    "^${escaped}${lib.optionalString (!lib.hasInfix ":" host) ":443"}$\n";
  filter = proxy: lib.concatMapStrings pattern proxy.allowedHosts;
  filterFile = proxy: "cowboy/${proxy.agent}/egress.filter";

  settings =
    proxy:
    pkgs.writeText "${proxy.unit}.conf" ''
      Listen ${derived.proxyAddress}
      Port ${toString proxy.port}
      Timeout 3600
      MaxClients 256
      LogLevel Notice
      Filter "/etc/${filterFile proxy}"
      FilterURLs On
      FilterDefaultDeny Yes
    '';

  environment =
    proxy:
    lib.genAttrs [ "HTTPS_PROXY" "https_proxy" "YARN_HTTPS_PROXY" ] (
      _: "http://127.0.0.1:${toString proxy.port}"
    )
    // lib.genAttrs [ "NO_PROXY" "no_proxy" ] (_: "127.0.0.1,localhost")
    // {
      NODE_USE_ENV_PROXY = "1";
    };

  units = proxy: {
    "cowboy-runner-${proxy.agent}" = {
      after = [ "${proxy.unit}.service" ];
      environment = environment proxy;
    };
    ${proxy.unit} = {
      description = "Egress proxy of agent ${proxy.agent}";
      wantedBy = [ "multi-user.target" ];
      after = [ "network.target" ];
      startLimitIntervalSec = 0;
      reloadTriggers = [ (filter proxy) ];
      reload = ''kill -USR1 "$MAINPID"'';
      serviceConfig = import ./hardening.nix // {
        Type = "exec";
        ExecStart = "${lib.getExe' cfg.egressProxy.package "tinyproxy"} -d -c ${settings proxy}";
        Restart = "always";
        RestartSec = "1s";
      };
    };
  };
in
{
  config = lib.mkIf cfg.enable {
    environment.etc = each (proxy: {
      ${filterFile proxy}.text = filter proxy;
    });
    systemd.services = each units;
  };
}
