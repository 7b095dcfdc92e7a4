# A machine on the internet, with a Matrix client and the test's certificate authority.
{ pkgs, ... }:
let
  newKey = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
in
{
  systemd.services.test-ca = {
    description = "Issue a certificate for the server";
    wantedBy = [ "multi-user.target" ];
    path = [ pkgs.openssl ];
    script = ''
      cd "$RUNTIME_DIRECTORY"
      ${newKey} -subj /CN=CA -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem
      ${newKey} -subj /CN=server -CA ca.pem -CAkey ca.key -keyout key.pem -out certificate.pem \
        -addext subjectAltName=DNS:server -addext basicConstraints=CA:FALSE
    '';
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
      User = "ca";
      RuntimeDirectory = "ca";
    };
  };
  users.users.ca = {
    isSystemUser = true;
    group = "ca";
  };
  users.groups.ca = { };

  environment.systemPackages = [
    pkgs.curl
    pkgs.netcat
  ];
  networking.hostName = "phone";
  system.stateVersion = "26.11";
}
