# shellcheck shell=bash
# switch|test SYSTEM: drains the agents whose runners a switch to SYSTEM will stop or restart.
# restart UNIT: drains one runner, and restarts it.
#
# NAMESPACE_UNIT: the unit whose restart propagates to every runner.
set -uo pipefail
trap 'exit 130' INT # Ctrl-C ends a switch-to-configuration that runs in the terminal

# nixos-rebuild runs the switch in this unit, which Ctrl-C does not reach.
rebuild=nixos-rebuild-switch-to-configuration
hint=

# switch-to-configuration restarts no unit for a change of these keys.
ignored='X-Reload-Triggers|ExecReload|Description|Documentation|OnFailure|OnSuccess'
ignored+='|OnFailureJobMode|IgnoreOnIsolate|StopWhenUnneeded|RefuseManualStart|RefuseManualStop'
ignored+='|AllowIsolate|CollectMode|SourcePath'
kept='X-RestartIfChanged=false|(X-ReloadIfChanged|RefuseManualStop|X-OnlyManualStart)=true'

read_unit() { grep -Ehsv "^(($ignored)=|$)" "$1" "$1".d/*.conf; }

will_stop() { # SYSTEM UNIT
  local old=/etc/systemd/system/$2
  [ "$(read_unit "$old")" != "$(read_unit "$1$old")" ] && ! grep -Eqsx "$kept" "$1$old"
}

drain() { # UNIT...
  local agents=("${@#cowboy-runner-}")
  agents=("${agents[@]%.service}")
  # The running system's settings name the sockets. A failure must not prevent the restart.
  COWBOY_CONFIG=/etc/cowboy/${agents[0]}/settings.json \
    cowboy drain ${hint:+"--hint=$hint"} "${agents[@]}" || true
}

case $1 in
  switch | test)
    if systemctl --quiet is-active "$rebuild"; then
      hint="Ctrl-C does not stop the switch. To cancel it while it waits: systemctl stop $rebuild"
    fi
    runners=()
    for file in /etc/systemd/system/cowboy-runner-*.service; do
      unit=${file##*/}
      if will_stop "$2" "$unit" || will_stop "$2" "$NAMESPACE_UNIT"; then
        systemctl --quiet is-active "$unit" && runners+=("$unit")
      fi
    done
    [ "${#runners[@]}" = 0 ] || drain "${runners[@]}"
    ;;
  restart)
    drain "$2"
    systemctl --no-block try-restart "$2"
    ;;
esac
