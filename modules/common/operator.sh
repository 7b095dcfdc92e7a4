# shellcheck shell=bash
# Runs root's command as the service's user, with the service's settings, secrets and groups.
#
# PROGRAM, NAME: the program's path and name. SERVICE, WHAT: the unit and its label. VARIABLE: the
# environment variable for the SETTINGS file. SECRETS: an array of NAME:FILE. FALLBACKS: an array of
# NAME:TEXT, for secrets whose file may be missing. MEMBER_OF: an array of groups. NAMESPACE: the
# network namespace for `doctor`, if any.
set -euo pipefail

refuse() { # STATUS CODE MESSAGE HINT, in the program's own error format
  case " ${words[*]} " in
    *' --json '*)
      printf '{"ok": false, "error": {"code": "%s", "message": "%s", "hint": "%s", "ids": {}}}\n' \
        "$2" "$3" "$4"
      ;;
    *) printf '%s: %s\nhint: %s\n' "$NAME" "$3" "$4" >&2 ;;
  esac
  exit "$1"
}

words=("$@")

# Help and custom settings need none of the service's secrets.
if [ "${!VARIABLE-$SETTINGS}" != "$SETTINGS" ] || [ "$#" = 0 ]; then
  exec "$PROGRAM" "$@"
fi
for word in "$@"; do
  case $word in
    -h | --help | --version) exec "$PROGRAM" "$@" ;;
  esac
done

if [ "$EUID" != 0 ]; then
  refuse 77 no_permission "no permission: only root can use the secrets of the $WHAT" \
    'run it as root'
fi
if [ "$1" = run ]; then
  refuse 64 usage "on this host a service runs the $WHAT" "systemctl start $SERVICE"
fi

# A fixed description keeps the command's arguments out of the journal.
options=(--quiet --collect --pipe --wait --service-type=exec "--uid=$SERVICE_USER")
options+=("--description=A command about the $WHAT" "--setenv=$VARIABLE=$SETTINGS")
options+=("--setenv=SUDO_USER=${SUDO_USER:-root}") # who asks, for the audit
for group in "${MEMBER_OF[@]}"; do
  options+=("--property=SupplementaryGroups=$group")
done
for secret in "${SECRETS[@]}"; do
  options+=("--property=LoadCredential=$secret")
done
for fallback in "${FALLBACKS[@]}"; do
  options+=("--property=SetCredential=$fallback")
done
if [ -n "$NAMESPACE" ] && [ "$1" = doctor ]; then
  # Since systemd 254 this implies PrivateMounts=yes, which hides the service's credentials.
  options+=("--property=NetworkNamespacePath=$NAMESPACE" --property=PrivateMounts=no)
fi
# Only `query` reads standard input, and never a terminal: systemd would hand it to the service's user.
if [ "$1" != query ] || [ -t 0 ]; then
  exec </dev/null
fi
# Dollar signs are doubled, because systemd expands them and Matrix ids start with one.
status=0
"$SYSTEMD_RUN" "${options[@]}" -- "$PROGRAM" "${@//\$/\$\$}" || status=$?
case $status in # systemd's own words: for a namespace, and for credentials that it cannot read
  225) refuse 69 unavailable "the namespace $NAMESPACE is not there" 'systemctl start cowboy-ns' ;;
  243) refuse 78 secret_unreadable "a secret of the $WHAT cannot be read" "it has: ${SECRETS[*]}" ;;
esac
exit "$status"
