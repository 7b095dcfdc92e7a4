# The options of nginx and ACME that the public host sets or reads. Their units are not here.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  option = type: default: mkOption { inherit type default; };
  optional = type: option (types.nullOr type) null;
  named = options: option (types.attrsOf (types.submodule { inherit options; })) { };
  extraConfig = option types.lines "";
in
{
  options.security.acme.acceptTerms = option types.bool false;

  options.services.nginx = {
    enable = option types.bool false;
    defaultHTTPListenPort = option types.port 80;
    defaultSSLListenPort = option types.port 443;
    defaultListenAddresses = mkOption {
      type = types.listOf types.str;
      default = [ "0.0.0.0" ];
      defaultText = lib.literalMD "derived from other options";
    };
    virtualHosts = named {
      inherit extraConfig;
      default = option types.bool false;
      listen = option (types.listOf (
        types.submodule {
          options = {
            addr = mkOption { type = types.str; };
            port = optional types.port;
            ssl = option types.bool false;
          };
        }
      )) [ ];
      listenAddresses = option (types.listOf types.str) [ ];
      addSSL = option types.bool false;
      onlySSL = option types.bool false;
      useACMEHost = optional types.str;
      enableACME = option types.bool false;
      forceSSL = option types.bool false;
      sslCertificate = mkOption { type = types.path; };
      sslCertificateKey = mkOption { type = types.path; };
      serverAliases = option (types.listOf types.str) [ ];
      root = optional types.path;
      locations = named {
        inherit extraConfig;
        alias = optional types.path;
        proxyPass = optional types.str;
        recommendedProxySettings = option types.bool false;
        return = optional (types.either types.str types.int);
      };
    };
  };
}
