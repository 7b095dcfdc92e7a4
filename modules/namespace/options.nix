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

  # Whether one definition turns a setting on. NixOS's NAT, which `egress` itself enables, defines
  # the sysctl with priority 99.
  isOn =
    value:
    if lib.isAttrs value then
      value.priority or 0 != 99 && value.condition or true && isOn (value.content or false)
    else
      lib.elem (toString value) (lib.splitString " " "1 yes true on ipv4 both");
  setsAny = names: set: lib.any (name: isOn (set.${name} or false)) names;
  enabled = path: lib.attrByPath (lib.splitString "." "${path}.enable") false config;

  networkd = config.systemd.network or { };
  networkdSections = map (unit: unit.networkConfig or { }) (
    lib.attrValues (networkd.networks or { }) ++ [ networkd.config or { } ]
  );

  forwardsForOthers =
    lib.remove config.services.cowboy.namespace.name nat.internalInterfaces != [ ]
    || nat.internalIPs != [ ]
    || nat.forwardPorts or [ ] != [ ]
    || lib.any (setsAny [
      "net.ipv4.conf.all.forwarding"
      "net.ipv4.ip_forward"
    ]) options.boot.kernel.sysctl.definitions
    || lib.any (setsAny [
      "IPForward"
      "IPMasquerade"
      "IPv4Forwarding"
    ]) networkdSections
    # These enable forwarding at run time.
    || lib.any enabled [
      "services.k3s"
      "services.rke2"
      "virtualisation.incus"
      "virtualisation.libvirtd"
      "virtualisation.podman"
      "virtualisation.waydroid"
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
        true, unless the host has other NAT rules, enables forwarding by sysctl (as Docker and
        Tailscale routing do) or in networkd, or runs Podman, Incus, libvirt, Waydroid, k3s or RKE2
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
