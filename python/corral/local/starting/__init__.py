"""`corral up`, from its command line to running processes. The program is `corral.local.up`.

`options` parses the flags, and `command_line` hides a system prompt from other users. `start` runs
the parts and stops them. On its way, `stores` refuses an empty store in the place of a lost one,
`take_over` passes on `--take-over`, and `reachability` warns of servers that do not respond. It
runs `model_probe` as a child process.
"""
