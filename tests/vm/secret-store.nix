# Provides /run/secrets as sops-nix and agenix do: a symlink to a numbered generation.
# `new-secrets NAME…` switches to a generation with new values for those names and deletes the old.
# tls.pem and tls.key are a self-signed certificate for the scenarios' mock servers.
{ names, units }:
{ pkgs, ... }:
let
  newSecrets = pkgs.writeShellScriptBin "new-secrets" ''
    set -eu
    old=$(readlink /run/secrets)
    new=$(mktemp -d /run/secrets.d/XXXXXX)
    cp -a "$old/." "$new"
    for name; do
      # With a byte order mark and CRLF, as a Windows editor saves it.
      printf '\xef\xbb\xbfsecret-%s \r\n' "$(cat /proc/sys/kernel/random/uuid)" >"$new/$name"
    done
    ln -s "$new" /run/secrets.next
    mv -T /run/secrets.next /run/secrets
    rm -r "$old"
  '';
in
{
  environment.systemPackages = [ newSecrets ];

  systemd.services.secret-store = {
    requiredBy = units;
    before = units ++ [ "corral-rotate.service" ];
    path = [
      newSecrets
      pkgs.openssl
    ];
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
    };
    script = ''
      mkdir -m 0700 /run/secrets.d /run/secrets.d/0
      ln -s /run/secrets.d/0 /run/secrets
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mock \
        -addext 'subjectAltName=DNS:*.mock.test,DNS:*.cdn.mock.test,IP:127.0.0.1' \
        -keyout /run/secrets/tls.key -out /run/tls.pem
      new-secrets ${toString names}
    '';
  };
}
