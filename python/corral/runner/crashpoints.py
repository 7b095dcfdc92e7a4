"""Crash points of the ACP runner."""

from corral.core.crashpoints import register

SESSION_CREATED = register("runner.acp.session.created", "the session exists; its id is not stored")
SESSION_COMMITTED = register("runner.acp.session.committed", "the id is stored; no prompt was sent")
ASKED = register("runner.acp.asked", "the agent waits for permission; no result is sent")
DECIDED = register("runner.acp.decided", "the answer is accepted, but not sent to the agent")
APPROVED = register("runner.acp.approved", "an approved call is stored; the agent was not told")
PROMPT_ENDED = register("runner.acp.prompt.ended", "the agent has finished; no result is held")
CHOSEN = register("runner.acp.chosen", "a model or mode is stored; no result is held")
CLONING = register("runner.acp.cloning", "a clone has its temporary name, and no branch yet")
FETCHED = register("runner.acp.fetched", "a branch is fetched; the clone has its temporary name")
CLONED = register("runner.acp.cloned", "the checkout is complete; the choice is not stored")
FILES_KEPT = register(
    "runner.acp.files_kept", "a clone's ignored files are stored; it still exists"
)
REMOVING = register("runner.acp.removing", "a clone has a temporary name, and is not deleted yet")
FILES_RESTORED = register("runner.acp.files_restored", "kept files are in a clone without its name")
HANDED_OVER = register("runner.acp.handed_over", "a clone has a new holder, who was not told")
MOVING = register("runner.acp.moving", "a move to a new base is stored; no file has changed")
CHECKED_OUT = register("runner.acp.checked_out", "a clone has its new base, and its old settings")
MOVED = register("runner.acp.moved", "the move to a new base is complete; nobody was told")
PROJECT_CHOSEN = register("runner.acp.project.chosen", "a project is stored; no result is held")
UPLOADING = register("runner.acp.uploading", "an upload is recorded, but not in its folder")
HOSTS_GRANTED = register(
    "network.hosts.granted", "a yes to hosts is stored; the agent was not told"
)
PUSH_INTENDED = register("forge.push.intended", "a push is recorded; the server has none of it")
PUSH_ANSWERED = register("forge.push.answered", "the server has answered; no result is recorded")
PUSH_RECORDED = register("forge.push.recorded", "a push's result is recorded; git was not told")
OPEN_INTENDED = register("forge.open.before_request", "a pull request is recorded, but not sent")
OPEN_ANSWERED = register("forge.open.after_response", "it exists; no result is recorded")
OPEN_RECORDED = register("forge.open.after_record", "its link is recorded; the agent was not told")
COMMENT_WRITTEN = register("forge.comment.written", "comments are written; the bridge was not told")
REPLY_INTENDED = register("forge.reply.before_request", "a reply is recorded, but not sent")
REPLY_ANSWERED = register("forge.reply.after_response", "it exists; no result is recorded")
REPLY_RECORDED = register("forge.reply.after_record", "it is recorded; the agent was not told")
