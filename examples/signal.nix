# A public host whose agent also answers on Signal, through nixpkgs' mautrix-signal. Corral's
# guarantees end at Matrix. Replace the names, the file system, the boot loader and the command.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  domain = "matrix.example.org";
  alice = "@alice:${domain}";
in
{
  services = {
    corral = {
      enable = true;
      public = {
        enable = true;
        inherit domain;
        users.alice.passwordFile = "/var/lib/secrets/alice";
      };
    };

    cowboy.agents.scout.runner = {
      kind = "exec";
      command = [
        "tr"
        "a-z"
        "A-Z"
      ];
    };

    # People on Signal are users of this homeserver. List each one who may use the agent.
    a2a-bridge.settings.allowed_senders = [
      alice
      "@signal_00000000-0000-4000-8000-000000000000:${domain}"
    ];

    mautrix-signal = {
      enable = true;
      # nixpkgs marks libolm, the default, as insecure.
      package = pkgs.mautrix-signal.override { withGoolm = true; };
      settings = {
        homeserver.address = config.services.a2a-bridge.homeserver.url;
        appservice = {
          hostname = "127.0.0.1";
          address = "http://127.0.0.1:29328";
        };
        bridge = {
          # Alice links the Signal account. In each chat she invites the agent and sends
          # `!signal set-relay`, so that the agent's messages go out through her account.
          permissions = {
            ${alice} = "admin";
            "*" = "relay";
          };
          relay.enabled = true;
        };
      };
    };
  };

  security.acme.acceptTerms = true;

  networking.hostName = "corral";
  fileSystems."/" = lib.mkDefault {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = lib.mkDefault "/dev/vda";
  documentation.nixos.enable = lib.mkDefault false;
  system.stateVersion = "26.11";
}
