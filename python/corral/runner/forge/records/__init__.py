"""What the proxy and the runner remember about a conversation's forge. No sandbox sees these files.

journal         each push and pull request of a conversation
home_branches   the branches and commits that a home has pushed
sightings       the pull requests and comments that a request has read
locks           let one process at a time create something on the forge
own_texts       a pull request's title and description as Corral wrote them
hand_overs      when a person vouched for an issue task's text
outcomes        what an issue task's agent has stated with `cowboy issue result`
pull_checks     the result of Corral's own check for each followed pull request
"""
