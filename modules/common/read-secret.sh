# shellcheck shell=bash
# Reads the file $1 into $secret by the same rule as corral.core.files.read_secret: a leading UTF-8
# byte order mark and white space at both ends are not part of the secret.
trim_secret() {
  local LC_ALL=C blank=$' \t\r\n'
  # read succeeds only at a NUL byte, as in UTF-16. Callers refuse the empty value.
  if IFS= read -r -d '' secret <"$1"; then
    secret=
  fi
  secret=${secret#$'\xef\xbb\xbf'}
  secret=${secret#"${secret%%[!"$blank"]*}"}
  secret=${secret%"${secret##*[!"$blank"]}"}
}
