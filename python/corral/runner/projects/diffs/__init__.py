"""Find the changes that `!diff` shows.

tree_search   finds the repositories of a conversation's directory
diff_bases    chooses the commit to compare the files with
desk_work     includes what a terminal did before its hand-off
patches       builds the patch, with the `renames` in it
"""
