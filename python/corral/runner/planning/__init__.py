"""The rules that turn settings into a sandbox's plan, for `corral up` and for a NixOS host."""
