# What test_readme_host.py adds to the README's host: a certificate in place of ACME, the secrets,
# Codex and Claude. The test copies their programs and their scripted model to /opt/agents.
{ lib, pkgs, ... }:
let
  certificate = "/var/lib/tls/certificate.pem";
in
{
  imports = [ ./slow-bridge.nix ];

  services = {
    cowboy.agents.smith = {
      runner.preset = "codex";
      runner.projects.shop.path = "/srv/shop";
      path = [
        "/opt/agents/adapter"
        "/opt/agents/node"
      ];
      apis.openai = {
        url = "https://localhost:8099/v1";
        keyFile = "/etc/passwords/openai";
        caFile = certificate;
      };
    };
    cowboy.agents.tailor = {
      runner.preset = "claude";
      runner.environment = {
        CLAUDE_MODEL_CONFIG = builtins.toJSON { modelOverrides.claude-opus-4-8 = "own-model"; };
        NODE_EXTRA_CA_CERTS = certificate;
      };
      path = [
        "/opt/agents/claude"
        "/opt/agents/node"
      ];
      egress.allowedHosts = [ "matrix.example.org" ];
      apis.anthropic = {
        url = "https://localhost:8099";
        keyFile = "/etc/passwords/openai";
        caFile = certificate;
      };
    };
    a2a-bridge.settings.alert_after_s = 20; # longer than the restart of a killed service
    nginx.virtualHosts."matrix.example.org" = {
      enableACME = false;
      sslCertificate = certificate;
      sslCertificateKey = "/var/lib/tls/key.pem";
    };
  };

  # On the quarter hour, this would rightly report the self-signed certificate.
  systemd.services.corral-check-host.startAt = lib.mkForce [ ];

  systemd.services.prepare = rec {
    requiredBy = [
      "nginx.service"
      "corral-rotate.service"
      "corral-users.service"
      "corral-api-smith_openai.service"
      "corral-api-tailor_anthropic.service"
    ];
    before = requiredBy;
    path = [ pkgs.openssl ];
    script = ''
      cd "$STATE_DIRECTORY"
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
        -addext subjectAltName=DNS:localhost,DNS:matrix.example.org \
        -keyout key.pem -out certificate.pem
      chmod a+r ./*
      mkdir -p /var/lib/secrets
      echo alice-password >/var/lib/secrets/alice
    '';
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
      StateDirectory = "tls";
    };
  };

  environment.etc."passwords/openai".text = "the-real-key";
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
