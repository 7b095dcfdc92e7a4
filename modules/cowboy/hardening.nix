# Sandboxes of an agent's units. See modules/README.md.
rec {
  daemon = import ../common/strict.nix // {
    IPAddressAllow = "localhost";
    IPAddressDeny = "any";
    ProcSubset = "pid";
    RestrictAddressFamilies = [
      "AF_INET"
      "AF_UNIX"
    ];
  };

  # Its processes are the agent's work, which may be anything that the agent's user may do.
  runner = import ../common/hardening.nix // {
    CapabilityBoundingSet = "";
    Delegate = true;
    InaccessiblePaths = [ "-/nix/var/nix/daemon-socket" ];
    LimitCORE = 0;
    OOMPolicy = "continue";
    PrivateIPC = true;
    PrivateTmp = true;
    ProtectProc = "invisible";
    ProtectSystem = "full";
    RestrictAddressFamilies = [
      "AF_INET"
      "AF_INET6"
      "AF_NETLINK"
      "AF_UNIX"
    ];
    SystemCallErrorNumber = "EPERM";
    SystemCallFilter = [
      "@system-service"
      "@mount"
      "@pkey"
      "chroot"
      # "@sandbox" of systemd 255 and later, by name
      "landlock_add_rule"
      "landlock_create_ruleset"
      "landlock_restrict_self"
      "seccomp"
    ];
  };

  # What bubblewrap needs in the runner of an agent with `isolate`.
  bwrap = {
    # Each covers a part of /proc, and the kernel then refuses to mount a new one.
    ProtectHostname = false;
    ProtectKernelLogs = false;
    ProtectKernelTunables = false;
    # It blocks openat2, which some builds of bubblewrap 0.12 require.
    RestrictSUIDSGID = false;
    # Nix names each build's own UTS namespace. The runner has no capability to rename the host.
    SystemCallFilter = runner.SystemCallFilter ++ [
      "setdomainname"
      "sethostname"
    ];
  };
}
