#!/bin/bash
# The guest's switch-to-configuration, in bin/ of a system or specialisation. Like NixOS's, it runs
# the pre-switch checks for every action. For `switch` and `test` it then stops removed and changed
# units, replaces /etc, starts the units and exits with 4 if one has failed.
set -uo pipefail
export PATH=/usr/sbin:/usr/bin

old=$(readlink -f /run/current-system)
new=$(readlink -f "$(dirname "$0")/..")
units=etc/systemd/system
stop=() reload=() restart=() start=(multi-user.target sockets.target timers.target)

for check in "$new"/pre-switch-checks/*; do
    if [ -f "$check" ] && [ "${NIXOS_NO_CHECK-}" != 1 ]; then
        bash -euo pipefail "$check" "$new" "$1" >&2 || exit 1
    fi
done
case $1 in check | boot | dry-activate) exit 0 ;; esac

read_essentials() { grep -Ev '^(X-Reload-Triggers|ExecReload)=' "$1"; }

for file in "$old/$units"/*; do
    unit=${file##*/}
    next=$new/$units/$unit
    if [ ! -f "$file" ] || cmp -s "$file" "$next"; then
        continue
    fi
    case $(systemctl is-active "$unit") in inactive | failed) continue ;; esac
    if [ ! -e "$next" ]; then
        stop+=("$unit")
    elif [ "$(read_essentials "$file")" = "$(read_essentials "$next")" ]; then
        reload+=("$unit")
    elif grep -q '^X-ReloadIfChanged=true' "$next"; then
        reload+=("$unit")
    elif grep -q '^X-RestartIfChanged=false' "$next"; then
        continue
    elif grep -q '^X-StopIfChanged=false' "$next"; then
        restart+=("$unit")
    else
        stop+=("$unit")
        start+=("$unit")
    fi
done

run() { [ "$#" = 1 ] || systemctl "$@"; }

run stop "${stop[@]}"
(cd "$old" && find etc ! -type d -printf '/%p\0') | xargs -0 rm -f
cp -a "$new/etc/." /etc
ln -sfn "$new" /run/current-system
systemctl reset-failed
systemctl daemon-reload
systemd-tmpfiles --create 00-nixos.conf
run reload "${reload[@]}"
run restart "${restart[@]}"
run start "${start[@]}"
while [ -n "$(systemctl list-jobs --no-legend)" ]; do sleep 0.25; done

failed=$(systemctl list-units --state=failed,auto-restart --plain --no-legend | cut -d ' ' -f 1)
if [ -n "$failed" ]; then
    echo "warning: the following units failed: ${failed//$'\n'/, }" >&2
    exit 4
fi
