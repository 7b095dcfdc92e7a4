# A public host. The scenario issues its certificate, and then starts nginx.
{ lib, ... }:
let
  shout.runner = {
    kind = "exec";
    command = [
      "tr"
      "a-z"
      "A-Z"
    ];
  };
in
{
  imports = [ ../../slow-bridge.nix ];

  services = {
    corral = {
      enable = true;
      public = {
        enable = true;
        domain = "server";
        users = {
          alice.passwordFile = "/etc/passwords/alice";
          bob.passwordFile = "/etc/passwords/bob";
        };
      };
    };
    cowboy.agents = {
      scout = shout;
      smith = shout;
    };
    a2a-bridge.agents.smith.allowed_senders = [ "@alice:server" ];
    a2a-bridge.webhooks.alerts = {
      agent = "smith";
      room = "@alice:server";
      prompt = "Triage.";
      auth = "bearer";
      secretFile = "/etc/passwords/alerts";
    };
    postgresql.settings.port = 5433;

    nginx.virtualHosts.server = {
      enableACME = false;
      sslCertificate = "/run/tls/certificate.pem";
      sslCertificateKey = "/run/tls/key.pem";
    };
  };
  systemd.services.nginx.wantedBy = lib.mkForce [ ];

  environment.etc = {
    "passwords/alice".text = "alice's pässword\n";
    "passwords/bob".text = "bob";
    "passwords/alerts".text = "the-token-of-the-alerts";
  };
  networking.hostName = "server";
  system.stateVersion = "26.11";
}
