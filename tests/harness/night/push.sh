#!/bin/sh -e
# What a step does in a clone: `push FOLDER STEP`. The first push opens the night's pull request.
night=$1
seed=${night##*/}
case $2 in
    *_show) $COWBOY pr show; exit ;;
    *_open | *_push) ;;
    *) exit ;;
esac
if [ -e "$night/branch" ]; then
    read -r branch <"$night/branch"
    git fetch -q origin "+refs/heads/$branch:refs/remotes/origin/$branch" +main:refs/remotes/origin/main
    git checkout -q "$branch"
    git merge -q --no-edit -X ours "origin/$branch"
    git merge -q --no-edit -X ours origin/main
else
    branch=$(git branch --show-current)
    echo "$seed" >"$night/../${branch##*/}.seed"
fi
echo "$2" >"file-$seed"
git add .
git commit -q --allow-empty -m "$2"
echo "$(date +%s.%N) pushing" >>"$night/$2.marker"
git push -q origin HEAD
echo "$(date +%s.%N) pushed" >>"$night/$2.marker"
if [ ! -e "$night/branch" ]; then
    $COWBOY pr open --title "Night $seed"
    echo "$branch" >"$night/branch"
fi
