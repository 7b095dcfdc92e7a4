#!/bin/bash
# corral-vm COMMAND: what scenarios run inside the machine, as root. A kill must be quick, so it is
# done here; the other commands are Python (see main.py).
#
#   kill [--all] UNIT…   waits until they run, then SIGKILLs the main process, or every process,
#                        notes when, and waits until the main process is gone
#   note                 notes that all services are about to lose their power
#   send AGENT TEXT      adds an entry to the agent's a2a inbox and prints its id
#   reply AGENT ID       prints the outbox entry for that id as JSON, or fails if there is none
set -euo pipefail

export PATH=/run/current-system/sw/bin # a unit of systemd-run has no PATH
python=${CORRAL_VM_PYTHON:-/opt/corral/bin/python}
record=/var/lib/corral-vm/record

process_of() { # UNIT: the name that the judge's rules have for its process
    case $1 in
        cowboy-runner-*) echo runner ;;
        cowboy-*) echo daemon ;;
        redis-*) echo redis ;;
        *) echo "$1" ;;
    esac
}

happened() { # PROCESS WHAT
    mkdir -p "$record"
    printf '{"at_ms": %s, "process": "%s", "what": "%s", "cause": "the scenario", %s}\n' \
        "$(date +%s%3N)" "$1" "$2" '"code": null, "in_flight": 0, "lethal": true' \
        >>"$record/happened.jsonl"
}

# A unit that was killed a moment ago waits for its restart, and has nothing to kill.
main_process() { # UNIT
    local tries=600 pid
    while pid=$(systemctl show --property=MainPID --value "$1") && [ "$pid" = 0 ]; do
        ((tries--)) || {
            printf 'corral-vm: %s does not run\n' "$1" >&2
            exit 1
        }
        sleep 0.1
    done
    echo "${pid:?}"
}

case ${1-} in
    send | reply)
        # shellcheck source=/dev/null
        . /run/cowboy/operator-redis.env
        redis=(ip netns exec "$COWBOY_REDIS_NETNS" redis-cli -u "$REDIS_URL")
        [ "$1" = reply ] || exec "${redis[@]}" XADD "$2:a2a:inbox" '*' channel test content "$3"
        "${redis[@]}" --json XRANGE "$2:a2a:outbox" - + | jq -e --arg id "$3" \
            '.[][1] | [range(0; length; 2) as $i | {(.[$i]): .[$i + 1]}] | add
            | select(.in_reply_to == $id)'
        ;;
    kill)
        shift
        whom=main
        if [ "$1" = --all ]; then
            whom=all
            shift
        fi
        pids=()
        for unit in "$@"; do pids+=("$(main_process "$unit")"); done
        for unit in "$@"; do happened "$(process_of "$unit")" killed; done
        systemctl kill --kill-whom="$whom" --signal=KILL "$@"
        # Until systemd has reaped it, the next command would take the unit for one that runs.
        for pid in "${pids[@]}"; do
            while [ -e "/proc/$pid" ]; do sleep 0.05; done
        done
        ;;
    note)
        for process in daemon runner redis; do happened "$process" 'lost its power'; done
        sync "$record/happened.jsonl"
        ;;
    *) exec "$python" -I -m tests.vm.programs.main "$@" ;;
esac
