# An ACP agent whose projects belong to ann. Both are in the group dev, and eve is not.
{ pkgs, ... }:
{
  services.cowboy = {
    enable = true;
    agents.scout = {
      path = [ (pkgs.writeShellScriptBin "own-tool" "echo found") ];
      credentials.git-token = "/etc/git-token";
    };
    agents.scout.sources.a2a.runner = {
      kind = "acp";
      command = [
        "${pkgs.python3}/bin/python3"
        "-IS"
        "${../../unit/runner/turns/stub_agent.py}"
      ];
      environment.GIT_CONFIG_GLOBAL = "${pkgs.writeText "scout-gitconfig" ''
        [credential "https://127.0.0.1:1"]
        username = scout
        helper = "!f() { echo password=$(cat $CREDENTIALS_DIRECTORY/git-token); }; f"
      ''}";
      projects = {
        shop.path = "/srv/shop";
        private.path = "/srv/private";
        team.path = "/srv/team";
        bare.path = "/srv/bare #1.git/";
        plain.path = "/srv/plain";
        wiki = {
          path = "/srv/wiki";
          checkout = "shared";
        };
      };
    };
  };

  users.users = {
    ann.isNormalUser = true;
    eve.isNormalUser = true;
  };
  users.groups.dev.members = [
    "ann"
    "scout"
  ];

  environment.etc.git-token.text = "dummy-token-0123456789";
  environment.systemPackages = [ pkgs.git ];
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
