"""Find out what became of a conversation's pushes, for its chat and for the bridge.

lookups         asks the forge about its branches, through the child process `lookup_main`
push_texts      words the line that `forge.push_reports` adds to a message
issue_results   names an issue task's pull request and outcome among its results' facts
pull_search     asks the forge for it if no result has, through `pull_search_main`
"""
