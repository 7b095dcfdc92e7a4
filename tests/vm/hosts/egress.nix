# Two agents with different network allowances. Each runs its prompt as a shell script.
{ lib, pkgs, ... }:
let
  shell = {
    sources.a2a.runner = {
      kind = "exec";
      command = [ "bash" ];
      environment.CURL_CA_BUNDLE = "/run/tls.pem";
    };
    path = [ pkgs.curl ];
  };
  keyFile = "/run/secrets/api-key";
in
{
  imports = lib.singleton (
    import ../secret-store.nix {
      names = [
        "api-key"
        "token"
      ];
      units = [
        "corral-api-a_openai.service"
        "corral-api-a_anthropic.service"
        "cowboy-runner-b.service"
        "mock-upstream.service"
      ];
    }
  );

  services.cowboy = {
    enable = true;
    hostServices.model.port = 11434;
    hostServices.unlisted.port = 8443;
    # The scenario creates a namespace with this address.
    namespace.egress = lib.singleton {
      address = "192.0.2.2";
      port = 8080;
    };
    agents = {
      a = shell // {
        egress.allowedHosts = [
          "a.mock.test"
          "*.cdn.mock.test"
        ];
        hostServices = [ "model" ];
        apis.openai = {
          inherit keyFile;
          url = "https://api.mock.test/v1";
          caFile = "/run/tls.pem";
        };
        # Without caFile, the mock's certificate is not trusted.
        apis.anthropic = {
          inherit keyFile;
          url = "https://api.mock.test";
        };
      };
      b = shell // {
        egress.allowedHosts = [ "b.mock.test" ];
        credentials.token = "/run/secrets/token";
      };
    };
  };

  systemd.services.mock-upstream = {
    wantedBy = [ "multi-user.target" ];
    serviceConfig = {
      ExecStart = "${pkgs.python3}/bin/python3 -I ${../programs/upstream.py}";
      RuntimeDirectory = "mock";
      RuntimeDirectoryMode = "0700";
    };
  };

  environment.systemPackages = [ pkgs.nftables ];
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
