"""What a plan and a proxy know of a project with a token."""

from typing import Final, NotRequired, TypedDict

URL_VARIABLE: Final = "CORRAL_FORGE_URL"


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
    secrets: list[str]  # to keep out of a pull request's text
    remotes: NotRequired[list[str]]  # the URLs by which a clone may know the repository
