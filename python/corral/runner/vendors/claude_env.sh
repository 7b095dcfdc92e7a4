# shellcheck shell=sh
# CLAUDE_ENV_FILE, which Claude reads before each command. Its SDK removes NODE_OPTIONS.
export NODE_OPTIONS="${NODE_OPTIONS-$CORRAL_NODE_OPTIONS}"
