# shellcheck shell=bash
# ACTION FOLDER...: locks the runners' folders until the calling switch has ended. A runner that is
# stopped meanwhile counts that as a planned restart. See runner/protocol/restart_lock.py.
set -euo pipefail

[[ $1 == switch || $1 == test ]] || exit 0

switch=$PPID
until [[ $(<"/proc/$switch/comm") == *switch-to-conf* ]]; do
  [[ $(<"/proc/$switch/status") =~ PPid:[[:space:]]+([1-9][0-9]*) ]] || exit 0
  switch=${BASH_REMATCH[1]}
done

for folder in "${@:2}"; do
  [ -d "$folder" ] || continue
  exec {lock}<"$folder"
  flock --shared --nonblock "$lock" || true
done
# This process inherits the locks.
tail --pid="$switch" --sleep-interval=0.1 --follow /dev/null &>/dev/null &
