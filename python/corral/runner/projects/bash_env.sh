# shellcheck shell=bash
# BASH_ENV, which bash reads after the profiles. It keeps an environment script's PATH in Codex's
# login shell, also where no sandbox extends /etc/profile.
if shopt -q login_shell; then
  # shellcheck source=/dev/null
  . "${BASH_SOURCE[0]%/*}/../sandbox/login_path.sh"
fi
