# Options of the network namespace.
{
  config,
  lib,
  options,
  ...
}:
let
  inherit (lib) mkOption types;
  inherit (config.networking) nat;
  optionTypes = import ../common/option-types.nix { inherit lib; };

  destination = types.submodule {
    options = {
      address = mkOption {
        type = optionTypes.ipv4Network;
        example = "203.0.113.7";
        description = "IPv4 address, or network with its prefix length.";
      };
      protocol = mkOption {
        type = types.enum [
          "tcp"
          "udp"
        ];
        default = "tcp";
        example = "udp";
        description = "Transport protocol.";
      };
      port = mkOption {
        type = types.port;
        example = 443;
        description = "Destination port.";
      };
    };
  };

  isOn =
    value:
    lib.elem value [
      true
      1
      "1"
    ];
  enabled = path: lib.attrByPath (lib.splitString "." "${path}.enable") false config;

  forwardsForOthers =
    lib.remove config.services.cowboy.namespace.name nat.internalInterfaces != [ ]
    || nat.internalIPs != [ ]
    || nat.forwardPorts or [ ] != [ ]
    || isOn (config.boot.kernel.sysctl."net.ipv4.ip_forward" or false)
    # NAT sets this variable too, but with a priority, so only the host's own definition matches.
    || lib.any (
      set: isOn (set."net.ipv4.conf.all.forwarding" or false)
    ) options.boot.kernel.sysctl.definitions
    || lib.elem (config.services.tailscale.useRoutingFeatures or "none") [
      "server"
      "both"
    ]
    || lib.any enabled [
      "services.k3s"
      "virtualisation.docker"
      "virtualisation.incus"
      "virtualisation.libvirtd"
      "virtualisation.podman"
    ];
in
{
  options.services.cowboy.namespace = {
    name = mkOption {
      type = types.strMatching "[a-z][a-z0-9-]{0,14}";
      default = "cowboy-ns";
      example = "agents-ns";
      description = ''
        Name of the network namespace of Redis, the daemons and the runners. With `egress`, it also
        names a host interface, so it is limited to 15 bytes.
      '';
    };
    egress = mkOption {
      type = types.listOf destination;
      default = [ ];
      example = [
        {
          address = "203.0.113.7";
          port = 443;
        }
      ];
      description = ''
        Addresses that all agents can reach directly. Prefer an agent's own `egress.allowedHosts`,
        `hostServices` and `apis`. Any entry enables NAT and IPv4 forwarding on the host; see
        `restrictForwarding`. Programs that bypass nscd need a DNS server among the entries. A port
        of this host must also be open in its firewall.
      '';
    };
    restrictForwarding = mkOption {
      type = types.bool;
      default = !forwardsForOthers;
      defaultText = lib.literalMD ''
        true, unless the host has other NAT rules, a forwarding sysctl, Tailscale routing, Docker,
        Podman, Incus, libvirt or k3s
      '';
      example = false;
      description = ''
        With `egress`, drop all forwarded IPv4 packets except those of the namespace. Disable it if
        the host routes other traffic.
      '';
    };
    hostAddress = mkOption {
      type = optionTypes.ipv4Address;
      default = "169.254.77.1";
      example = "10.213.0.1";
      description = "Address of the host's veth end, in an unused /30. Used only with `egress`.";
    };
    insideAddress = mkOption {
      type = optionTypes.ipv4Address;
      default = "169.254.77.2";
      example = "10.213.0.2";
      description = "Address inside the namespace, in the same /30. Used only with `egress`.";
    };
  };
}
