"""Make a conversation's clone of a project. Start at `cloning`.

clone_requests     the request for a clone; `clone_paths` says where it goes
places             counts the clones, including those that are being made or removed
bases              starts its branch at the remote's version of the base
published_bases    finds a commit that the server has, if no base is set
private_work       keeps the source's own work out of a clone for another home
published_packs    keeps the pack of published history that such clones have in common
safeguards         copies the source's hooks, ignore patterns and deny rules
ignored_files      copies the files that `copy_ignored` names
repository_guides  names the pull request templates and contributing guides
manifests          records what the clone lacked and got
versions           tells whether a clone has changed, before `!drop` deletes it
follow_up_clones   brings a follow-up's clone to its pull request's latest commit
"""
