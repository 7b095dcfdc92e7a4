#!/bin/sh
# One step of a task: `step NAME`. It lasts while the night holds the lock on its gate.
cd "${0%/*}" || exit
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
echo "$(date +%s.%N) finished" >>"$1.marker"
echo "RESULT-$1"
