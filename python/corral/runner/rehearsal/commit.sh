# shellcheck shell=sh
# Commit with the hooks. Many skip a commit without files of their kind, and some check the message.
# So empty one recent file of each kind without hooks, and restore those under the latest message.
set -e
message=$(git log -1 --no-merges --format=%B 2>/dev/null) || true
if git rev-parse --quiet --verify HEAD >/dev/null; then
  git read-tree --reset HEAD
  tree=$(git write-tree)
  empty=$(git hash-object -w /dev/null)
  git log -100 --no-merges --format= --name-only --diff-filter=AM |
    awk -F'[./]' 'NF && !seen[$NF]++ && ++count <= 20' |
    while read -r file; do git --literal-pathspecs ls-files --stage -- "$file"; done |
    sed -n "s/^\(100[0-7]*\) [0-9a-f]*/\1 $empty/p" |
    git update-index --index-info
  git update-ref HEAD "$(git commit-tree -p HEAD -m "${message:-Rehearse}" "$(git write-tree)")"
  git read-tree --reset "$tree"
fi
git commit --quiet --allow-empty -m "${message:-Rehearse}"
