# The template `pull-requests`, with a mock GitHub, a stub model, and a stub in place of Claude.
{ lib, pkgs, ... }:
let
  python = "${pkgs.python3}/bin/python3";
  adapter = pkgs.writeShellScriptBin "claude-agent-acp" ''
    exec ${python} -I ${../programs/model_agent.py}
  '';
  mockNames = pkgs.writeText "mock-hosts" ''
    127.0.0.1 localhost api.mock.test git.mock.test
  '';
  resolvesMocks.serviceConfig = {
    BindReadOnlyPaths = [ "${mockNames}:/etc/hosts" ];
    InaccessiblePaths = [ "-/run/nscd" ];
  };
  mock = directory: arguments: {
    wantedBy = [ "multi-user.target" ];
    path = [ pkgs.git ];
    serviceConfig = {
      ExecStart = "${python} -I ${arguments}";
      RuntimeDirectory = directory;
      RuntimeDirectoryMode = "0700";
    };
  };
in
{
  imports = [
    ../../../examples/templates/pull-requests/corral.nix
    ../slow-bridge.nix
    (import ../secret-store.nix {
      names = [
        "anthropic-key"
        "forge-token"
      ];
      units = [
        "template-secrets.service"
        "mock-forge.service"
        "mock-model.service"
      ];
    })
  ];

  services = {
    corral.public.domain = lib.mkForce "corral.test";
    a2a-bridge.settings.operator = lib.mkForce "@alice:corral.test";
    nginx.virtualHosts."corral.test" = {
      enableACME = false;
      sslCertificate = "/run/tls.pem";
      sslCertificateKey = "/run/secrets/tls.key";
    };
    cowboy.agents.claude = {
      path = lib.mkForce [
        adapter
        pkgs.curl
      ];
      sandbox.readable = [ "/run/tls.pem" ];
      apis.anthropic = {
        url = "https://api.mock.test";
        caFile = "/run/tls.pem";
      };
      runner.projects.shop = {
        forge = "github";
        forge_url = "https://git.mock.test:9443";
      };
    };
  };

  systemd.services = {
    nginx.wantedBy = lib.mkForce [ ]; # the scenario talks to Synapse itself
    # One emulated core starts all services at once. After a timeout, a service would begin again.
    matrix-synapse.serviceConfig.TimeoutStartSec = "15min";
    a2a-bridge.serviceConfig.TimeoutStartSec = "15min";
    corral-api-claude_anthropic = resolvesMocks;
    corral-egress-claude = resolvesMocks;
    cowboy-runner-claude.environment.SSL_CERT_FILE = "/run/tls.pem";
    mock-model = mock "model" "${../programs/model.py}";
    mock-forge = mock "forge" (toString [
      "${../programs/forge.py}"
      "${../../harness/forge/rate_limiter.py}"
      "${../../harness/forge/mock_comments.py}"
      "${../../harness/forge/mock_server.py}"
      "${../../harness/forge/issue_links.py}"
      "${../../harness/forge/github_mock.py}"
    ]);

    # The files that the how-to page has the operator create.
    template-secrets = rec {
      requiredBy = [
        "corral-api-claude_anthropic.service"
        "corral-users.service"
        "cowboy-runner-claude.service"
      ];
      before = requiredBy ++ [ "corral-rotate.service" ];
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
      };
      script = ''
        install -d -m 700 /var/lib/secrets
        echo dummy-password >/var/lib/secrets/alice
        cp /run/secrets/anthropic-key /var/lib/secrets/anthropic-key
        cp /run/secrets/forge-token /var/lib/secrets/shop-token
      '';
    };
  };

  environment.systemPackages = [ pkgs.git ];
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
