# An agent with small resource limits, which runs its prompt as a shell script.
{ pkgs, ... }:
{
  services.cowboy = {
    enable = true;
    agents.scout = {
      sources.a2a.runner = {
        kind = "exec";
        command = [ "bash" ];
      };
      path = [ pkgs.util-linux ];
      resources = {
        memoryMax = "200M";
        cpuQuota = "90%";
        tasksMax = 32;
      };
    };
  };

  # A NixOS test VM panics when it runs out of memory, even at a cgroup's limit.
  boot.kernel.sysctl."vm.panic_on_oom" = 0;

  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
