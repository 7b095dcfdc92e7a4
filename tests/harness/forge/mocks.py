"""GitHub and GitLab on loopback, after their published APIs, with a real git repository.

    with GitHubMock(tmp_path / "forge") as forge:
        ...  # forge.url, .repository, .token, .clone_url, .bare; `main` has one commit

They serve from threads, and refuse the wrong kind of authentication, for git too.
The controls are in `ForgeMock`; `GiteaRepository` has the same ones for a real server.
"""

from tests.harness.forge.forgejo_mock import ForgejoMock
from tests.harness.forge.github_mock import GitHubMock
from tests.harness.forge.gitlab_mock import GitLabMock
from tests.harness.forge.mock_server import GIT_ENV, ForgeMock, MockPull, Request, Response

__all__ = [
    "GIT_ENV",
    "ForgeMock",
    "ForgejoMock",
    "GitHubMock",
    "GitLabMock",
    "MockPull",
    "Request",
    "Response",
]
