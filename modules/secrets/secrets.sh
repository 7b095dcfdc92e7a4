# shellcheck shell=bash
# Generates missing Redis passwords, and writes the ACL file and the operator's environment. With
# RESTART set, it instead restarts that unit until the ACL matches the passwords and the dependent
# units run again, and exits with 75 if a restart fails. No secret appears in an argument. Runs
# after read-secret.sh, in the same shell.
#
# SECRETS: a file with one "credential path origin" per line; origin is "made" or "given". ACL: the
# ACL with @credential@ in place of each hash. HELD: records the units to start again.
set -euo pipefail
umask 0377

declare -A hash_of secret_of
secret=

# 244 random bits of the kernel's generator.
make_secret() {
  local first second
  read -r first </proc/sys/kernel/random/uuid
  read -r second </proc/sys/kernel/random/uuid
  printf '%s\n' "$first$second" >"$1"
}

# Writes each password atomically and durably.
make_missing() {
  local credential file origin
  local made=()
  rm -rf "$SECRETS_DIRECTORY/.new"
  while read -r credential file origin; do
    if [ "$origin" = made ] && [ ! -e "$file" ]; then
      made+=("$SECRETS_DIRECTORY/.new/$credential")
    fi
  done <"$SECRETS"
  if [ ${#made[@]} = 0 ]; then
    return
  fi
  mkdir -m 0700 "$SECRETS_DIRECTORY/.new"
  for file in "${made[@]}"; do
    make_secret "$file"
  done
  sync "${made[@]}"
  mv -t "$SECRETS_DIRECTORY" "${made[@]}"
  rmdir "$SECRETS_DIRECTORY/.new"
  sync "$SECRETS_DIRECTORY"
}

# Reads and validates the file $1 into $secret.
read_secret() {
  local file=$1
  if [ ! -r "$file" ]; then
    echo "$file: the secret file is missing; create it, or check the unit that provides it" >&2
    exit 1
  fi
  trim_secret "$file"
  if [[ ! $secret =~ ^[A-Za-z0-9._~+/=-]{16,512}$ ]]; then
    echo "$file: must hold 16 to 512 of A-Z a-z 0-9 . _ ~ + / = - in one line of UTF-8" >&2
    exit 1
  fi
}

replace_file() {
  local file=$1 owner=$2
  chown "$owner" "$file.new"
  mv "$file.new" "$file"
}

joined_acl() {
  local line credential
  while IFS= read -r line; do
    # Categories begin with @, too: "#@" is what begins a hash.
    while [[ $line =~ \#@([a-z0-9.-]+)@ ]]; do
      credential=${BASH_REMATCH[1]}
      line=${line/"@$credential@"/${hash_of[$credential]}}
    done
    printf '%s\n' "$line"
  done <"$ACL"
}

# Fills hash_of and secret_of. Fails if a generated password is missing.
read_all() {
  local credential file origin hash
  while read -r credential file origin; do
    if [ "$origin" = made ] && [ ! -e "$file" ]; then
      return 1
    fi
    read_secret "$file"
    hash=$(printf '%s' "$secret" | sha256sum)
    hash_of[$credential]=${hash%% *}
    secret_of[$credential]=$secret
  done <"$SECRETS"
}

# In a subshell, because a malformed password exits.
is_acl_current() (
  read_all && acl=$(joined_acl) && [ "$acl" = "$(<"$ACL_FILE")" ]
)

read_property() { systemctl show "--property=$1" --value "$2"; }

# A unit that waits for another is still inactive. Its job is read first, because that can end.
is_running_or_queued() {
  [[ $(systemctl list-jobs --no-legend "$1") =~ \ (start|restart)\  ]] ||
    [[ $(read_property ActiveState "$1") =~ ^(active|activating|reloading)$ ]]
}

# If the restart fails, systemd leaves the dependent units stopped. Record the running ones, to
# start them later. If a switch or a boot has failed to start them already, record the enabled ones.
note_holders() {
  local unit state=
  [ -e "$HELD" ] || state=$(read_property ActiveState "$RESTART")
  for unit in $(read_property RequiredBy "$RESTART"); do
    if is_running_or_queued "$unit"; then
      printf '%s\n' "$unit"
    elif [[ $state =~ ^(failed|activating)$ && $(read_property WantedBy "$unit") ]]; then
      printf '%s\n' "$unit"
    fi
  done >>"$HELD"
}

# Starts the recorded units, except those that a switch has removed since.
start_holders() {
  local unit required units=()
  required=$(read_property RequiredBy "$RESTART") || return
  while read -r unit; do
    if [[ " $required " == *" $unit "* ]]; then
      units+=("$unit")
    fi
  done < <(sort -u "$HELD")
  [ ${#units[@]} = 0 ] || systemctl --no-block start "${units[@]}"
}

apply_passwords() {
  local action=restart
  if is_acl_current; then
    action=start
  fi
  note_holders && systemctl "$action" "$RESTART" && start_holders && rm "$HELD"
}

if [ -n "${RESTART:-}" ]; then
  umask 0077
  if [ -e "$HELD" ]; then
    chmod u+w "$HELD" # release 0.5 left it read-only
  fi
  until [ ! -e "$HELD" ] && is_acl_current; do
    if [ ! -e "$HELD" ]; then
      read_all || true # one that is malformed ends this here: nothing that runs is touched
    fi
    if ! apply_passwords; then
      echo "could not apply the Redis passwords, and will retry; see journalctl -eu $RESTART" >&2
      exit 75
    fi
  done
  exit
fi

make_missing
until read_all; do
  make_missing # it was deleted meanwhile
done

acl=$(joined_acl)

# Files left by a killed run may belong to another user.
rm -f "$ACL_FILE.new" "$OPERATOR_FILE.new"
printf '%s\n' "$acl" >"$ACL_FILE.new"
replace_file "$ACL_FILE" "$ACL_OWNER"

{
  cat "$OPERATOR_TEMPLATE"
  printf 'export REDISCLI_AUTH=%s\n' "${secret_of[redis-operator]:-}"
  # `cowboy doctor` reads INFO as the metrics user.
  if [ -n "${secret_of[redis-metrics]:-}" ]; then
    printf 'export COWBOY_REDIS_METRICS_PASSWORD=%s\n' "${secret_of[redis-metrics]}"
  fi
  if [ -n "${SENTINEL_PASSWORD_FILE:-}" ]; then
    trim_secret "$SENTINEL_PASSWORD_FILE"
    printf 'export COWBOY_REDIS_SENTINEL_PASSWORD=%s\n' "${secret@Q}"
  fi
} >"$OPERATOR_FILE.new"
replace_file "$OPERATOR_FILE" "$OPERATOR_OWNER"
