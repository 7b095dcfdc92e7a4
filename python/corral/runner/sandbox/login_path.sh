# shellcheck shell=sh
# The end of a sandbox's /etc/profile. Debian's resets PATH, and the private home has no profile
# that restores it.
case :$PATH: in
*:"${CORRAL_AGENT_PATH:-$PATH}":*) ;;
*) PATH=$CORRAL_AGENT_PATH:$PATH ;;
esac
