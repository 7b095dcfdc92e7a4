# nginx on the Debian guest, from the options of nixpkgs' module. ACME is not imitated: a virtual
# host without a certificate of its own is left out.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.services) nginx;
  port = toString nginx.defaultSSLListenPort;
  directive = name: value: lib.optionalString (value != null) "${name} ${toString value};";

  location = path: options: ''
    location ${path} {
      ${directive "proxy_pass" options.proxyPass}
      ${directive "alias" options.alias}
      ${directive "return" options.return}
      ${options.extraConfig}
    }
  '';
  server = name: host: ''
    server {
      listen ${port} ssl ${lib.optionalString host.default "default_server"};
      server_name ${name};
      ssl_certificate ${host.sslCertificate};
      ssl_certificate_key ${host.sslCertificateKey};
      ${directive "root" host.root}
      ${lib.concatStrings (lib.mapAttrsToList location host.locations)}
      ${host.extraConfig}
    }
  '';
  hosts = lib.filterAttrs (_: host: !host.enableACME) nginx.virtualHosts;

  configFile = pkgs.writeText "nginx.conf" ''
    daemon off;
    error_log stderr;
    pid /run/nginx/nginx.pid;
    user nginx nginx;
    events { }
    http {
      access_log off;
      ${lib.concatStrings (lib.mapAttrsToList server hosts)}
    }
  '';
in
{
  config = lib.mkIf nginx.enable {
    users.users.nginx = {
      isSystemUser = true;
      group = "nginx";
    };
    users.groups.nginx = { };

    systemd.services.nginx = {
      description = "Nginx Web Server";
      wantedBy = [ "multi-user.target" ];
      after = [ "network.target" ];
      serviceConfig = {
        ExecStart = "${pkgs.nginx}/bin/nginx -c ${configFile}";
        Restart = "always";
        RuntimeDirectory = "nginx";
        StateDirectory = "nginx";
      };
    };
  };
}
