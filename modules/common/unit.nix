# Settings of every daemon: readiness, a watchdog and unlimited restarts.
{
  wantedBy = [ "multi-user.target" ];
  startLimitIntervalSec = 0;
  serviceConfig = {
    Type = "notify";
    NotifyAccess = "main";
    WatchdogSec = "60s";
    Restart = "always";
    RestartSec = "1s";
    TimeoutStopSec = "30s";
  };
}
