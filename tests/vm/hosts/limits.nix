# An agent with small resource limits, which runs its prompt as a shell script.
{
  services.cowboy = {
    enable = true;
    agents.scout = {
      sources.a2a.runner = {
        kind = "exec";
        command = [ "bash" ];
      };
      resources = {
        memoryMax = "200M";
        cpuQuota = "90%";
        tasksMax = 32;
      };
    };
  };

  networking.hostName = "machine";
  system.stateVersion = "26.05";
}
