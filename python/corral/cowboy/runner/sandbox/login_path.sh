# shellcheck shell=bash
# A sandbox's BASH_ENV, which bash reads after its profiles. Debian's /etc/profile resets PATH, and
# the private home has no profile that restores it.
if shopt -q login_shell && [[ -n ${CORRAL_AGENT_PATH-} && :$PATH: != *:"$CORRAL_AGENT_PATH":* ]]; then
    PATH=$CORRAL_AGENT_PATH:$PATH
fi
