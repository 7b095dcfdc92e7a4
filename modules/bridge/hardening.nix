# Sandbox of the bridge. See docs/explanation/hardening.md.
import ../common/strict.nix
