# shellcheck shell=bash
# Starts Caddy with the key in place of @KEY@ in the file SETTINGS. The result goes to standard
# input, so the key is in no argument or environment. Runs after read-secret.sh, in the same shell.
set -euo pipefail

secret=
trim_secret "$CREDENTIALS_DIRECTORY/key"
# Quotes and backslashes would break the JSON, and braces are Caddy placeholders.
if [[ ! $secret =~ ^[[:graph:]]+$ || $secret == *[\"\\{}]* ]]; then
  echo "$KEY_FILE: must hold only the key: one line of UTF-8 without spaces, quotes or braces" >&2
  exit 78
fi
template=$(<"$SETTINGS")
exec caddy run --config - <<<"${template/@KEY@/"$secret"}"
