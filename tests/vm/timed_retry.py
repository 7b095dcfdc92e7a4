"""A request to the stub ACP agent that fails before an upgrade, and is repeated after it."""

REQUEST = "sh test -e .git/tried && expr 4800000 + 15 || { touch .git/tried; kill -9 $PPID; }"
COMMAND = "!retry in 2h"
MAKE_DUE = (
    "UPDATE bridge_schedules SET next_at = now(), wake_at = now() "
    "WHERE retry_job IS NOT NULL AND wake_at IS NOT NULL"
)
REPLY = "4800015"
