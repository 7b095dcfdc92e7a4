"""What a command finds before it acts.

`lookup` finds the deployment that the user means. `own_path` builds the PATH for Corral's own
programs, without the folders that the agents of those deployments can write.
"""
