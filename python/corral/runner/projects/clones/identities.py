"""Give a clone the git identity of its token's account, if the owner has set none."""

from collections.abc import Mapping, Sequence

from corral.runner.projects.clones.clone_requests import CloneRequest
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.git_settings import Setting


async def complete_identity(
    git: Git, request: CloneRequest, settings: Sequence[Setting]
) -> list[Setting]:
    """Return the settings that a commit still needs. `settings` are those that the agent sees."""
    environment = git.agent_environment
    missing = [part for part in ("name", "email") if not _is_set(part, settings, environment)]
    if not (missing and request.forge and request.find_identity):
        return []
    name, email = await request.find_identity(git, request.forge)
    identity = {"name": name, "email": email}
    return [Setting(f"user.{part}", identity[part]) for part in missing]


def _is_set(part: str, settings: Sequence[Setting], environment: Mapping[str, str]) -> bool:
    """Whether git has the `name` or `email` of both author and committer, without a guess."""
    values = {setting.key: setting.value for setting in settings}
    if values.get(f"user.{part}") or (part == "email" and environment.get("EMAIL")):
        return True
    return all(
        values.get(f"{role}.{part}") or environment.get(f"GIT_{role}_{part}".upper())
        for role in ("author", "committer")
    )
