# The whole chain, with an isolated ACP agent whose project is on a mock GitHub.
{ pkgs, ... }:
let
  python = "${pkgs.python3}/bin/python3";
  mockNames = pkgs.writeText "mock-hosts" ''
    127.0.0.1 localhost api.mock.test docs.mock.test git.mock.test other.mock.test
  '';
  # Only the proxies resolve the mocks' names: the runner refuses a host that it knows as private.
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
    ../rooms.nix
    (import ../secret-store.nix {
      names = [
        "api-key"
        "forge-token"
        "wiki-token"
      ];
      units = [
        "corral-api-scout_openai.service"
        "cowboy-runner-scout.service"
        "mock-forge.service"
        "mock-upstream.service"
      ];
    })
  ];

  services = {
    corral.enable = true;
    tamq.users.alice = { };
    cowboy.hostServices.model.port = 11434;
    cowboy.agents.scout = {
      isolate = true;
      path = [ pkgs.curl ];
      credentials.wiki-token = "/run/secrets/wiki-token";
      sandbox.readable = [ "/run/tls.pem" ];
      hostServices = [ "model" ];
      egress = {
        allowedHosts = [ "git.mock.test:9443" ]; # so the project needs no forge_url
        askableHosts = [ "docs.mock.test" ];
      };
      apis.openai = {
        url = "https://api.mock.test/v1";
        keyFile = "/run/secrets/api-key";
        caFile = "/run/tls.pem";
      };
      runner = {
        kind = "acp";
        command = [
          python
          "-IS"
          "${../../unit/runner/turns/stub_agent.py}"
          "claude-agent-acp"
        ];
        projects.shop = {
          path = "/srv/shop";
          environment_script = "${pkgs.writeText "shop-env" "export SHOP_ENV=sourced"}";
          forge = "github";
          follow = "fix";
          tokenFile = "/run/secrets/forge-token";
        };
      };
    };
  };

  systemd.services = {
    # One emulated core starts all services at once. After a timeout, a service would begin again.
    matrix-synapse.serviceConfig.TimeoutStartSec = "15min";
    a2a-bridge.serviceConfig.TimeoutStartSec = "15min";
    corral-api-scout_openai = resolvesMocks;
    corral-egress-scout = resolvesMocks;
    cowboy-runner-scout.environment.SSL_CERT_FILE = "/run/tls.pem";
    mock-upstream = mock "mock" "${../programs/upstream.py}";
    mock-forge = mock "forge" (toString [
      "${../programs/forge.py}"
      "${../../harness/forge/rate_limiter.py}"
      "${../../harness/forge/mock_comments.py}"
      "${../../harness/forge/mock_server.py}"
      "${../../harness/forge/issue_links.py}"
      "${../../harness/forge/github_mock.py}"
    ]);
  };

  environment.systemPackages = [ pkgs.git ];
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
