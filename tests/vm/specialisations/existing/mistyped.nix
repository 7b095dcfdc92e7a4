# corral.nix with a setting that PostgreSQL refuses only when it starts, and with a change that
# restarts the bridge.
{
  imports = [ ./corral.nix ];
  services.postgresql.settings.shared_preload_libraries = "mistyped";
  services.a2a-bridge.agents.scout.display_name = "Scout II";
}
