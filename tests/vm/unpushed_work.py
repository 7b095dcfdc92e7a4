"""Prompts for the stub ACP agent that leave work in a clone, and find it again after an upgrade."""

AGENT = "tests/unit/runner/turns/stub_agent.py"
COMMIT = "git -c user.name=Test -c user.email=test@example.org commit -q --allow-empty -m"
CREATE_PROJECT = f"umask 022; git init -q shop; cd shop; {COMMIT} Start"
LEAVE = f"!project shop sh {COMMIT} Unpushed && echo draft >notes && echo left"
SHOW = "sh echo $(git log -1 --format=%s) $(cat notes)"
SHOWN = "Unpushed draft"
LISTED = "1 uncommitted change, 1 unpushed commit"
