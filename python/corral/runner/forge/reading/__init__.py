"""Show an agent what other people have written in an issue or pull request.

screening      decides whose text a conversation may read
visible_text   removes what the forge's page hides, with `markdown_blocks` and `html_filter`
issue_times    keeps Corral's own comment from counting as a change of its issue
quoting        marks the rest as other people's text, and divides it into pages
discussions    formats a description and its comments
uploads        downloads their files for the agent, and lists them
"""
