"""Find a project's forge, repository and token.

remotes         derives the forge and repository from the settings and the remote
tokens          reads the token, and keeps it from the agent
identity        the id by which the bridge knows a repository
writer_access   the words for a token that cannot tell writers; `writer_check_main` asks
"""
