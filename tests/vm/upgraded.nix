# A public host with a webhook and a schedule. It uses only options that release 0.3 has.
{ pkgs, ... }:
let
  chat = {
    agent = "scout";
    room = "@alice:localhost";
  };
in
{
  imports = [ ./slow-bridge.nix ];

  services = {
    corral.enable = true;
    corral.public = {
      enable = true;
      domain = "localhost";
      users.alice.passwordFile = "/etc/passwords/alice";
    };
    cowboy.agents.scout.runner = {
      kind = "exec";
      command = [
        "tr"
        "a-z"
        "A-Z"
      ];
    };
    a2a-bridge = {
      settings.schedule_interval_min_s = 1;
      webhooks.ci = chat // {
        prompt = "Triage.";
        auth = "bearer";
        secretFile = "/etc/passwords/ci";
      };
      schedules.yearly = chat // {
        when = "cron 0 0 29 2 *";
        prompt = "Report.";
      };
    };
    nginx.virtualHosts.localhost = {
      enableACME = false;
      sslCertificate = "/var/lib/tls/certificate.pem";
      sslCertificateKey = "/var/lib/tls/key.pem";
    };
  };

  systemd.services.certificate = {
    requiredBy = [ "nginx.service" ];
    before = [ "nginx.service" ];
    path = [ pkgs.openssl ];
    script = ''
      cd "$STATE_DIRECTORY"
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
        -addext subjectAltName=DNS:localhost -keyout key.pem -out certificate.pem
      chmod a+r ./*
    '';
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
      StateDirectory = "tls";
    };
  };

  environment.etc = {
    "passwords/alice".text = "alice-password";
    "passwords/ci".text = "the-token-of-the-builds";
  };
  networking.hostName = "machine";
  system.stateVersion = "26.05";
}
