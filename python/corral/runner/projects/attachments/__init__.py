"""Attach the files that an agent links in its reply, if they are its conversation's own.

links           finds the links
provenance      tracks which files the conversation has read or made
tracked_files   finds which of a commit's files are missing, without git
workspace       reads a linked file, if it is inside the workspace
"""
