"""Daemon, gateway and operator commands use an external Redis with the generated ACL."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
from datetime import timedelta

with subtest("no local server runs"):
    for unit in ("other-redis", "cowboy-scout", "cowboy-runner-scout", "a2a-gateway"):
        machine.wait_for_unit(f"{unit}.service", timeout=timedelta(minutes=2))
    assert machine.get_unit_property("redis-cowboy.service", "LoadState") == "not-found"

with subtest("an A2A message is answered"):
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
    call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
    response = machine.succeed(
        "curl -sS --unix-socket /run/a2a-gateway/socket http://localhost/a2a/scout/"
        ' -H "Authorization: Bearer $(cat /var/lib/a2a-gateway-tokens/test)"'
        f" -H 'A2A-Version: 1.0' --json {shlex.quote(json.dumps(call))}",
        timeout=timedelta(minutes=2),
    )
    assert "TASK_STATE_COMPLETED" in response, response

with subtest("the operator's commands work"):
    entry = json.loads(machine.succeed("cowboy send scout try --content hello --json"))["entry_id"]
    machine.wait_until_succeeds(f"cowboy explain scout {entry} --source try | grep ': answered'")
    machine.succeed("corral doctor --timeout 200")
    machine.succeed("corral backup /var/manual-backup")

machine.shutdown()
