# `nix run .#corral`: `corral` with its servers. Up to release 0.6 that started `cowboy`, so
# cowboy's commands still reach it. `nix run .#cli` is `corral` alone.
{
  callPackage,
  corral,
  writeShellScriptBin,
}:
writeShellScriptBin "corral" ''
  case ''${1-} in
    adopt | check-aof | check-config | drain | explain | issue | post | pr | query | reply | \
      requests | resubmit | run | runner | schema | send | strip-aof-zeros | turns)
      exec ${corral}/bin/cowboy "$@"
      ;;
    backup | clones | doctor | status)
      echo "This is cowboy's $1. For corral's, run the flake's app cli: nix run .#cli -- $1" >&2
      exec ${corral}/bin/cowboy "$@"
      ;;
  esac
  exec ${callPackage ./with-servers.nix { }}/bin/corral "$@"
''
