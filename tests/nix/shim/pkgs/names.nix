# Packages as their name, version and main program; all of them exist in nixpkgs 26.11.
let
  package = version: { inherit version; };
  program = version: mainProgram: { inherit version mainProgram; };
in
{
  acl = package "2.4.0";
  autoPatchelfHook = package "1";
  bash = program "5.3" "bash" // {
    shellPath = "/bin/bash";
  };
  caddy = program "2.11.9" "caddy";
  claude-agent-acp = program "0.107.0" "claude-agent-acp";
  bubblewrap = program "0.13.1" "bwrap";
  codex-acp = program "2.9.0" "codex-acp";
  coreutils = package "9.12";
  curl = program "8.23.0" "curl";
  deadnix = program "1.3" "deadnix";
  diffutils = package "3.12";
  element-web = package "1.12.33";
  findutils = package "4.11.0";
  gawk = program "5.4.1" "awk";
  gnugrep = program "3.12" "grep";
  gnused = program "4.10" "sed";
  git = program "2.56.1" "git";
  gita = program "0.16" "gita";
  glibcLocales = package "2.44";
  iproute2 = program "7.3.0" "ip";
  iptables = program "1.8" "iptables";
  iputils = package "20250605";
  jq = program "1.8" "jq";
  libgcc = package "16.2.0";
  matrix-synapse-unwrapped = package "1.165.0";
  matrix-synapse = program "1.165.0" "synapse_homeserver";
  mautrix-signal = program "26.11" "mautrix-signal";
  netcat = program "4.4.1" "nc";
  nftables = program "1.1" "nft";
  nginx = program "1.30.8" "nginx";
  openssh = program "10.6p2" "ssh";
  openssl = program "3.5.9" "openssl";
  postgresql = program "18.7" "psql";
  procps = package "4.0";
  redis = program "8.10.3" "redis-cli" // {
    serverBin = "redis-server";
  };
  shadow = package "4.20.3" // {
    shellPath = "/bin/nologin";
  };
  socat = program "1.8" "socat";
  statix = program "0.6" "statix";
  nixfmt = program "1.5.0" "nixfmt";
  nixfmt-tree = program "2.6.0" "treefmt";
  systemd = package "262.2";
  tinyproxy = program "1.11.3" "tinyproxy";
  tmux = program "3.8" "tmux";
  tzdata = package "2026f";
  util-linux = package "2.42.4";
  valkey = program "9.1.3" "valkey-cli" // {
    serverBin = "valkey-server";
  };
}
