"""How `corral say` reaches an agent. The program, with its flags, is `corral.local.say`.

`routes` finds the deployment and chooses one of three routes:

- `room` if there is a bridge. It holds a `conversation` in the trial room.
- `gateway` on a NixOS host, or if there is a gateway and no bridge.
- `inbox` if there is neither.

The last two pass no bridge, so `commands` recognises the bridge's chat commands for them. Every
route prints through `output`.
"""
