"""A new clone's settings are listed once, unless a later listing could show another hook."""

import pytest

from corral.runner.projects.repositories.config_hooks import KnownKeys


@pytest.mark.parametrize(
    ("key", "is_read_again"),
    [
        (b"include.path", False),
        (b"includeif.gitdir/i:~/work/.path", False),
        (b"includeif.onbranch:main.path", True),
        (b"includeif.hasconfig:remote.*.url:**.path", True),
    ],
)
async def test_settings_are_listed_again_if_an_include_can_vary(key, is_read_again):
    listings = [b"user.name\0" + key + b"\0", b"hook.lint.event\0"]
    unread = iter(listings)

    async def read():
        return next(unread)

    keys = KnownKeys()
    assert await keys.recall(read) == listings[0]
    assert await keys.recall(read) == listings[1 if is_read_again else 0]
