"""What a plan and a proxy know of a project with a token."""

from typing import Final, NamedTuple, NotRequired, TypedDict

URL_VARIABLE: Final = "CORRAL_FORGE_URL"


class Upstream(NamedTuple):
    """A branch that a fork follows, in another repository on the same server."""

    remote: str
    branch: str
    repository: str


class FollowUp(TypedDict):
    """The pull request whose follow-up turns a conversation serves."""

    number: int
    branch: str


class ForgeRoute(TypedDict):
    """A project's repository on its server, and what one conversation may do there."""

    kind: str  # github, gitlab or gitea
    url: str  # the server's web root, without a final slash
    repository: str  # OWNER/NAME, perhaps with subgroups
    token: str  # empty if its variable is not set
    variable: str
    branch: str  # `corral/ID`; without one, it can only fetch
    base: str  # empty for the server's default branch
    journal: str  # a file
    home: NotRequired[str]  # with a `branch`: the folder of `forge.records.home_branches`
    chat_mark: NotRequired[str]  # likewise: a file that exists once it has served a person's chat
    sightings: NotRequired[str]  # likewise: the file of `forge.records.sightings`
    uploads: NotRequired[str]  # likewise: the record of `storage.uploads`
    search_path: NotRequired[str]  # likewise: a PATH with git that no agent can change
    checks: NotRequired[str]  # the folder of `forge.records.pull_checks`, which may not exist
    follow_up: NotRequired[FollowUp]  # see `forge.pushing.follow_ups`
    reply_record: NotRequired[str]  # with `follow_up`: see `forge.comments.pull_replies`
    issue: NotRequired[int]  # the number, in an issue task's conversation
    is_by_label: NotRequired[bool]  # that task has a follow-up turn's limits
    issue_record: NotRequired[str]  # with `issue`: the file of `forge.records.hand_overs`
    has_comments: NotRequired[bool]  # the project has `forge_comments`
    secrets: list[str]  # to keep out of a pull request's text
    remotes: NotRequired[list[str]]  # the URLs by which a clone may know the repository
    upstreams: NotRequired[dict[str, Upstream]]  # by `base`; read it with `find_upstream`
    upstream_urls: NotRequired[dict[str, list[str]]]  # like `remotes`, for each upstream repository
    is_base_derived: NotRequired[bool]  # the project names no base


def find_upstream(route: ForgeRoute, base: str) -> Upstream | None:
    """Return what this base follows, if that is not in the token's repository."""
    fields = route.get("upstreams", {}).get(base)  # a list, once the route has been JSON
    return Upstream(*fields) if fields else None
