"""Where a conversation works: projects, their clones, and the files that it may send.

Start at `projects`, which chooses the place, after `rights` has checked the agent's access.

    checkouts            gives a conversation its clone, and removes clones that hold no work
    clones               makes a clone, and chooses the commit that it starts from
    merges               moves a clone to the new base when its branch was merged
    kept_files           keeps the ignored files of a removed clone
    lineage              the records of the conversations that replace each other through `!new`
    environment_script   a project's script, which the program `sourcing` runs
    diffs                finds the changes for `!diff`
    omissions            names the work that no patch can have, for `!drop`
    attachments          decides which files a reply may attach

`repositories` runs git for them, and `regular_files` reads a file that somebody else can swap.
"""
