#!/bin/sh
# One step of a task: `step NAME`. It lasts while the night holds the lock on its gate.
# In a night with a pull request, it then does its work in the clone.
clone=$(pwd -P)
cd "${0%/*}" || exit
echo "$clone" >clone
pid=$$
lineage=
while [ "$pid" -gt 1 ] && read -r stat <"/proc/$pid/stat"; do
    lineage="$lineage $pid"
    stat=${stat##*) ? }
    pid=${stat%% *}
done
echo "$lineage" >lineage
echo "$(date +%s.%N) started" >>"$1.marker"
flock --shared "$1.gate" true || exit
if [ -e push ]; then
    (cd "$clone" && "${0%/*}/push" "${0%/*}" "$1" 2>&1)
fi
echo "$(date +%s.%N) finished" >>"$1.marker"
echo "RESULT-$1"
