# The file from which `corral doctor` learns what a phone needs of this host.
{ config, lib, ... }:
let
  inherit (config.services) matrix-synapse nginx postgresql;
  cfg = config.services.corral.public;

  # The address at which the doctor reaches a virtual host without leaving the machine.
  describeSite =
    domain:
    let
      site = nginx.virtualHosts.${domain};
      listener = lib.findFirst (one: one.ssl) null site.listen;
      addresses = site.listenAddresses ++ nginx.defaultListenAddresses ++ [ "0.0.0.0" ];
      certificate = lib.defaultTo domain site.useACMEHost;
    in
    {
      inherit domain;
      address = listener.addr or (lib.head addresses);
      port = lib.defaultTo nginx.defaultSSLListenPort listener.port or null;
      tls = site.forceSSL || site.addSSL || site.onlySSL || listener != null;
      acme_unit =
        if site.enableACME || site.useACMEHost != null then
          "acme-order-renew-${certificate}.service"
        else
          null;
    };

  inventory = {
    inherit (matrix-synapse.settings) server_name;
    homeserver = describeSite cfg.domain;
    web_client = if cfg.webClient.enable then describeSite cfg.webClient.domain else null;
    units = lib.optional postgresql.enable "postgresql.service" ++ [
      matrix-synapse.serviceUnit
      "nginx.service"
    ];
  };
in
{
  config = lib.mkIf cfg.enable {
    environment.etc."corral/public.json".text = builtins.toJSON inventory + "\n";
  };
}
